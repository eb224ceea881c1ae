package main

import (
	"context"
	_ "embed" // for duckdbFillScript
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"queen/bench"
)

// This file measures the fill of a column that was added to a table afterwards. A fill cannot be repeated,
// so each run starts from a copy of the data directory and of the bucket.

const (
	fillName          = "fill of a column"
	typedBackfillName = "backfill with the column"
	duckdbFillName    = "DuckDB, one thread"
)

const (
	fillQueue = "backlog-0"
	mirrored  = `{"sinkEnabled":true}`
	// fillColumns has only one column, because that is the worst case: a fill reads all payloads anyway.
	fillColumns = `"columns":[{"name":"amount","type":"decimal(18,2)","path":["amount"]}]`
	// fillPollInterval is long, because the broker's answers count as its CPU time.
	fillPollInterval = 100 * time.Millisecond
)

// smallFillGroup is the name for -only. The default run leaves it out, because a broker needs four minutes
// to write 2,000 windows.
const smallFillGroup = "fill-windows"

//go:embed duckdb_fill.py
var duckdbFillScript string

// oneRecord is the backlog of a trial that needs none.
var oneRecord = bench.Shape{Queues: 1, Partitions: 1, PerAppend: 1, Records: 1}

// tableSettings are those of a sink that mirrors a queue to a table in s, once the queue has sinkEnabled.
func tableSettings(s *memoryStore) bench.Settings {
	return parquetZstd.With(s.settings(), bench.Settings{
		"QUEEN_S3_EMBEDDED":              "true",
		"QUEEN_S3_QUEUES":                "none",
		"QUEEN_S3_ICEBERG":               "true",
		"QUEEN_S3_ICEBERG_INTERVAL_MS":   "1000",
		"QUEEN_S3_MAX_WINDOW_MS":         "100",
		"QUEEN_S3_SAFE_GUARD_MS":         "0",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS": "100",
	})
}

// step is work for a running broker.
type step func(context.Context, *bench.Process) error

// measureStep starts a broker on a data directory, and measures a step.
func measureStep(
	ctx context.Context, bin bench.Build, dir string, settings bench.Settings, work step,
) (s bench.Sample, _ error) {
	p, err := bench.Start(ctx, bin, dir, settings)
	if err != nil {
		return s, err
	}
	defer p.Kill()

	idleMiB := p.Observed().PeakMiB
	if s, err = timeStep(ctx, p, work); err != nil {
		return s, err
	}
	s.MemoryMiB = p.Observed().PeakMiB - idleMiB
	return s, p.Stop()
}

// timeStep returns the duration of a step, and the CPU time that the broker has used meanwhile.
func timeStep(ctx context.Context, p *bench.Process, work step) (s bench.Sample, _ error) {
	begin, cpu := time.Now(), cpuSeconds(p.PID())
	err := work(ctx, p)
	s.Seconds = time.Since(begin).Seconds()
	s.CPUSeconds = cpuSeconds(p.PID()) - cpu
	s.Cores = s.CPUSeconds / s.Seconds
	return s, err
}

// measureOnCopy measures a step of a broker that has a copy of dir, and mirrors to s.
func (b *suite) measureOnCopy(
	ctx context.Context, bin bench.Build, dir string, s *memoryStore, work step,
) (bench.Sample, error) {
	copied := filepath.Join(b.Work, "fill-run")
	defer os.RemoveAll(copied)
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		return bench.Sample{}, err
	}
	syscall.Sync() // so that the kernel does not write the copy during the measurement
	return measureStep(ctx, bin, copied, tableSettings(s), work)
}

// stepTrial returns a trial that measures a step. Each run gets a copy of dir, and the objects that s
// has now.
func (b *suite) stepTrial(name, dir string, s *memoryStore, work step) bench.Trial {
	restore := s.snapshot()
	run := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
		restore()
		return b.measureOnCopy(ctx, bin, dir, s, work)
	}
	return bench.Trial{Name: name, Shape: oneRecord, Reference: true, Run: run}
}

// mirror returns the step that sets options of the queue, and waits until its table has all records.
func mirror(options string, records int) step {
	return func(ctx context.Context, p *bench.Process) error {
		if err := p.Configure(ctx, fillQueue, options); err != nil {
			return err
		}
		return waitForTable(ctx, p, records)
	}
}

// waitForTable waits until the queue's table has exactly this many records.
func waitForTable(ctx context.Context, p *bench.Process, records int) error {
	return p.Wait(ctx, fmt.Sprintf("the table has %d records", records), func() (bool, error) {
		time.Sleep(fillPollInterval)
		sinks, err := p.Sinks(ctx)
		if err != nil || len(sinks) == 0 || len(sinks[0].Queues) == 0 {
			return false, err
		}
		return sinks[0].Queues[0].Iceberg.Records == records, nil
	})
}

// fill is the step that adds the column, and waits until all files have it.
func fill(ctx context.Context, p *bench.Process) error {
	if err := p.Configure(ctx, fillQueue, "{"+fillColumns+"}"); err != nil {
		return err
	}
	url := p.URL + "/api/v1/sinks/fill"
	if _, err := bench.Request(ctx, http.MethodPost, url, []byte(`{"queue":"`+fillQueue+`"}`)); err != nil {
		return err
	}

	var status struct {
		Fill struct {
			State             string
			Files, TotalFiles int
		}
	}
	err := p.Wait(ctx, "the fill has ended", func() (bool, error) {
		time.Sleep(fillPollInterval)
		text, err := bench.Request(ctx, http.MethodGet, url+"?queue="+fillQueue, nil)
		if err == nil {
			err = json.Unmarshal(text, &status)
		}
		return status.Fill.State == "done", err
	})
	if err == nil && (status.Fill.Files == 0 || status.Fill.Files != status.Fill.TotalFiles) {
		return p.Errorf("the fill has not rewritten every file: %+v", status.Fill)
	}
	return err
}

// fillTrials returns the trials that give a backlog its column in three ways. The store s must be empty.
func (b *suite) fillTrials(ctx context.Context, s *memoryStore) ([]bench.Trial, error) {
	d, err := b.Dataset(ctx, bench.OneQueue)
	if err != nil {
		return nil, err
	}
	backlog := d.Dirs[measuredBuild]
	typed := b.stepTrial(typedBackfillName, backlog, s, mirror(`{"sinkEnabled":true,`+fillColumns+"}", d.Records))

	b.Logf("writing a table without the column")
	dir := filepath.Join(b.Work, "fill")
	if err := os.CopyFS(dir, os.DirFS(backlog)); err != nil {
		return nil, err
	}
	_, err = measureStep(ctx, b.builds[0], dir, tableSettings(s), mirror(mirrored, d.Records))
	if err != nil {
		return nil, err
	}

	trials := []bench.Trial{typed, b.stepTrial(fillName, dir, s, fill)}
	if !b.hasDuckDB(ctx) {
		b.report.notef("%s cannot import DuckDB, so the fill is not compared with it.", b.python)
		return trials, nil
	}

	lake := filepath.Join(b.Work, "fill-lake")
	run := func(ctx context.Context, _ bench.Build) (bench.Sample, error) {
		return b.fillWithDuckDB(ctx, lake, d.Records)
	}
	return append(trials, bench.Trial{Name: duckdbFillName, Shape: oneRecord, Reference: true, Run: run}), s.save(lake)
}

func (b *suite) fillWithDuckDB(ctx context.Context, lake string, want int) (s bench.Sample, _ error) {
	cmd := exec.CommandContext(ctx, b.python, "-c", duckdbFillScript, lake, b.zstdLevel())
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return s, err
	}

	var records int
	if _, err := fmt.Sscan(string(out), &records, &s.Seconds, &s.CPUSeconds); err != nil || records != want {
		return s, fmt.Errorf("the script printed %q instead of %d records and two times", out, want)
	}
	return s, nil
}

func (b *suite) smallFillName() string {
	return fmt.Sprintf("fill of %d small windows%s", slices.Max(b.windows), distantSuffix)
}

// smallFillTrials returns the trial that fills a quiet queue's table in the store s, which must be empty.
// The number of requests limits that fill, and not the number of bytes.
func (b *suite) smallFillTrials(ctx context.Context, s *memoryStore) ([]bench.Trial, error) {
	windows := slices.Max(b.windows)
	b.Logf("writing a table of %d small windows", windows)
	dir := filepath.Join(b.Work, "fill-small")
	_, err := measureStep(ctx, b.builds[0], dir, trickleSettings(s), trickle(windows))

	s.delay.Store(int64(bench.DistantLatency))
	return []bench.Trial{b.stepTrial(b.smallFillName(), dir, s, fill)}, err
}

// trickleSettings are the settings of a broker that runs trickle.
func trickleSettings(s *memoryStore) bench.Settings {
	return tableSettings(s).With(bench.Settings{"QUEEN_S3_DISCOVERY_INTERVAL_MS": "10"})
}

// trickle returns the step that pushes single records until the table has about this many windows. A window
// lasts 100 ms, which is the minimum, and gets about ten records.
func trickle(windows int) step {
	return func(ctx context.Context, p *bench.Process) error {
		if err := p.Configure(ctx, fillQueue, mirrored); err != nil {
			return err
		}

		records := 0
		for window := range windows {
			err := p.Wait(ctx, "the next window is committed", func() (bool, error) {
				request := fmt.Appendf(nil, `{"items":[{"queue":%q,"payload":%s}]}`,
					fillQueue, bench.Events{}.AppendPayload(nil, records))
				records++
				_, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/push", request)
				return p.Observed().Windows > window, err
			})
			if err != nil {
				return err
			}
		}
		return mirror(mirrored, records)(ctx, p)
	}
}

// fillRows compares the fills that have run with their references.
func (b *suite) fillRows(samples bench.Samples) (rows []row) {
	if runs := len(samples[fillName]); runs > 0 {
		s, duckdb := samples.Summary(fillName), samples.Summary(duckdbFillName)
		cpu := row{Name: fillName + ", CPU", Runs: runs, Value: s.CPUSeconds, Unit: "s"}
		rows = append(rows, cpu.atMost(1.5, samples.Summary(typedBackfillName).CPUSeconds, typedBackfillName))
		if duckdb.CPUSeconds > 0 {
			cpu.Name += " beside DuckDB"
			rows = append(rows, cpu.compare(duckdb.CPUSeconds, duckdbFillName))
		}
		rows = append(rows, b.stepRow(samples, fillName).compare(duckdb.Seconds, duckdbFillName))
	}
	if b.selected(smallFillGroup) && len(samples[b.smallFillName()]) > 0 {
		rows = append(rows, b.stepRow(samples, b.smallFillName()))
	}
	return rows
}

func (b *suite) stepRow(samples bench.Samples, name string) row {
	s := samples.Summary(name)
	return row{
		Name:      name,
		Runs:      len(samples[name]),
		Value:     s.Seconds,
		Unit:      "s",
		Cores:     s.Cores,
		MemoryMiB: s.MemoryMiB,
		BoundMiB:  b.memoryBound(8),
	}
}
