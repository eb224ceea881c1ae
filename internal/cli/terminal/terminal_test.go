package terminal

import (
	"strings"
	"testing"
)

func TestWriterEscapesHoweverTextIsSplit(t *testing.T) {
	const text = "a\tb\n\x1b]0;x\a\r\x7f\u009b\x9b\u202eé😀\xf0\x9f."
	const want = "a\tb\n" + `\u001b]0;x\u0007\u000d\u007f\u009b` + "\ufffd" + `\u202e` + "é😀\ufffd\ufffd."
	for size := 1; size <= len(text); size++ {
		var got strings.Builder
		w := NewWriter(&got)
		for i := 0; i < len(text); i += size {
			if _, err := w.Write([]byte(text[i:min(i+size, len(text))])); err != nil {
				t.Fatal(err)
			}
		}
		if got.String() != want {
			t.Errorf("in pieces of %d: %q", size, &got)
		}
	}
}

func TestCellsCannotForgeRowsOrColumns(t *testing.T) {
	var got strings.Builder
	table := NewTable(&got, "A", "B")
	table.Row("x\ty\nz", "")
	table.Flush()
	if want := "A                B\n" + `x\u0009y\u000az  -` + "\n"; got.String() != want {
		t.Errorf("got\n%s", &got)
	}
}

func TestProgressMeasuresItsRateFromTheStart(t *testing.T) {
	p := startProgress(new(strings.Builder), "pushing", 10, "records")
	defer p.Close()
	if !p.bar.IsStarted() {
		t.Error("the clock starts only with the first records")
	}
}

func TestShortenKeepsOrCountsEveryProblem(t *testing.T) {
	isProblem := func(c byte) bool { return c < 'a' }
	for _, c := range []struct {
		list, kept string
		omitted    Omitted
	}{
		{"ab", "ab", Omitted{}},
		{"abcde", "abc", Omitted{Items: 2}},
		{"abcdE", "abE", Omitted{Items: 2}},
		{"aBCDEF", "BCD", Omitted{Items: 3, Problems: 2}},
	} {
		if kept, omitted := Shorten([]byte(c.list), 3, isProblem); string(kept) != c.kept || omitted != c.omitted {
			t.Errorf("%s: kept %s, omitted %+v", c.list, kept, omitted)
		}
	}
}
