package main

import "queen/bench"

// plot draws the throughput of each backfill as an SVG document.
func (r *report) plot() string {
	backfill := bench.Chart{Title: "Backfill throughput, MB/s of payload"}
	for _, row := range r.Rows {
		if row.Unit != "MB/s" {
			continue
		}

		b := bench.Bar{Label: row.Name, Value: row.Value, Text: bench.Number(row.Value), Color: bench.ColorNormal}
		if row.Baseline {
			b.Label = baselineBuild
			b.Color = bench.ColorMuted
		}
		backfill.Bars = append(backfill.Bars, b)
	}
	return bench.SVG(r.conditions(), backfill)
}
