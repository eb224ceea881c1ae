package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"time"

	"queen/bench"
)

const (
	smallWindowsName = "history of small windows" + distantSuffix
	// smallWindows is about how many windows the trial reads. Each has a record in three of the partitions.
	smallWindows       = 200
	recordsPerWindow   = 3
	smallWindowsLength = 100 * time.Millisecond
	// minWindowsPerSecond is the target. One request after the other would read seven windows a second.
	minWindowsPerSecond = 25
)

// smallWindowsTrial returns the trial that reads a quiet queue's history from the store s, which must be
// empty. The number of requests limits that read, and not the number of bytes.
func (b *suite) smallWindowsTrial(ctx context.Context, s *memoryStore) (bench.Trial, error) {
	b.Logf("writing %d small windows", smallWindows)
	dir := filepath.Join(b.Work, "history-small")
	settings := jsonlZstd.With(s.settings(), bench.Settings{
		"QUEEN_S3_EMBEDDED":              "true",
		"QUEEN_S3_QUEUES":                "none",
		"QUEEN_S3_MAX_WINDOW_MS":         fmt.Sprint(smallWindowsLength.Milliseconds()),
		"QUEEN_S3_SAFE_GUARD_MS":         "0",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS": "10",
	})
	if err := pushSlowly(ctx, b.builds[0], dir, settings); err != nil {
		return bench.Trial{}, err
	}
	if err := moveToLake(ctx, b.builds[0], dir, settings, recordsPerWindow); err != nil {
		return bench.Trial{}, err
	}

	run := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
		s.distant.Store(true)
		s.sentData.Store(0)
		sample, err := read(ctx, bin, dir, settings, 0, smallWindows*recordsPerWindow)
		sample.Downloads = float64(s.sentData.Load())
		return sample, err
	}
	return bench.Trial{Name: smallWindowsName, Shape: historyShape, Reference: true, Run: run}, nil
}

// pushSlowly pushes the records of each window, and waits for longer than a window lasts.
func pushSlowly(ctx context.Context, bin bench.Build, dir string, settings bench.Settings) error {
	p, err := bench.Start(ctx, bin, dir, settings)
	if err != nil {
		return err
	}
	defer p.Kill()
	if err := p.Configure(ctx, historyQueue, `{"sinkEnabled":true,"sinkHistoryDays":1}`); err != nil {
		return err
	}

	for window := range smallWindows {
		var items []map[string]any
		for i := range recordsPerWindow {
			partition := fmt.Sprint("customer-", (window*recordsPerWindow+i)%historyShape.Partitions)
			items = append(items, map[string]any{"queue": historyQueue, "partition": partition, "payload": window})
		}
		request, _ := json.Marshal(map[string]any{"items": items})
		if _, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/push", request); err != nil {
			return err
		}
		time.Sleep(smallWindowsLength * 3 / 2)
	}
	return p.Stop()
}

// smallWindowsRows compares the trial with its target, if it has run.
func smallWindowsRows(samples bench.Samples) []row {
	runs := len(samples[smallWindowsName])
	if runs == 0 {
		return nil
	}
	s := samples.Summary(smallWindowsName)
	r := row{Name: smallWindowsName, Value: s.Downloads / s.Seconds, Unit: "windows/s", Runs: runs}
	return []row{r.atLeast(1, minWindowsPerSecond, "target")}
}
