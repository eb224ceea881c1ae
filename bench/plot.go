package main

import (
	"cmp"
	"fmt"
	"html"
	"strings"

	"queen/internal/cli/bench"
)

// The layout of a plot, in pixels.
const (
	plotWidth  = 820
	labelWidth = 250
	barsWidth  = 290
	lineHeight = 24
)

const (
	colorNormal = "#0072b2"
	colorMissed = "#d55e00"
	colorMuted  = "#999999"
)

// chart is a titled list of horizontal bars on one scale that starts at 0.
type chart struct {
	title string
	bars  []bar
}

type bar struct {
	label string
	value float64
	text  string
	color string
	mark  float64 // a target, drawn as a line across the bar; 0 is none
}

// plots returns SVG documents by file name.
func (r *report) plots() map[string]string {
	files := map[string]string{}
	backfill := chart{title: "Backfill throughput, MB/s of payload"}
	for _, row := range r.Rows {
		if row.Unit != "MB/s" {
			continue
		}
		b := bar{label: row.Name, value: row.Value, text: bench.Number(row.Value), color: colorNormal}
		switch {
		case row.Baseline:
			b.label = baselineBuild
			b.color = colorMuted
		case row.Reference > 0:
			b.text += fmt.Sprintf(" = %.2f of %s", row.Ratio, row.Against)
		}
		backfill.bars = append(backfill.bars, b)
	}
	if len(backfill.bars) > 0 {
		files["backfill.svg"] = svg(r.conditions(), backfill)
	}
	if r.Tuning != nil {
		files["concurrency.svg"] = svg(r.conditions(), tuningCharts(r.Tuning.Busy)...)
	}
	return files
}

func tuningCharts(t *bench.Tuning) []chart {
	throughput := chart{title: "Backfill throughput under pushes, MB/s of payload"}
	latency := chart{
		title: fmt.Sprintf("Push latency, p99 in ms (line: %v times that without a sink)", bench.LatencyTarget),
		bars:  []bar{{label: "no sink", value: t.NoSinkP99Ms.Median, text: t.NoSinkP99Ms.String(), color: colorMuted}},
	}
	for _, s := range t.Steps {
		label := fmt.Sprint("concurrency ", s.Setting)
		if s.Setting == t.Recommended {
			label = "(recommended) " + label
		}
		throughput.bars = append(throughput.bars, bar{
			label: label,
			value: s.MBPerSecond.Median,
			text:  s.MBPerSecond.String() + ", limit: " + cmp.Or(s.Limit, "unknown"),
			color: colorNormal,
		})
		color := colorNormal
		if s.SlowsPushes {
			color = colorMissed
		}
		latency.bars = append(latency.bars, bar{
			label: label,
			value: s.PushP99Ms.Median,
			text:  s.PushP99Ms.String(),
			color: color,
			mark:  bench.LatencyTarget * t.NoSinkP99Ms.Median,
		})
	}
	return []chart{throughput, latency}
}

// svg draws charts below each other, and a caption below them.
func svg(caption string, charts ...chart) string {
	var body strings.Builder
	y := lineHeight
	text := func(x float64, attributes, content string) {
		fmt.Fprintf(&body, `<text x="%.0f" y="%d"%s>%s</text>`+"\n", x, y, attributes, html.EscapeString(content))
	}
	for _, c := range charts {
		text(10, ` font-weight="bold"`, c.title)
		var largest float64
		for _, b := range c.bars {
			largest = max(largest, b.value, b.mark)
		}
		scale := bench.Ratio(barsWidth, largest)
		for _, b := range c.bars {
			y += lineHeight
			text(labelWidth-8, ` text-anchor="end"`, b.label)
			fmt.Fprintf(&body, `<rect x="%d" y="%d" width="%.1f" height="16" fill="%s"/>`+"\n",
				labelWidth, y-13, b.value*scale, b.color)
			if b.mark > 0 {
				fmt.Fprintf(&body, `<rect x="%.1f" y="%d" width="2" height="22"/>`+"\n",
					labelWidth+b.mark*scale-1, y-16)
			}
			text(labelWidth+max(b.value, b.mark)*scale+8, "", b.text)
		}
		y += lineHeight * 3 / 2
	}
	text(10, ` font-size="11" fill="#555555"`, caption)
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" `+
		`font-size="13">`+"\n"+`<rect width="100%%" height="100%%" fill="white"/>`+"\n%s</svg>\n",
		plotWidth, y+lineHeight/2, body.String())
}
