package bench

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// Align formats a table in columns.
func Align(table [][]string) string {
	var padded, out strings.Builder
	w := tabwriter.NewWriter(&padded, 0, 0, 2, ' ', 0)
	for _, cells := range table {
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	w.Flush()
	for line := range strings.Lines(padded.String()) {
		fmt.Fprintln(&out, strings.TrimRight(line, " \n"))
	}
	return out.String()
}

// Number formats v with three significant digits, but never rounds to less than a whole number:
// 0.0000123, 1.23, 12.3, 123, 1234.
func Number(v float64) string {
	if math.Abs(v) >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.3g", v), 64) // cannot fail
	return strconv.FormatFloat(rounded, 'f', -1, 64)
}

// Ratio returns a/b, or 0 if b is 0.
func Ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// Percentile interpolates between the two closest ranks. It returns 0 for no values.
func Percentile(values []float64, p float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	rank, fraction := math.Modf(p / 100 * float64(len(sorted)-1))
	below := sorted[int(rank)]
	above := sorted[min(int(rank)+1, len(sorted)-1)]
	return below + fraction*(above-below)
}
