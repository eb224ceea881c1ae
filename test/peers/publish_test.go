package peers

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/bench"
)

const (
	readmeFile = "../../README.md"
	benchFile  = "../../bench/README.md"
	chartFile  = "../../bench/results/backfill.svg"
	runsFile   = "../../bench/results/results.txt"

	tableStart = "<!-- make bench-peers writes the table %q. -->"
	tableEnd   = "<!-- End of the table. -->"
)

// results are the rows of all tables.
type results struct {
	input                   totals
	backfill, live, latency []*candidate
	uuids                   *candidate // the backfill with columns, for records with transaction ids
}

// A column is a figure that is computed from each sample.
type column struct {
	heading string
	value   func(sample) float64
}

func (c column) median(samples []sample) float64 {
	var values []float64
	for _, s := range samples {
		values = append(values, c.value(s))
	}
	return bench.Percentile(values, 50)
}

// publish writes the tables of both READMEs, the chart, and the file with every run.
func publish(t *testing.T, r results) {
	mb := float64(r.input.bytes) / 1e6
	cpu := column{heading: "CPU seconds per GB", value: func(s sample) float64 { return s.cpuSeconds / mb * 1000 }}
	speed := column{heading: "MB/s while busy", value: func(s sample) float64 {
		return bench.Ratio(mb, s.seconds-s.idleSeconds)
	}}
	seconds := column{heading: "seconds", value: func(s sample) float64 { return s.seconds }}
	idle := column{heading: "of which idle", value: func(s sample) float64 { return s.idleSeconds }}
	output := column{heading: "output, MB", value: func(s sample) float64 { return s.outputBytes / 1e6 }}
	memory := column{heading: "memory, MB", value: func(s sample) float64 { return s.memoryBytes / 1e6 }}
	jit := column{heading: "JIT seconds, not counted", value: func(s sample) float64 { return s.jitSeconds }}
	columns := []column{cpu, speed, seconds, idle, output, memory}
	liveColumns := []column{
		cpu,
		speed,
		{heading: "to the consumer, MB", value: func(s sample) float64 { return s.networkBytes / 1e6 }},
		{heading: "segments, MB", value: func(s sample) float64 { return s.segmentBytes / 1e6 }},
		{heading: "raft log, MB", value: func(s sample) float64 { return s.raftBytes / 1e6 }},
		output,
		memory,
	}
	latencyColumns := []column{
		{heading: "acknowledged, p50", value: func(s sample) float64 { return bench.Percentile(s.ackMillis, 50) }},
		{heading: "acknowledged, p99", value: func(s sample) float64 { return bench.Percentile(s.ackMillis, 99) }},
		{heading: "consumed, p50", value: func(s sample) float64 { return bench.Percentile(s.deliveryMillis, 50) }},
		{heading: "consumed, p99", value: func(s sample) float64 { return bench.Percentile(s.deliveryMillis, 99) }},
	}

	conditions := fmt.Sprintf("%v million records of %d bytes (%.0f MB), on %d cores of %s. Runs of each row: %d.",
		float64(r.input.records)/1e6, r.input.bytes/r.input.records, mb,
		runtime.NumCPU(), bench.CPUModel(), len(r.uuids.samples))
	versions := fmt.Sprintf("Measured on %s, with Kafka %s and Iceberg %s.", time.Now().UTC().Format(time.DateOnly),
		jarVersion(t, "kafka/kafka-clients-"), jarVersion(t, "plugins/iceberg/iceberg-core-"))
	caption := conditions + "\n" + versions + "\n\n"

	backfill := append(slices.Clone(r.backfill), r.uuids)
	runs := caption + everyRun("backfill", backfill, append(columns, jit)) + "\n" +
		everyRun("live", r.live, append(liveColumns, seconds, idle, jit)) + "\n" +
		everyRun("latency, ms", r.latency, latencyColumns)
	t.Log("\n" + runs)
	check(t, os.WriteFile(runsFile, []byte(runs), 0o644))

	svg := bench.SVG(conditions,
		chart(r.backfill, cpu, "CPU seconds per GB of payload (less is better)"),
		chart(r.backfill, speed, "MB of payload per second, without idle time (more is better)"),
		chart(r.backfill, output, "MB in the bucket (less is better)"),
		chart(r.backfill, memory, "MB of memory (the JVMs have their default heaps, and might do with less)"))
	check(t, os.WriteFile(chartFile, []byte(svg), 0o644))

	sameWork := slices.DeleteFunc(slices.Clone(r.backfill), func(c *candidate) bool { return c.output != "iceberg" })
	writeTable(t, readmeFile, "backfill", markdown("backfill", sameWork, []column{cpu, speed, output, memory}))
	writeTable(t, benchFile, "backfill", caption+markdown("backfill", backfill, columns))
	writeTable(t, benchFile, "live", markdown("live", r.live, liveColumns))
	writeTable(t, benchFile, "latency", markdown("latency, ms", r.latency, latencyColumns))
}

// writeTable replaces the text between a table's two comments in a Markdown file.
func writeTable(t *testing.T, file, name, table string) {
	page, err := os.ReadFile(file)
	check(t, err)

	start := fmt.Sprintf(tableStart, name)
	before, rest, _ := strings.Cut(string(page), start)
	_, after, found := strings.Cut(rest, tableEnd)
	if !found {
		t.Fatalf("%s has no place for the table: add the lines %s and %s", file, start, tableEnd)
	}
	check(t, os.WriteFile(file, []byte(before+start+"\n\n"+table+"\n"+tableEnd+after), 0o644))
}

func headings(title string, columns []column) []string {
	cells := []string{title}
	for _, c := range columns {
		cells = append(cells, c.heading)
	}
	return cells
}

// row returns a name, and the median of the samples in each column.
func row(name string, columns []column, samples ...sample) []string {
	cells := []string{name}
	for _, c := range columns {
		cells = append(cells, figure(c.median(samples)))
	}
	return cells
}

func figure(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.1f", v)
}

func everyRun(title string, candidates []*candidate, columns []column) string {
	table := [][]string{headings(title, columns)}
	for _, c := range candidates {
		for _, s := range c.samples {
			table = append(table, row(c.name, columns, s))
		}
	}
	return bench.Align(table)
}

func markdown(title string, candidates []*candidate, columns []column) string {
	line := func(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }
	table := line(headings(title, columns)) + "|---|" + strings.Repeat("--:|", len(columns)) + "\n"
	for _, c := range candidates {
		table += line(row(c.name, columns, c.samples...))
	}
	return table
}

func chart(candidates []*candidate, of column, title string) bench.Chart {
	var bars []bench.Bar
	for _, c := range candidates {
		value := of.median(c.samples)
		bar := bench.Bar{Label: c.name, Value: value, Text: figure(value), Color: bench.ColorNormal}
		if c.name == peerName {
			bar.Color = bench.ColorMuted
		}
		bars = append(bars, bar)
	}
	return bench.Chart{Title: title, Bars: bars}
}
