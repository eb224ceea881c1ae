package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"queen/bench"
)

// The names of the trials. Those with a suffix begin with the name of the format.
const (
	logReadName   = "reading the log"
	historySuffix = ", history"
	seekSuffix    = ", seek"

	fewCheckpointsName = "usual checkpoints"
	allCheckpointsName = jsonlName + distantSuffix + ", all checkpoints"
)

const historyQueue = "backlog-0"

var historyShape = bench.Shape{Name: "history", Queues: 1, Partitions: 16, PerAppend: bench.PushBatch}

// consumer reads all partitions of historyQueue over HTTP.
type consumer struct {
	entries   []fetchEntry // with the next offset of each partition
	low, high []int64
}

type fetchEntry struct {
	Queue     string `json:"queue"`
	Partition string `json:"partition"`
	Offset    int64  `json:"offset"`
}

func newConsumer(offset int64) *consumer {
	c := &consumer{low: make([]int64, historyShape.Partitions), high: make([]int64, historyShape.Partitions)}
	for i := range historyShape.Partitions {
		c.entries = append(c.entries,
			fetchEntry{Queue: historyQueue, Partition: fmt.Sprint("customer-", i), Offset: offset})
	}
	return c
}

// fetch returns the number of records that one request gets. It only counts them, because decoding them would
// take longer than the broker does.
func (c *consumer) fetch(ctx context.Context, p *bench.Process, history bool) (records int, _ error) {
	request, _ := json.Marshal(map[string]any{"entries": c.entries, "history": history, "maxWaitMs": 500})
	response, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/fetch", request)
	if err != nil {
		return 0, err
	}

	var result struct {
		Entries []struct {
			Records                       []struct{}
			LogStartOffset, HighWatermark int64
		}
	}
	err = json.Unmarshal(response, &result)
	for i, e := range result.Entries {
		records += len(e.Records)
		c.entries[i].Offset += int64(len(e.Records))
		c.low[i] = e.LogStartOffset
		c.high[i] = e.HighWatermark
	}
	return records, err
}

// read starts a broker, whose cache is therefore empty, and reads a number of records from an offset on.
func read(
	ctx context.Context, bin bench.Build, dir string, settings bench.Settings, offset int64, records int,
) (s bench.Sample, _ error) {
	p, err := bench.Start(ctx, bin, dir, settings)
	if err != nil {
		return s, err
	}
	defer p.Kill()

	begin, cpu := time.Now(), cpuSeconds(p.PID())
	for c := newConsumer(offset); records > 0 && err == nil; {
		err = p.Wait(ctx, "a fetch has records", func() (bool, error) {
			n, err := c.fetch(ctx, p, true)
			records -= n
			return n > 0, err
		})
	}
	s.Seconds = time.Since(begin).Seconds()
	s.CPUSeconds = cpuSeconds(p.PID()) - cpu
	if err != nil {
		return s, err
	}

	time.Sleep(300 * time.Millisecond) // so that the store sees the broker read ahead
	return s, p.Stop()
}

// cpuSeconds returns the user and system time of a process, or 0 if it has exited.
func cpuSeconds(pid int) float64 {
	seconds, _ := bench.CPUSeconds(fmt.Sprintf("/proc/%d/stat", pid))
	return seconds
}

// moveToLake mirrors the queue in a data directory, and waits until retention has removed all records but
// those of the last push, which has lastPush records.
func moveToLake(ctx context.Context, bin bench.Build, dir string, settings bench.Settings, lastPush int64) error {
	p, err := bench.Start(ctx, bin, dir, settings)
	if err != nil {
		return err
	}
	defer p.Kill()

	const options = `{"sinkEnabled":true,"sinkHistoryDays":1,"retentionEnabled":true,"retentionBytes":1}`
	if err := p.Configure(ctx, historyQueue, options); err != nil {
		return err
	}
	err = p.Wait(ctx, "the log is empty", func() (bool, error) {
		c := newConsumer(1 << 40)
		_, err := c.fetch(ctx, p, false)
		return slices.EqualFunc(c.low, c.high, func(low, high int64) bool { return high-low <= lastPush }), err
	})
	if err != nil {
		return err
	}
	return p.Stop()
}

// historyTrials returns the trials that read the dataset d from a lake in the store s, which must be empty.
func (b *suite) historyTrials(ctx context.Context, d *bench.Dataset, f format, s *memoryStore) ([]bench.Trial, error) {
	b.Logf("moving the records to a lake, as %s", f.name)
	dir := filepath.Join(b.Work, "history-"+f.group)
	settings := f.settings.With(s.settings(), bench.Settings{
		"QUEEN_S3_EMBEDDED": "true",
		// Only the option selects the queue, so that the first window has a checkpoint too.
		"QUEEN_S3_QUEUES":        "none",
		"QUEEN_S3_MAX_WINDOW_MS": "1000",
	})
	if err := os.CopyFS(dir, os.DirFS(d.Dirs[measuredBuild])); err != nil {
		return nil, err
	}
	if err := moveToLake(ctx, b.builds[0], dir, settings, bench.PushBatch); err != nil {
		return nil, err
	}

	trial := func(suffix string, distant bool, offset int64, records int) bench.Trial {
		run := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
			s.distant.Store(distant)
			s.sentBytes.Store(0)
			s.sentData.Store(0)
			sample, err := read(ctx, bin, dir, settings, offset, records)
			sample.MBPerSecond = d.MB * float64(records) / float64(d.Records) / sample.Seconds
			sample.StoredMB = float64(s.size()) / 1e6
			sample.DownloadedMB = float64(s.sentBytes.Load()) / 1e6
			sample.Downloads = float64(s.sentData.Load())
			return sample, err
		}
		return bench.Trial{Name: f.name + suffix, Shape: historyShape, Reference: true, Run: run}
	}
	return []bench.Trial{
		trial(historySuffix, false, 0, d.Records),
		trial(historySuffix+distantSuffix, true, 0, d.Records),
		trial(seekSuffix, true, int64(d.Records/historyShape.Partitions/2), 1),
	}, nil
}

func logReadTrial(d *bench.Dataset) bench.Trial {
	run := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
		s, err := read(ctx, bin, d.Dirs[bin.Name], nil, 0, d.Records)
		s.MBPerSecond = d.MB / s.Seconds
		return s, err
	}
	return bench.Trial{Name: logReadName, Shape: historyShape, Reference: true, Run: run}
}

// historyRows compares the reads of one format's history with their targets.
func historyRows(samples bench.Samples, f format) []row {
	name := f.name + historySuffix
	instant, seek := samples.Summary(name), samples.Summary(f.name+seekSuffix)
	rows := []row{
		row{Name: name + ", downloads", Value: instant.DownloadedMB, Unit: "MB"}.atMost(1.2, instant.StoredMB, "lake"),
		row{Name: name + ", CPU", Value: instant.CPUSeconds, Unit: "s"}.
			atMost(5, samples.Summary(logReadName).CPUSeconds, logReadName),
		row{Name: name + distantSuffix, Value: samples.Summary(name + distantSuffix).MBPerSecond, Unit: "MB/s"}.
			compare(instant.MBPerSecond, "instant store"),
		row{Name: f.name + seekSuffix, Value: seek.Downloads, Unit: "data objects"}.atMost(2, 1, "one"),
	}
	for i := range rows {
		rows[i].Runs = len(samples[name])
	}
	return slices.DeleteFunc(rows, func(r row) bool { return r.Runs == 0 })
}
