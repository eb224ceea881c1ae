package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// WriteReviews writes a file with two reviews for each of 1,000 values of the field shop. Every 20th review has
// over 10 KB of multi-byte text, so that a tool which reads it in blocks would break a character.
func (term *Terminal) WriteReviews(name string) {
	term.t.Helper()
	var lines strings.Builder
	for n := range 2000 {
		text := "良い"
		if n%20 == 0 {
			text = strings.Repeat("x", n%7) + strings.Repeat("素晴らしい отзыв 🙂", 400)
		}
		fmt.Fprintf(&lines, `{"shop":"shop-%d","review":%d,"stars":4.50,"text":"%s"}`+"\n", n%1000, n, text)
	}
	if err := os.WriteFile(filepath.Join(term.Dir, name), []byte(lines.String()), 0o600); err != nil {
		term.t.Fatal(err)
	}
}

var offsetAndTime = regexp.MustCompile(`,"offset":\d+(,"transactionId":"[^"]*"),"ts":"[^"]*"`)

// Records runs a script that prints the lines of a lake. It returns them by partition, each in its order, and
// without offsets and timestamps.
func (term *Terminal) Records(script string) []string {
	term.t.Helper()
	lines := slices.Collect(strings.Lines(offsetAndTime.ReplaceAllString(term.Run(script), "$1")))
	partition := func(line string) string { return line[:strings.Index(line, `,"transactionId":`)] }
	slices.SortStableFunc(lines, func(a, b string) int { return strings.Compare(partition(a), partition(b)) })
	return lines
}
