package main

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strconv"
)

// tableGroups are the parts of the default run, by the names that -only takes.
var tableGroups = []string{"jsonl", "parquet", "gzip", "queues", "concurrency", "latency"}

// The names of the table's trials.
const (
	jsonlName     = "JSONL+zstd"
	parquetName   = "Parquet+zstd"
	gzipName      = "JSONL+gzip"
	gzipOneName   = "JSONL+gzip, concurrency 1"
	queuesName    = "1000 small windows, distant"
	noSinkName    = "push p99, no sink"
	throttledName = "push p99, concurrency 1"
	fullSpeedName = "push p99, default concurrency"
	distantSuffix = ", distant"
)

const (
	// distantTarget is the share of its throughput that a backfill must keep with a distant store.
	distantTarget = 0.85
	// latencyTarget is how much a throttled backfill may raise the p99 of pushes.
	latencyTarget = 1.5
	// firstWindowRate is the windows per second of commit 5cb5f37, which the target refers to. The
	// store's latency determines it, not the machine.
	firstWindowRate = 52
)

var (
	manyQueues       = shape{queues: 1000, partitions: 1, perAppend: 1, records: 1000}
	concurrencySteps = []int{1, 2, 4, 16}

	jsonlZstd   = settings{"QUEEN_S3_FORMAT": "jsonl", "QUEEN_S3_COMPRESSION": "zstd"}
	jsonlGzip   = settings{"QUEEN_S3_FORMAT": "jsonl", "QUEEN_S3_COMPRESSION": "gzip"}
	parquetZstd = settings{"QUEEN_S3_FORMAT": "parquet", "QUEEN_S3_PARQUET_CODEC": "zstd"}
)

func concurrency(n int) settings { return settings{concurrencySetting: strconv.Itoa(n)} }

func concurrencyName(n int) string { return fmt.Sprintf("%s, concurrency %d", jsonlName, n) }

// table measures the selected groups of the default run.
func (b *bench) table(ctx context.Context) error {
	var trials []trial
	selected := func(group string) bool { return slices.Contains(b.only, group) }
	add := func(name string, s settings) {
		trials = append(trials, trial{name: name, shape: oneQueue, settings: s})
	}
	addBothStores := func(name string, s settings) {
		add(name, s)
		trials = append(trials, trial{name: name + distantSuffix, shape: oneQueue, settings: s, distant: true})
	}
	if selected("jsonl") {
		reference, err := b.zstdTrials(ctx)
		if err != nil {
			return err
		}
		trials = append(trials, reference...)
		addBothStores(jsonlName, jsonlZstd)
	}
	if selected("parquet") {
		reference, stop, err := b.duckdbTrials(ctx)
		defer stop()
		if err != nil {
			return err
		}
		trials = append(trials, reference...)
		addBothStores(parquetName, parquetZstd)
	}
	if selected("gzip") {
		add(gzipName, jsonlGzip)
		if b.baseline == "" {
			add(gzipOneName, jsonlGzip.with(concurrency(1)))
		}
	}
	if selected("queues") {
		trials = append(trials, trial{name: queuesName, shape: manyQueues, settings: jsonlZstd, distant: true})
	}
	if selected("concurrency") {
		for _, n := range concurrencySteps {
			add(concurrencyName(n), jsonlZstd.with(concurrency(n)))
		}
	}
	if selected("latency") {
		trials = append(trials,
			b.noSinkTrial(noSinkName),
			trial{name: throttledName, shape: oneQueue, settings: jsonlZstd.with(concurrency(1)), pushes: true},
			trial{name: fullSpeedName, shape: oneQueue, settings: jsonlZstd, pushes: true})
	}
	// An interrupted run still has rows.
	err := b.repeat(ctx, trials, b.builds)
	var rows [][]row
	for _, bin := range b.builds {
		rows = append(rows, b.tableRows(bin.name, runtime.NumCPU()))
	}
	b.report.add(rows...)
	return err
}

// memoryBound returns the MiB that a sink may add to the broker. copies is how many times it may
// hold the largest record.
func (b *bench) memoryBound(copies int) float64 {
	_, largest := b.source.sizes()
	return float64(b.MemoryMB+64) + float64(copies*largest)/(1<<20)
}

// tableRows compares the samples of one build with their targets.
func (b *bench) tableRows(buildName string, cores int) []row {
	own := b.report.Samples[buildName]
	measured := b.report.Samples[measuredBuild]
	baseline := b.report.Samples[baselineBuild]
	var rows []row
	add := func(r row) {
		if len(own[r.Name]) > 0 {
			r.Runs = len(own[r.Name])
			rows = append(rows, r)
		}
	}
	throughput := func(name string, copies int) row {
		s := own.summary(name)
		return row{
			Name:      name,
			Value:     s.MBPerSecond,
			Unit:      "MB/s",
			Cores:     s.Cores,
			MemoryMiB: s.MemoryMiB,
			BoundMiB:  b.memoryBound(copies),
		}
	}

	for _, format := range []struct {
		name      string
		copies    int
		reference string
		target    float64
		install   string
	}{
		{name: jsonlName, copies: 3, reference: zstdName, target: 0.9, install: "zstd"},
		{name: parquetName, copies: 8, reference: duckdbName, target: 0.7, install: "DuckDB (make .venv/ready)"},
	} {
		r := throughput(format.name, format.copies)
		instant := r.Value
		if len(measured[format.reference]) == 0 {
			r.Skipped = "install " + format.install
		}
		add(r.atLeast(format.target, measured.summary(format.reference).MBPerSecond, format.reference))
		add(throughput(format.name+distantSuffix, format.copies).atLeast(distantTarget, instant, "instant store"))
	}

	gzip := throughput(gzipName, 3)
	queues := throughput(queuesName, 3)
	windowRate := func(s samples) float64 { return ratio(s.summary(queuesName).Windows, s.summary(queuesName).Seconds) }
	queues.Value = windowRate(own)
	queues.Unit = "windows/s"
	if b.baseline == "" {
		add(gzip.atLeast(1.6, own.summary(gzipOneName).MBPerSecond, "concurrency 1"))
		add(queues.atLeast(8, firstWindowRate, "5cb5f37"))
	} else {
		add(gzip.atLeast(1.6, baseline.summary(gzipName).MBPerSecond, baselineBuild))
		add(queues.atLeast(8, windowRate(baseline), baselineBuild))
	}

	for i, n := range concurrencySteps {
		r := throughput(concurrencyName(n), 3)
		if i == 0 {
			r.Ratio = r.Cores
			r.Max = 1.25
			r.Against = "one core"
			add(r)
			continue
		}
		// A higher value must be faster while cores are left, and must not be slower after that.
		previous := concurrencySteps[i-1]
		target := 0.9
		if previous < cores {
			target = 1.1
		}
		against := fmt.Sprintf("concurrency %d", previous)
		add(r.atLeast(target, own.summary(concurrencyName(previous)).MBPerSecond, against))
	}

	latency := func(name string) row {
		s := own.summary(name)
		return row{Name: name, Value: s.PushP99Ms, Unit: "ms", Cores: s.Cores}
	}
	add(latency(throttledName).atMost(latencyTarget, own.summary(noSinkName).PushP99Ms, "no sink"))
	add(latency(fullSpeedName).compare(own.summary(noSinkName).PushP99Ms, "no sink"))
	return rows
}
