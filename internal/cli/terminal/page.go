package terminal

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/rivo/uniseg"
	"golang.org/x/term"
)

// Style is the escape sequence that gives text its colour.
type Style string

// The styles.
const (
	Plain  Style = ""
	Bold   Style = "\x1b[1m"
	Red    Style = "\x1b[1;31m"
	Green  Style = "\x1b[1;32m"
	Yellow Style = "\x1b[1;33m"
)

// minTextWidth is the least room, in columns, in which wrapped text is still easy to read.
const minTextWidth = 20

// word matches a word with the spaces before it. A `quoted command` is one word, because a line
// feed inside the command would be copied with it.
var word = regexp.MustCompile(" *(`[^`]*`|[^ ])+")

// Page collects a report, and fits its lines and tables to a terminal. It escapes all text. The
// zero Page neither wraps nor colours.
type Page struct {
	width   int
	colour  bool
	text    strings.Builder
	partial string     // the line that Write has begun
	rows    [][]string // of the Table that is not flushed yet
}

// NewPage returns a page that suits out. NO_COLOR or TERM=dumb in environ turns colours off.
func NewPage(out io.Writer, environ []string) *Page {
	if !Is(out) {
		return &Page{}
	}
	width, _, _ := term.GetSize(int(out.(*os.File).Fd())) // without a size, nothing wraps
	plain := slices.ContainsFunc(environ, func(v string) bool {
		return v == "TERM=dumb" || (strings.HasPrefix(v, "NO_COLOR=") && v != "NO_COLOR=")
	})
	return &Page{width: width, colour: !plain}
}

// String returns the report.
func (p *Page) String() string { return p.text.String() }

// Write adds plain text. A line appears once its line feed is written.
func (p *Page) Write(text []byte) (int, error) {
	lines := strings.Split(p.partial+string(text), "\n")
	p.partial = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		p.Line(Plain, "", line)
	}
	return len(text), nil
}

// Line adds a label, which never wraps, and then a text, which wraps to the right of the label.
func (p *Page) Line(style Style, label, text string) {
	label = Escape(label)
	indent := uniseg.StringWidth(label)
	line := label + strings.Join(wrap(Escape(text), p.width-indent), "\n"+strings.Repeat(" ", indent))
	if p.colour && style != Plain {
		line = string(style) + line + "\x1b[0m"
	}
	p.text.WriteString(line + "\n")
}

// wrap splits text between words. A word that is longer than width gets a line of its own.
func wrap(text string, width int) (lines []string) {
	if width < minTextWidth {
		return []string{text}
	}

	line := ""
	for _, w := range word.FindAllString(text, -1) {
		if line != "" && uniseg.StringWidth(line+w) > width {
			lines = append(lines, line)
			line = strings.TrimLeft(w, " ")
		} else {
			line += w
		}
	}
	return append(lines, line)
}

// flushTable adds p.rows, of which the first is the header. The columns that do not fit continue
// in a further table, which repeats the first column.
func (p *Page) flushTable() {
	widths := make([]int, len(p.rows[0])) // including the gap
	for _, row := range p.rows {
		for i, cell := range row {
			width := uniseg.StringWidth(cell) + columnGap
			if i > 0 || width <= p.width/2 { // a longer name gets a line of its own
				widths[i] = max(widths[i], width)
			}
		}
	}

	columns := []int{0}
	used := widths[0]
	for i := 1; i < len(widths); i++ {
		if i > 1 && used+widths[i]-columnGap > p.width && widths[0]+minTextWidth <= p.width {
			p.addColumns(columns, widths)
			fmt.Fprintln(p)
			columns = columns[:1]
			used = widths[0]
		}
		columns = append(columns, i)
		used += widths[i]
	}
	p.addColumns(columns, widths)
	p.rows = nil
}

// addColumns adds some columns of p.rows. Only the last of these columns wraps.
func (p *Page) addColumns(columns, widths []int) {
	last := len(columns) - 1
	style := Bold
	for _, row := range p.rows {
		label := ""
		for _, i := range columns[:last] {
			cell := row[i]
			if uniseg.StringWidth(cell)+columnGap > widths[i] {
				p.Line(style, cell, "")
				cell = ""
			}
			label += cell + strings.Repeat(" ", widths[i]-uniseg.StringWidth(cell))
		}
		p.Line(style, label, row[columns[last]])
		style = Plain
	}
}
