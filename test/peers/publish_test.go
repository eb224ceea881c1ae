package peers

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"queen/bench"
)

const (
	readmeFile = "../../README.md"
	chartFile  = "../../bench/results/backfill.svg"
	runsFile   = "../../bench/results/results.txt"

	tableStart = "<!-- make bench-peers writes this table. -->"
	tableEnd   = "<!-- End of the table. -->"

	liveCaption = "In the live job, a Kafka producer, a consumer group and the mirror run at once. The topic has " +
		"`compression.type=" + liveCodec + "`.\nQueen fsyncs before it acknowledges, and Kafka does not.\n\n"
)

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

// publish writes the README's tables, its chart, and the file with every run. uuids is the backfill's row with
// columns, for records with transaction ids.
func publish(t *testing.T, candidates []*candidate, uuids *candidate, live []*candidate, input totals) {
	mb := float64(input.bytes) / 1e6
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
		{heading: "on the disk, MB", value: func(s sample) float64 { return s.diskBytes / 1e6 }},
		output,
		memory,
	}

	conditions := fmt.Sprintf("%v million records of %d bytes (%.0f MB), on %d cores of %s. Runs of each row: %d.",
		float64(input.records)/1e6, input.bytes/input.records, mb,
		runtime.NumCPU(), bench.CPUModel(), len(candidates[0].samples))
	versions := fmt.Sprintf("Measured on %s, with Kafka %s and Iceberg %s.", time.Now().UTC().Format(time.DateOnly),
		jarVersion(t, "kafka/kafka-clients-"), jarVersion(t, "plugins/iceberg/iceberg-core-"))
	caption := conditions + "\n" + versions + "\n\n"

	runs := caption + everyRun("backfill", append(candidates, uuids), append(columns, jit)) + "\n" +
		everyRun("live", live, append(liveColumns, seconds, idle, jit))
	t.Log("\n" + runs)
	check(t, os.WriteFile(runsFile, []byte(runs), 0o644))

	svg := bench.SVG(conditions,
		chart(candidates, cpu, "CPU seconds per GB of payload (less is better)"),
		chart(candidates, speed, "MB of payload per second, without idle time (more is better)"),
		chart(candidates, output, "MB in the bucket (less is better)"),
		chart(candidates, memory, "MB of memory (the JVMs have their default heaps, and might do with less)"))
	check(t, os.WriteFile(chartFile, []byte(svg), 0o644))

	readme, err := os.ReadFile(readmeFile)
	check(t, err)
	before, rest, _ := strings.Cut(string(readme), tableStart)
	_, after, found := strings.Cut(rest, tableEnd)
	if !found {
		t.Fatalf("README.md has no place for the table: add the lines %s and %s", tableStart, tableEnd)
	}
	note := fmt.Sprintf("With a random UUID as each record's transaction id, columns and Iceberg take %s CPU seconds "+
		"per GB and %s MB.\n\n", figure(cpu.median(uuids.samples)), figure(output.median(uuids.samples)))
	table := tableStart + "\n\n" + caption + markdown("backfill", candidates, columns) + "\n" + note +
		liveCaption + markdown("live", live, liveColumns) + "\n" + tableEnd
	check(t, os.WriteFile(readmeFile, []byte(before+table+after), 0o644))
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
