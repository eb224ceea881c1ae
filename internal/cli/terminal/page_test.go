package terminal

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func expectPage(t *testing.T, p *Page, lines ...string) {
	t.Helper()
	want := strings.Join(lines, "\n") + "\n"
	if p.String() != want {
		t.Errorf("got\n%swant\n%s", p, want)
	}
}

func writeTable(w io.Writer) {
	table := NewTable(w, "QUEUE", "DEPTH", "CONSUMER LAG", "DISK", "STATE")
	table.Row("città", 12, "", "1 kB", "the bucket denies access to this queue")
	table.Flush()
}

func TestTextWrapsButCommandsStayWhole(t *testing.T) {
	p := &Page{width: 26}
	p.Line(Red, "Do: ", "Turn the sink on again, or run `queen sink unregister default`. That ends it.")
	fmt.Fprint(p, "\nA single ` does not begin any command.\n")
	expectPage(t, p,
		"Do: Turn the sink on",
		"    again, or run",
		"    `queen sink unregister default`.",
		"    That ends it.",
		"",
		"A single ` does not begin",
		"any command.")
}

func TestWideTableContinuesBelow(t *testing.T) {
	p := &Page{width: 32}
	writeTable(p)
	expectPage(t, p,
		"QUEUE  DEPTH  CONSUMER LAG  DISK",
		"città  12     -             1 kB",
		"",
		"QUEUE  STATE",
		"città  the bucket denies access",
		"       to this queue")
}

func TestLongAndWideNamesKeepATableAligned(t *testing.T) {
	p := &Page{width: 32}
	table := NewTable(p, "QUEUE", "DEPTH")
	table.Row("a-name-that-fills-a-whole-line", 1)
	table.Row("注文", 2)
	table.Flush()
	expectPage(t, p,
		"QUEUE  DEPTH",
		"a-name-that-fills-a-whole-line",
		"       1",
		"注文   2")
}

func TestPageForAPipeChangesNothing(t *testing.T) {
	var pipe strings.Builder
	p := NewPage(&pipe, nil)
	for _, w := range []io.Writer{&pipe, p} {
		fmt.Fprintln(w, strings.Repeat(" long ", 100))
		writeTable(w)
	}
	expectPage(t, p, strings.TrimSuffix(pipe.String(), "\n"))
}

func TestOnlyAStyleColoursAPage(t *testing.T) {
	p := &Page{colour: true}
	p.Line(Red, "\x1b[2J", "\x1b[32m")
	expectPage(t, p, "\x1b[1;31m"+`\u001b[2J\u001b[32m`+"\x1b[0m")
}
