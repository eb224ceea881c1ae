package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"queen/internal/cli/bench"
)

// smallEvents are the payloads for which the targets of the data path are stated.
var smallEvents = bench.Events{Bytes: 266}

const smallEventColumns = `[{"name":"order","type":"string"},{"name":"customer","type":"long"},
	{"name":"status","type":"string"},{"name":"amount","type":"double"},{"name":"n","type":"long"}]`

// goal describes a row of the data path. At most one of the targets is set.
type goal struct {
	name, unit string
	atMost     float64 // in the row's unit; only for counts and shares, which no machine's speed changes

	minOfBaseline, maxOfBaseline float64 // ratios to the baseline's value
}

// probe is a measurement that returns one value for each of its goals. Every call of measure writes
// a new data directory, because builds may store records differently.
type probe struct {
	goals   []goal
	measure func(context.Context, bench.Build) ([]float64, error)
	// together runs all builds at once. That saves time, and exposes builds that take about equally long
	// to the same changes in the speed of a virtual machine.
	together bool
}

func (b *suite) probes() []probe {
	const micros, perGB = "µs CPU", "CPU-s/GB"
	return []probe{
		{measure: b.uploadCeiling(128, b.MemoryMB, 4), together: true, goals: []goal{
			{name: "upload ceiling, default windows (computed)", unit: "MB/s", minOfBaseline: 1.6},
		}},
		{measure: b.uploadCeiling(1024, 2048, 2), together: true, goals: []goal{
			{name: "upload ceiling, windows of 1024 MiB, budget of 2048 (computed)", unit: "MB/s", minOfBaseline: 0.97},
		}},
		{measure: b.formatCosts, together: true, goals: []goal{
			{name: "JSONL+zstd, CPU", unit: perGB, maxOfBaseline: 1.1},
			{name: "JSONL+zstd, serial share", unit: "%"},
			{name: "JSONL+gzip, CPU", unit: perGB},
			{name: "JSONL+gzip, serial share", unit: "%"},
			{name: "Parquet, CPU", unit: perGB},
			{name: "Parquet, serial share", unit: "%", atMost: 3},
			{name: "Parquet, CPU without decompressing the log (computed)", unit: perGB, maxOfBaseline: 0.88},
			{name: "Parquet with five columns, CPU", unit: perGB},
			{name: "Parquet with five columns, serial share", unit: "%", atMost: 3},
		}},
		{measure: b.kafkaCosts, goals: []goal{
			{name: "Kafka, kept per record", unit: "bytes", atMost: 135},
			{name: "Kafka, written per payload byte", unit: "bytes", atMost: 1.1},
			{name: "Kafka produce, batches of 256 KiB, per record", unit: micros, maxOfBaseline: 0.45},
			{name: "Kafka fetch, per record", unit: micros, maxOfBaseline: 0.3},
		}},
		{measure: b.batchCosts, goals: []goal{
			{name: "HTTP batches without ids, kept per record", unit: "bytes", atMost: 135},
			{name: "HTTP batches without ids, written per payload byte", unit: "bytes", atMost: 1.1},
		}},
		{measure: b.coldFetch, together: true, goals: []goal{
			{name: "cold fetch over 100000 partitions, per record", unit: "read calls", atMost: 3},
		}},
		{measure: b.singleRecordCosts, goals: []goal{
			{name: "push of a single record", unit: micros, maxOfBaseline: 1.1},
			{name: "pop of a single record from a large append", unit: micros, maxOfBaseline: 1.1},
		}},
	}
}

// datapath measures the limits of a backfill that two cores hide, and what the log costs per
// record.
func (b *suite) datapath(ctx context.Context) error {
	match, err := regexp.Compile(b.match)
	if err != nil {
		return fmt.Errorf("-match: %w", err)
	}
	selected := func(g goal) bool { return match.MatchString(g.name) }
	probes := slices.DeleteFunc(b.probes(), func(p probe) bool { return !slices.ContainsFunc(p.goals, selected) })
	if len(probes) == 0 {
		return fmt.Errorf("-match %s selects no row", b.match)
	}
	samples := make([]map[string][]float64, len(b.builds)) // for each build, by the name of a goal
	for i := range samples {
		samples[i] = map[string][]float64{}
	}
	// Report the rows measured so far, even if the run fails or is interrupted.
	err = b.runProbes(ctx, probes, samples)
	for _, p := range probes {
		for _, g := range p.goals {
			if selected(g) {
				b.report.Rows = append(b.report.Rows, g.rows(samples)...)
			}
		}
	}
	return err
}

// runProbes runs the probes in rounds, as often as -runs and -time allow. The builds take turns.
func (b *suite) runProbes(ctx context.Context, probes []probe, samples []map[string][]float64) error {
	for round := range b.runs {
		begin := time.Now()
		for _, p := range probes {
			group, ctx := errgroup.WithContext(ctx)
			if !p.together {
				group.SetLimit(1)
			}
			for i, bin := range b.builds {
				group.Go(func() error {
					values, err := p.measure(ctx, bin)
					if err != nil {
						return fmt.Errorf("%s (%s): %w", p.goals[0].name, bin.Name, err)
					}
					for j, g := range p.goals {
						samples[i][g.name] = append(samples[i][g.name], values[j])
						b.Logf("run %d  %s (%s): %s %s", round+1, g.name, bin.Name, bench.Number(values[j]), g.unit)
					}
					return nil
				})
			}
			if err := group.Wait(); err != nil {
				return err
			}
		}
		if time.Since(begin) > time.Until(b.deadline()) {
			break
		}
	}
	return nil
}

// rows returns the row of the measured build, followed by the row of the baseline if it has a
// value. A baseline whose profiles have no labels has no serial share.
func (g goal) rows(samples []map[string][]float64) []row {
	if len(samples[0][g.name]) == 0 {
		return nil
	}
	values := samples[0][g.name]
	r := row{Name: g.name, Runs: len(values), Value: bench.Percentile(values, 50), Unit: g.unit}
	baseline := row{Name: g.name, Baseline: true, Unit: g.unit}
	if len(samples) > 1 {
		baseline.Value = bench.Percentile(samples[1][g.name], 50)
	}
	switch {
	case g.atMost > 0:
		r = r.atMost(1, g.atMost, "the target")
	case baseline.Value > 0:
		r = r.compare(baseline.Value, baselineBuild)
		r.Min = g.minOfBaseline
		r.Max = g.maxOfBaseline
	case g.minOfBaseline > 0 || g.maxOfBaseline > 0:
		r.Skipped = needsBaseline
	}
	if baseline.Value == 0 {
		return []row{r}
	}
	return []row{r, baseline}
}

// newRunner returns a runner whose datasets have mb MB of payload, and are written by bin itself.
// The caller must call Close.
func (b *suite) newRunner(bin bench.Build, source bench.Payloads, mb int) (*bench.Runner, error) {
	setup := b.setup
	setup.Builds = []bench.Build{bin}
	setup.Dir = b.Work
	setup.SizeMB = mb
	setup.Progress = io.Discard
	runner, err := bench.NewRunner(setup)
	if err == nil {
		runner.Source = source
	}
	return runner, err
}

// uploadCeiling returns a probe for the MB/s of payload that one queue could upload with any number
// of cores. Two cores cannot encode that much. So the store is made ten times as slow, and gets
// uncompressed windows of the size that windowMiB of events have after zstd.
//
// The probe times the given number of windows. That number must be even, because windows that
// overlap may commit in pairs. It leaves out the first window, which overlaps with no earlier one,
// and the last window, which is not full.
func (b *suite) uploadCeiling(
	windowMiB, memoryMiB, windows int,
) func(context.Context, bench.Build) ([]float64, error) {
	const slowdown = 10
	const payloadPerStoredByte = 3.5
	objectMiB := windowMiB * 24 / 128
	events := bench.Events{Bytes: 4000} // only the bytes matter, and large events are pushed sooner
	return func(ctx context.Context, bin bench.Build) ([]float64, error) {
		// A record weighs 3% more than its payload, and that excess becomes the last window.
		runner, err := b.newRunner(bin, events, 1+(windows+1)*(objectMiB<<20)/1e6)
		if err != nil {
			return nil, err
		}
		defer runner.Close()
		store := httptest.NewServer(bench.NewDistantStore(slowdown))
		defer store.Close()
		var commits []bench.Commit
		_, err = runner.Backfill(ctx, bench.Trial{
			Shape: bench.OneQueue,
			Settings: bench.StoreSettings(store.URL).With(bench.Settings{
				"QUEEN_S3_FORMAT":      "jsonl",
				"QUEEN_S3_COMPRESSION": "none",
				"QUEEN_S3_ALIGN":       "none",
				"QUEEN_S3_TARGET_MB":   strconv.Itoa(objectMiB),
				"QUEEN_S3_MEMORY_MB":   strconv.Itoa(memoryMiB),
			}),
			After: func(_ context.Context, p *bench.Process) error {
				commits = p.Observed().Commits
				return nil
			},
		}, bin)
		if err != nil {
			return nil, err
		}
		if len(commits) != windows+2 {
			return nil, fmt.Errorf("the sink wrote %d windows instead of %d", len(commits), windows+2)
		}
		var storedMB float64
		for _, c := range commits[1 : 1+windows] {
			storedMB += float64(c.Bytes) / 1e6
		}
		seconds := commits[windows].At.Sub(commits[0].At).Seconds()
		return []float64{storedMB / seconds * slowdown * payloadPerStoredByte}, nil
	}
}

// formatCosts profiles a backfill in each format. The serial share is the part of the process's CPU
// time that the encode stage spends on its own goroutine, where more cores cannot help.
func (b *suite) formatCosts(ctx context.Context, bin bench.Build) (values []float64, err error) {
	runner, err := b.newRunner(bin, smallEvents, b.SizeMB)
	if err != nil {
		return nil, err
	}
	defer runner.Close()
	d, err := runner.Dataset(ctx, bench.OneQueue)
	if err != nil {
		return nil, err
	}
	profile := filepath.Join(runner.Work, "cpu.pprof")
	var cpuPerGB float64 // of the latest backfill
	backfill := func(s bench.Settings) error {
		t := bench.Trial{Shape: bench.OneQueue, Settings: s}
		if err := addProfile(&t, float64(1+b.SizeMB/100), profile); err != nil {
			return err
		}
		sample, err := runner.Backfill(ctx, t, bin)
		if err != nil {
			return err
		}
		cpuPerGB = sample.Cores * sample.Seconds / (d.MB / 1000)
		// Workers inherit the label, but only the stage's goroutine has the operator on its stack.
		serial, err := profilePercent(ctx, profile, "-tagfocus=stage=encode", `-focus=stages\.\(\*operator\)\.run`)
		values = append(values, cpuPerGB, serial)
		return err
	}
	for _, s := range []bench.Settings{jsonlZstd, jsonlGzip, parquetZstd} {
		if err := backfill(s); err != nil {
			return nil, err
		}
	}
	decompression, err := profilePercent(ctx, profile, `-focus=compress/s2\.`)
	if err != nil {
		return nil, err
	}
	values = append(values, cpuPerGB*(1-decompression/100))
	if err := addColumns(ctx, bin, d.Dirs[bin.Name], "backlog-0", smallEventColumns); err != nil {
		return nil, err
	}
	err = backfill(parquetZstd)
	return values, err
}

// withLog runs fn on a new broker with a Kafka listener, and then stops the broker. It returns the
// bytes that the broker keeps in its segments and its state, without the raft log and the ballast.
func (b *suite) withLog(ctx context.Context, bin bench.Build, fn func(*kafkaBroker) error) (kept float64, err error) {
	dir, err := os.MkdirTemp(b.Work, "log-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	k, err := startKafkaListener(ctx, bin, dir)
	if err != nil {
		return 0, err
	}
	defer k.Kill()
	if err := fn(k); err != nil {
		return 0, err
	}
	if err := k.Stop(); err != nil {
		return 0, err
	}
	segments, segmentsErr := diskUse(filepath.Join(k.dir, "segments"))
	state, stateErr := diskUse(filepath.Join(k.dir, "state"))
	return segments + state, errors.Join(segmentsErr, stateErr)
}

// measureWrites is measureCPU for work that stores smallEvents. It returns the bytes that the
// broker writes to disk for each byte of payload.
func measureWrites(ctx context.Context, k *kafkaBroker, name string, records int, work func() error) (float64, error) {
	before := ioCounter(k.PID(), "write_bytes")
	err := k.measureCPU(ctx, name, records, work)
	return (ioCounter(k.PID(), "write_bytes") - before) / float64(records*smallEvents.Bytes), err
}

// batchCosts measures the bytes of HTTP pushes whose transaction ids the broker generates.
func (b *suite) batchCosts(ctx context.Context, bin bench.Build) ([]float64, error) {
	records := b.SizeMB * 1e6 / smallEvents.Bytes
	shape := bench.OneQueue
	shape.NoIDs = true
	var written float64
	kept, err := b.withLog(ctx, bin, func(k *kafkaBroker) (err error) {
		written, err = measureWrites(ctx, k, httpPushName, records, func() error {
			return bench.NewProducer(k.URL, "live", shape, smallEvents).PushAll(ctx, records)
		})
		return err
	})
	return []float64{kept / float64(records), written}, err
}

// kafkaCosts produces records with an idempotent producer, and then fetches them.
func (b *suite) kafkaCosts(ctx context.Context, bin bench.Build) ([]float64, error) {
	records := b.SizeMB * 1e6 / smallEvents.Bytes
	var written, produce, fetch float64
	kept, err := b.withLog(ctx, bin, func(k *kafkaBroker) (err error) {
		if err := k.createTopic(ctx); err != nil {
			return err
		}
		written, err = measureWrites(ctx, k, produceLargeName, records, func() error {
			return produceBatches(ctx, k, records)
		})
		if err != nil {
			return err
		}
		err = k.measureCPU(ctx, consumeName, records, func() error { return fetchAll(ctx, k, records) })
		produce = k.mean(produceLargeName)
		fetch = k.mean(consumeName)
		return err
	})
	return []float64{kept / float64(records), written, produce * 1e6, fetch * 1e6}, err
}

// produceBatches sends smallEvents in full, uncompressed batches of 256 KiB, one batch for each
// partition at a time.
func produceBatches(ctx context.Context, k *kafkaBroker, records int) error {
	const perBatch = 940 // with about 10 bytes of framing for each record
	client, err := kgo.NewClient(kgo.SeedBrokers(k.address), kgo.DefaultProduceTopic(kafkaTopic),
		kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(perBatch*kafkaPartitions))
	if err != nil {
		return err
	}
	defer client.Close()
	for i := 0; i < records; {
		sent := kgo.AbortingFirstErrPromise(client)
		for end := min(records, i+perBatch*kafkaPartitions); i < end; i++ {
			r := &kgo.Record{Partition: int32(i / perBatch % kafkaPartitions), Value: smallEvents.AppendPayload(nil, i)}
			client.Produce(ctx, r, sent.Promise())
		}
		if err := client.Flush(ctx); err != nil {
			return err
		}
		if err := sent.Err(); err != nil {
			return err
		}
	}
	return nil
}

func fetchAll(ctx context.Context, k *kafkaBroker, records int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(k.address), kgo.ConsumeTopics(kafkaTopic))
	if err != nil {
		return err
	}
	defer client.Close()
	for records > 0 {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		records -= fetches.NumRecords()
	}
	return nil
}

// coldFetch counts the read calls with which a restarted broker fetches whole partitions. Each
// record is an append of its own, and the records fill three segments.
func (b *suite) coldFetch(ctx context.Context, bin bench.Build) ([]float64, error) {
	const partitions, perPartition, fetched = 100_000, 5, 1000
	runner, err := b.newRunner(bin, smallEvents, partitions*perPartition*smallEvents.Bytes/1e6)
	if err != nil {
		return nil, err
	}
	defer runner.Close()
	d, err := runner.Dataset(ctx, bench.Shape{Queues: 1, Partitions: partitions, PerAppend: 1, NoIDs: true})
	if err != nil {
		return nil, err
	}
	p, err := bench.Start(ctx, bin, d.Dirs[bin.Name], nil)
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	var entries []string
	for i := 0; i < partitions; i += partitions / fetched {
		entries = append(entries, fmt.Sprintf(`{"queue":"backlog-0","partition":"customer-%d","offset":0}`, i))
	}
	body := []byte(`{"entries":[` + strings.Join(entries, ",") + `]}`)
	before := ioCounter(p.PID(), "syscr")
	resp, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/fetch", nil, body)
	if err != nil {
		return nil, err
	}
	reads := ioCounter(p.PID(), "syscr") - before
	records := bytes.Count(resp, []byte(`"transactionId"`))
	if records != fetched*perPartition {
		return nil, fmt.Errorf("a fetch returned %d of %d records: %.300s", records, fetched*perPartition, resp)
	}
	return []float64{reads / float64(records)}, nil
}

// singleRecordCosts pops an append of 1.3 MB record by record, and pushes single records.
func (b *suite) singleRecordCosts(ctx context.Context, bin bench.Build) ([]float64, error) {
	const pops, pushes = 5000, 10_000
	var pushCost, popCost float64
	err := b.withBroker(ctx, bin, nil, func(p *bench.Process) (err error) {
		oneAppend := bench.Shape{Queues: 1, Partitions: 1, PerAppend: pops}
		if err := bench.NewProducer(p.URL, "live", oneAppend, smallEvents).Push(ctx, 0, pops); err != nil {
			return err
		}
		popCost, err = cpuPerCall(ctx, p, pops, consumers, func(ctx context.Context, _ int) error {
			_, err := pop(ctx, p, "workers", 1, "autoAck=true")
			return err
		})
		if err != nil {
			return err
		}
		producer := bench.NewProducer(p.URL, "single", bench.OneQueue, smallEvents)
		pushCost, err = cpuPerCall(ctx, p, pushes, consumers, func(ctx context.Context, i int) error {
			return producer.Push(ctx, i, 1)
		})
		return err
	})
	return []float64{pushCost, popCost}, err
}
