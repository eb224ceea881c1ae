// Package terminal formats output for people: tables, progress bars, and text with its control
// characters escaped. Escaping matters because any client of a broker can choose names and
// payloads, and a terminal would execute the escape sequences in them.
package terminal

import (
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// Is reports whether a reader or writer is a terminal.
func Is(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Escape returns s as one line that is safe to print. Control characters, including those that
// reorder text, become \uXXXX, and invalid UTF-8 becomes U+FFFD.
func Escape(s string) string { return string(appendEscaped(nil, []byte(s), "")) }

func appendEscaped(dst, text []byte, except string) []byte {
	for _, r := range string(text) {
		isControl := unicode.IsControl(r) && !strings.ContainsRune(except, r)
		changesDirection := r > 0xff && unicode.Is(unicode.Bidi_Control, r)
		if isControl || changesDirection {
			dst = fmt.Appendf(dst, `\u%04x`, r)
		} else {
			dst = utf8.AppendRune(dst, r)
		}
	}
	return dst
}

// NewWriter returns a writer that escapes like Escape, but keeps line feeds and tabs. JSON that
// passes through the writer keeps its meaning, unless the JSON contains carriage returns.
func NewWriter(w io.Writer) io.Writer { return &escapingWriter{to: w} }

type escapingWriter struct {
	to      io.Writer
	partial []byte // the start of a character whose end has not been written yet
}

func (w *escapingWriter) Write(p []byte) (int, error) {
	text := append(w.partial, p...)
	end := len(text)
	for i := max(0, len(text)-utf8.UTFMax+1); i < end; i++ {
		if !utf8.FullRune(text[i:]) {
			end = i
		}
	}
	w.partial = text[end:]
	if _, err := w.to.Write(appendEscaped(nil, text[:end], "\n\t")); err != nil {
		return 0, err
	}
	return len(p), nil
}

// columnGap is the number of spaces between two columns.
const columnGap = 2

// Table aligns rows in columns. Nothing is written before Flush.
type Table struct {
	w    *tabwriter.Writer
	page *Page // replaces w if the table has to fit a terminal
}

// NewTable starts a table. If columns are given, they form the header row.
func NewTable(w io.Writer, columns ...any) Table {
	t := Table{w: tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)}
	if len(columns) > 0 {
		if page, ok := w.(*Page); ok && page.width > 0 {
			t.page = page
		}
		t.Row(columns...)
	}
	return t
}

// Row adds a row. Cells are formatted by fmt.Sprint and escaped; an empty one is shown as "-".
func (t Table) Row(cells ...any) {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		texts[i] = Escape(fmt.Sprint(cell))
		if texts[i] == "" {
			texts[i] = "-"
		}
	}
	if t.page != nil {
		t.page.rows = append(t.page.rows, texts)
		return
	}
	fmt.Fprintln(t.w, strings.Join(texts, "\t"))
}

// Flush writes the table.
func (t Table) Flush() {
	if t.page != nil {
		t.page.flushTable()
	}
	t.w.Flush()
}

// Omitted counts the items that Shorten has left out, and how many of them have a problem.
type Omitted struct{ Items, Problems int }

// Shorten returns at most n items of list, in their order. It keeps the first items that have a
// problem, and fills up with the first of the others. hasProblem may be nil.
func Shorten[T any](list []T, n int, hasProblem func(T) bool) (kept []T, omitted Omitted) {
	problems := 0
	for _, item := range list {
		if hasProblem != nil && hasProblem(item) {
			problems++
		}
	}

	room := map[bool]int{true: n, false: n - problems} // by whether an item has a problem
	for _, item := range list {
		isProblem := hasProblem != nil && hasProblem(item)
		if room[isProblem] > 0 {
			room[isProblem]--
			kept = append(kept, item)
		}
	}
	return kept, Omitted{Items: len(list) - len(kept), Problems: max(0, problems-n)}
}
