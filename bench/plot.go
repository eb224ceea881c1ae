package main

import (
	"fmt"

	"queen/internal/cli/bench"
)

// plots returns SVG documents by file name.
func (r *report) plots() map[string]string {
	files := map[string]string{}
	backfill := bench.Chart{Title: "Backfill throughput, MB/s of payload"}
	for _, row := range r.Rows {
		if row.Unit != "MB/s" {
			continue
		}
		b := bench.Bar{Label: row.Name, Value: row.Value, Text: bench.Number(row.Value), Color: bench.ColorNormal}
		switch {
		case row.Baseline:
			b.Label = baselineBuild
			b.Color = bench.ColorMuted
		case row.Reference > 0:
			b.Text += fmt.Sprintf(" = %.2f of %s", row.Ratio, row.Against)
		}

		backfill.Bars = append(backfill.Bars, b)
	}

	if len(backfill.Bars) > 0 {
		files["backfill.svg"] = bench.SVG(r.conditions(), backfill)
	}
	if r.Tuning != nil {
		files["concurrency.svg"] = r.Tuning.SVG()
	}
	return files
}
