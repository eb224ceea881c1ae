package main

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"time"

	"queen/bench"
)

// tableGroups are the parts of the default run, by the names that -only takes.
var tableGroups = []string{
	"jsonl", "parquet", "columns", "gzip", "scattered", "queues", "concurrency", "latency", "history",
	"lake", "lake-queues", "fill", eraseGroup,
}

// The names of the table's trials.
const (
	jsonlName       = "JSONL+zstd"
	decimalName     = "JSONL+zstd, one decimal column"
	parquetName     = "Parquet+zstd"
	columnsName     = "Parquet, automatic columns, Iceberg"
	gzipName        = "JSONL+gzip"
	gzipOneName     = "JSONL+gzip, concurrency 1"
	queuesName      = "1000 small windows, distant"
	noSinkName      = "push p99, no sink"
	throttledName   = "push p99, concurrency 1"
	fullSpeedName   = "push p99, default concurrency"
	distantSuffix   = ", distant"
	scatteredSuffix = ", scattered"
	coldName        = jsonlName + scatteredSuffix + ", cold"
	coldReadName    = "reading the cold log"
	producersName   = "JSONL+zstd, with producers"
)

// noSinkMBPerSecond sets the duration of the latency trial without a sink. That trial lasts as long
// as a backfill at this speed, which is about the speed of one core. A shorter trial would miss the
// broker's periodic flushes.
const noSinkMBPerSecond = 80

var (
	manyQueues       = bench.Shape{Queues: 1000, Partitions: 1, PerAppend: 1, Records: 1000}
	scattered        = bench.Shape{Queues: 1, Partitions: 100_000, PerAppend: 1}
	concurrencySteps = []int{1, 2, 4, 16}

	// ownQueue is like bench.OneQueue, but has a backlog of its own. A queue keeps its automatic
	// columns, which would slow the other trials.
	ownQueue = bench.Shape{Name: "columns", Queues: 1, Partitions: 10, PerAppend: bench.PushBatch}

	// decimalQueue is like bench.OneQueue, but declares a column that JSONL windows have to check.
	decimalQueue = bench.Shape{
		Queues: 1, Partitions: 10, PerAppend: bench.PushBatch,
		Columns: `[{"name":"amount","type":"decimal(18,2)","path":["amount"]}]`,
	}

	jsonlZstd   = bench.Settings{"QUEEN_S3_FORMAT": "jsonl", "QUEEN_S3_COMPRESSION": "zstd"}
	jsonlGzip   = bench.Settings{"QUEEN_S3_FORMAT": "jsonl", "QUEEN_S3_COMPRESSION": "gzip"}
	parquetZstd = bench.Settings{"QUEEN_S3_FORMAT": "parquet", "QUEEN_S3_PARQUET_CODEC": "zstd"}

	columnsAndIceberg = parquetZstd.With(bench.Settings{
		"QUEEN_S3_AUTO_COLUMNS":        "true",
		"QUEEN_S3_ICEBERG":             "true",
		"QUEEN_S3_ICEBERG_INTERVAL_MS": "1000", // shortens the wait for the last version
	})
)

// format is a format of the lake that the table measures.
type format struct {
	group    string // the name that -only takes
	name     string // of its trial against the instant store
	settings bench.Settings
}

var formats = []format{
	{group: "jsonl", name: jsonlName, settings: jsonlZstd},
	{group: "parquet", name: parquetName, settings: parquetZstd},
	{group: "columns", name: columnsName, settings: columnsAndIceberg},
	{group: "gzip", name: gzipName, settings: jsonlGzip},
}

// historyFormats are the formats whose history is read.
var historyFormats = formats[:2]

func (b *suite) selected(group string) bool { return slices.Contains(b.only, group) }

func concurrencyName(n int) string { return fmt.Sprintf("%s, concurrency %d", jsonlName, n) }

// table measures the selected groups of the default run.
func (b *suite) table(ctx context.Context) error {
	if b.checkSpeed {
		if err := b.checkReferences(ctx); err != nil {
			return err
		}
		b.Logf("measuring backfills of %d MB: %d runs of each case", b.SizeMB, b.runs)
	} else {
		b.Logf("measuring backfills of %d MB: %d runs of each case, or fewer to end within %v",
			b.SizeMB, b.runs, b.time)
	}
	if err := b.verifyOutput(ctx); err != nil {
		return err
	}

	var trials []bench.Trial
	add := func(name string, s bench.Settings) {
		trials = append(trials, bench.Trial{Name: name, Shape: bench.OneQueue, Settings: s})
	}
	addBothStores := func(name string, s bench.Settings) {
		add(name, s)
		trials = append(trials,
			bench.Trial{Name: name + distantSuffix, Shape: bench.OneQueue, Settings: s, Distant: true})
	}

	if b.selected("jsonl") {
		if b.checkSpeed {
			reference, err := b.zstdTrial(ctx)
			if err != nil {
				return err
			}
			trials = append(trials, reference)
		}
		addBothStores(jsonlName, jsonlZstd)
		trials = append(trials, bench.Trial{Name: decimalName, Shape: decimalQueue, Settings: jsonlZstd})
	}

	if b.selected("parquet") {
		if b.checkSpeed {
			reference, stop, err := b.duckdbTrial(ctx)
			defer stop()
			if err != nil {
				return err
			}
			trials = append(trials, reference)
		}
		addBothStores(parquetName, parquetZstd)
	}

	if b.selected("columns") {
		s := newMemoryStore(metadataKeys)
		defer s.Close()
		settings := columnsAndIceberg.With(s.settings())
		trials = append(trials,
			bench.Trial{Name: columnsName, Shape: ownQueue, Settings: settings, After: waitPublished})
	}

	if b.selected("gzip") {
		add(gzipName, jsonlGzip)
		if b.checkSpeed {
			add(gzipOneName, jsonlGzip.With(bench.Concurrency(1)))
		}
	}

	if b.selected("scattered") {
		trials = append(trials,
			bench.Trial{Name: jsonlName + scatteredSuffix, Shape: scattered, Settings: jsonlZstd},
			bench.Trial{Name: parquetName + scatteredSuffix, Shape: scattered, Settings: parquetZstd})
		trials = append(trials, b.coldTrials()...)
	}

	if b.selected("queues") {
		trials = append(trials, bench.Trial{Name: queuesName, Shape: manyQueues, Settings: jsonlZstd, Distant: true})
	}

	if b.selected("concurrency") {
		for _, n := range concurrencySteps {
			add(concurrencyName(n), jsonlZstd.With(bench.Concurrency(n)))
		}
	}

	if b.selected("latency") {
		throttled := jsonlZstd.With(bench.Concurrency(1))
		trials = append(trials,
			b.NoSinkTrial(noSinkName, time.Duration(max(b.SizeMB/noSinkMBPerSecond, 5))*time.Second),
			bench.Trial{Name: throttledName, Shape: bench.OneQueue, Settings: throttled, Pushes: true},
			bench.Trial{Name: fullSpeedName, Shape: bench.OneQueue, Settings: jsonlZstd, Pushes: true})
	}

	if b.selected("history") {
		d, err := b.Dataset(ctx, historyShape)
		if err != nil {
			return err
		}
		trials = append(trials, logReadTrial(d))
		for _, f := range historyFormats {
			s := newMemoryStore(everyKey)
			defer s.Close()
			reads, err := b.historyTrials(ctx, d, f, s)
			if err != nil {
				return err
			}
			trials = append(trials, reads...)
		}

		s := newMemoryStore(everyKey)
		defer s.Close()
		small, err := b.smallWindowsTrial(ctx, s)
		if err != nil {
			return err
		}
		trials = append(trials, small)

		backfill := func(name string, s bench.Settings) {
			trials = append(trials, bench.Trial{Name: name, Shape: historyShape, Settings: s, Distant: true})
		}
		backfill(fewCheckpointsName, jsonlZstd)
		backfill(allCheckpointsName, jsonlZstd.With(bench.Settings{"QUEEN_S3_CHECKPOINT_EVERY": "1"}))
	}

	for _, l := range b.smallLakes() {
		s := newMemoryStore(everyKey)
		defer s.Close()
		reads, err := b.lakeTrials(ctx, l, s)
		if err != nil {
			return err
		}
		trials = append(trials, reads...)
	}

	for _, rewrite := range []struct {
		group  string
		trials func(context.Context, *memoryStore) ([]bench.Trial, error)
	}{
		{group: "fill", trials: b.fillTrials},
		{group: eraseGroup, trials: b.eraseTrials},
		{group: smallFillGroup, trials: b.smallFillTrials},
	} {
		if !b.selected(rewrite.group) {
			continue
		}
		s := newMemoryStore(everyKey)
		defer s.Close()
		rewrites, err := rewrite.trials(ctx, s)
		if err != nil {
			return err
		}
		trials = append(trials, rewrites...)
	}

	// Report the rows measured so far, even if the run fails or is interrupted.
	err := b.RunRounds(ctx, trials, b.builds, b.runs, b.deadline())
	if err == nil && b.selected(smallEraseGroup) {
		err = b.measureSmallErasures(ctx)
	}

	var rows [][]row
	for _, bin := range b.builds {
		rows = append(rows, b.tableRows(bin.Name, runtime.NumCPU()))
	}
	b.report.add(rows...)
	if err != nil || b.profile == "" {
		return err
	}
	return b.saveProfiles(ctx, trials)
}

// waitPublished waits until the Iceberg table of the only queue has all windows. Otherwise a
// backfill whose table has failed would count as a result.
func waitPublished(ctx context.Context, p *bench.Process) error {
	return p.Wait(ctx, "the table has caught up", func() (bool, error) {
		sinks, err := p.Sinks(ctx)
		if err != nil || len(sinks) == 0 || len(sinks[0].Queues) == 0 {
			return false, err
		}

		table := sinks[0].Queues[0].Iceberg
		if table.LastError != "" || table.MissingWindows+table.ExcludedRecords > 0 {
			return false, p.Errorf("the table is %+v", table)
		}
		return table.K >= p.Observed().Windows, nil
	})
}

// memoryBound returns the MiB that a sink may add to the broker's memory. Beyond its budget, the
// sink may hold the given number of copies of the largest record.
func (b *suite) memoryBound(copies int) float64 {
	_, largest := b.Source.Sizes()
	return float64(b.MemoryMB+64) + float64(copies*largest)/(1<<20)
}

// tableRows compares the samples of one build with their targets.
func (b *suite) tableRows(buildName string, cores int) []row {
	own := b.Samples[buildName]
	measured := b.Samples[measuredBuild]
	var rows []row

	add := func(r row) {
		if len(own[r.Name]) > 0 {
			r.Runs = len(own[r.Name])
			rows = append(rows, r)
		}
	}

	throughput := func(name string, copies int) row {
		s := own.Summary(name)
		return row{
			Name:      name,
			Value:     s.MBPerSecond,
			Unit:      "MB/s",
			Cores:     s.Cores,
			MemoryMiB: s.MemoryMiB,
			BoundMiB:  b.memoryBound(copies),
		}
	}

	for _, f := range []struct {
		name      string
		copies    int
		reference string
		target    float64
	}{
		{name: jsonlName, copies: 3, reference: zstdName, target: 0.7},
		{name: parquetName, copies: 8, reference: duckdbName, target: 0.7},
	} {
		r := throughput(f.name, f.copies)
		instant := r.Value
		add(r.atLeast(f.target, measured.Summary(f.reference).MBPerSecond, f.reference))
		add(throughput(f.name+distantSuffix, f.copies).atLeast(0.85, instant, "instant store"))
	}

	add(throughput(decimalName, 3).compare(own.Summary(jsonlName).MBPerSecond, jsonlName))
	add(throughput(columnsName, 8).compare(own.Summary(parquetName).MBPerSecond, parquetName))
	add(throughput(gzipName, 3).atLeast(1.6, own.Summary(gzipOneName).MBPerSecond, "concurrency 1"))

	warm := throughput(jsonlName+scatteredSuffix, 3)
	add(warm.atLeast(0.7, own.Summary(jsonlName).MBPerSecond, "batches"))
	add(throughput(parquetName+scatteredSuffix, 8).compare(own.Summary(parquetName).MBPerSecond, "batches"))
	slower := min(warm.Value, measured.Summary(coldReadName).MBPerSecond)
	add(throughput(coldName, 3).atLeast(0.85, slower, "the slower of disk and encoder"))

	queues := throughput(queuesName, 3)
	queues.Value = bench.Ratio(own.Summary(queuesName).Windows, own.Summary(queuesName).Seconds)
	queues.Unit = "windows/s"
	add(queues)

	for i, n := range concurrencySteps {
		r := throughput(concurrencyName(n), 3)
		if i == 0 {
			r.Ratio = r.Cores
			r.Max = 1.25
			r.Against = "one core"
			add(r)
			continue
		}

		// A higher concurrency must be 10% faster while there are idle cores. Once all cores are
		// busy, it may be at most 10% slower.
		previous := concurrencySteps[i-1]
		target := 0.9
		if previous < cores {
			target = 1.1
		}
		against := fmt.Sprintf("concurrency %d", previous)
		add(r.atLeast(target, own.Summary(concurrencyName(previous)).MBPerSecond, against))
	}

	if len(own[fullSpeedName]) > 0 {
		s := own.Summary(fullSpeedName)
		r := row{Name: producersName, Runs: len(own[fullSpeedName]), Value: s.MBPerSecond, Unit: "MB/s", Cores: s.Cores}
		rows = append(rows, r.compare(own.Summary(jsonlName).MBPerSecond, "no producers"))
	}

	latency := func(name string) row {
		s := own.Summary(name)
		return row{Name: name, Value: s.PushP99Ms, Unit: "ms", Cores: s.Cores}
	}
	add(latency(throttledName).atMost(bench.LatencyTarget, own.Summary(noSinkName).PushP99Ms, "no sink"))
	add(latency(fullSpeedName).compare(own.Summary(noSinkName).PushP99Ms, "no sink"))

	for _, f := range historyFormats {
		rows = append(rows, historyRows(own, f)...)
	}
	rows = append(rows, smallWindowsRows(own)...)
	usual := own.Summary(fewCheckpointsName).MBPerSecond
	add(throughput(allCheckpointsName, 3).atLeast(0.95, usual, fewCheckpointsName))
	return slices.Concat(rows, b.lakeRows(own), b.fillRows(own), b.eraseRows(own))
}
