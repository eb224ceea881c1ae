package bench

import (
	"cmp"
	"fmt"
	"html"
	"math"
	"strings"
)

// The layout of a plot, in pixels.
const (
	plotWidth  = 820
	labelWidth = 250
	barsWidth  = 420
	lineHeight = 24
)

// The colors of bars.
const (
	ColorNormal = "#2f8bd0"
	ColorMissed = "#d55e00"
	ColorMuted  = "#999999"
)

// plotStyle follows the reader's color scheme. The plot has a background of its own, because the
// page around it may not follow that scheme.
const plotStyle = `<style>
svg { fill: #1f2328 } .page { fill: #ffffff }
@media (prefers-color-scheme: dark) { svg { fill: #e6edf3 } .page { fill: #0d1117 } }
</style>`

// Chart is a titled list of horizontal bars on one scale that starts at 0.
type Chart struct {
	Title string
	Bars  []Bar
}

// Bar is one value of a Chart.
type Bar struct {
	Label string
	Value float64
	Text  string
	Color string
	Mark  float64 // a target, drawn as a line across the bar; 0 is none
}

// SVG draws the throughput of each concurrency, and the latency of pushes if it was measured.
func (a *Advice) SVG() string {
	t := cmp.Or(a.Busy, a.Quiet)
	if t.Runs == 0 {
		return SVG(t.Change)
	}
	return SVG(t.Change, t.charts()...)
}

func (t *Tuning) charts() []Chart {
	throughput := Chart{
		Title: fmt.Sprintf("Backfill throughput, MB/s of payload (cores: %d, runs: %d)", t.Cores, t.Runs),
	}
	latency := Chart{
		Title: fmt.Sprintf("Push latency, p99 in ms (line: %v times that without a sink)", LatencyTarget),
		Bars:  []Bar{{Label: "no sink", Value: t.NoSinkP99Ms.Median, Text: t.NoSinkP99Ms.String(), Color: ColorMuted}},
	}

	for _, s := range t.Steps {
		label := fmt.Sprint("concurrency ", s.Setting)
		if s.Setting == t.Recommended {
			label = "(recommended) " + label
		}
		throughput.Bars = append(throughput.Bars, Bar{
			Label: label,
			Value: s.MBPerSecond.Median,
			Text:  s.MBPerSecond.String(),
			Color: ColorNormal,
		})

		color := ColorNormal
		if s.SlowsPushes {
			color = ColorMissed
		}
		latency.Bars = append(latency.Bars, Bar{
			Label: label,
			Value: s.PushP99Ms.Median,
			Text:  s.PushP99Ms.String(),
			Color: color,
			Mark:  LatencyTarget * t.NoSinkP99Ms.Median,
		})
	}

	if t.PushRate == 0 {
		return []Chart{throughput}
	}
	return []Chart{throughput, latency}
}

// axis returns a round distance between ticks, such as 10 or 50, and how many steps cover the bars.
func (c Chart) axis() (step float64, steps int) {
	var largest float64
	for _, b := range c.Bars {
		largest = max(largest, b.Value, b.Mark)
	}
	if largest == 0 {
		return 1, 1
	}

	step = math.Pow(10, math.Floor(math.Log10(largest)))
	if largest < 3*step {
		step /= 2
	}
	return step, int(math.Ceil(largest / step))
}

// SVG draws charts below each other, and a caption below them.
func SVG(caption string, charts ...Chart) string {
	var body strings.Builder
	y := lineHeight
	text := func(x float64, attributes, content string) {
		fmt.Fprintf(&body, `<text x="%.0f" y="%d"%s>%s</text>`+"\n", x, y, attributes, html.EscapeString(content))
	}

	for _, c := range charts {
		text(10, ` font-weight="bold"`, c.Title)
		top := y + lineHeight/4
		step, steps := c.axis()
		scale := barsWidth / (step * float64(steps))

		for _, b := range c.Bars {
			y += lineHeight
			text(labelWidth-8, ` text-anchor="end"`, b.Label)
			fmt.Fprintf(&body, `<rect x="%d" y="%d" width="%.1f" height="16" fill="%s"/>`+"\n",
				labelWidth, y-13, b.Value*scale, b.Color)
			if b.Mark > 0 {
				fmt.Fprintf(&body, `<rect x="%.1f" y="%d" width="2" height="22"/>`+"\n",
					labelWidth+b.Mark*scale-1, y-16)
			}
			text(labelWidth+max(b.Value, b.Mark)*scale+8, "", b.Text)
		}

		y += lineHeight
		fmt.Fprintf(&body, `<path d="M%d %dV%dh%d" fill="none" stroke="gray"/>`+"\n", labelWidth, top, y-16, barsWidth)
		for i := range steps + 1 {
			x := labelWidth + float64(i)*step*scale
			fmt.Fprintf(&body, `<path d="M%.0f %dv5" stroke="gray"/>`+"\n", x, y-16)
			text(x, ` text-anchor="middle" font-size="11"`, Number(float64(i)*step))
		}
		y += lineHeight * 3 / 2
	}

	text(10, ` font-size="11"`, caption)
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" `+
		`font-size="13">`+"\n%s\n"+`<rect class="page" width="100%%" height="100%%"/>`+"\n%s</svg>\n",
		plotWidth, y+lineHeight/2, plotStyle, body.String())
}
