package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/cli/bench"
)

// This file measures the shape of the guide's users: a partition per customer, single records that
// reach any of three nodes, and a backlog that is only on disk.

// scattered is a backlog of single records in many partitions.
var scattered = bench.Shape{Queues: 1, Partitions: 100_000, PerAppend: 1}

// coldTrials returns a backfill that begins with an empty page cache, and a plain read of the same files.
func (b *suite) coldTrials() []bench.Trial {
	evict := func(dir string) error { return forEachFile(dir, "", evictFromPageCache) }
	read := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
		d, err := b.Dataset(ctx, scattered)
		if err != nil {
			return bench.Sample{}, err
		}
		if err := evict(d.Dirs[bin.Name]); err != nil {
			return bench.Sample{}, err
		}
		begin := time.Now()
		err = forEachFile(filepath.Join(d.Dirs[bin.Name], "segments"), ".seg", func(f *os.File) error {
			_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{f}, make([]byte, 1<<20))
			return err
		})
		seconds := time.Since(begin).Seconds()
		return bench.Sample{Seconds: seconds, MBPerSecond: d.MB / seconds}, err
	}
	return []bench.Trial{
		{Name: coldReadName, Shape: scattered, Reference: true, Run: read},
		{Name: coldName, Shape: scattered, Settings: jsonlZstd, Before: evict},
	}
}

// forEachFile opens the files below dir whose names have a suffix.
func forEachFile(dir, suffix string, use func(*os.File) error) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.HasSuffix(path, suffix) {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(use(f), f.Close())
	})
}

// follower compares pushes of single records through a follower with pushes to the leader.
func (b *suite) follower(ctx context.Context, bin bench.Build) ([]row, error) {
	nodes, err := b.startCluster(ctx, bin, nil)
	for _, p := range nodes {
		defer p.Kill()
	}
	if err != nil {
		return nil, err
	}
	leader := slices.IndexFunc(nodes, func(p *bench.Process) bool { return isLeader(ctx, p) })
	if leader < 0 {
		return nil, errors.New("the cluster has no leader")
	}
	// The two nodes take turns, so that both see the same disk and the same number of partitions.
	const rounds = 3
	var latencies, costs [2][]float64
	for range rounds {
		for i := range 2 {
			to := nodes[(leader+i)%len(nodes)]
			latency, _, err := pushSingly(ctx, nodes, to, 1, 100)
			if err != nil {
				return nil, err
			}
			_, cost, err := pushSingly(ctx, nodes, to, 64, 150)
			if err != nil {
				return nil, err
			}
			latencies[i] = append(latencies[i], latency)
			costs[i] = append(costs[i], cost)
		}
	}
	median := func(values []float64) float64 { return bench.Percentile(values, 50) }
	direct := median(latencies[0])
	latency := row{Name: "single push through a follower", Runs: rounds, Value: median(latencies[1]), Unit: "ms"}
	cost := row{Name: "the same, CPU of three nodes", Runs: rounds, Value: median(costs[1]), Unit: "µs"}
	return []row{
		{Name: "single push to the leader", Runs: rounds, Value: direct, Unit: "ms"},
		latency.atMost(1, direct+2, "the leader + 2 ms"),
		cost.atMost(1.5, median(costs[0]), "the leader"),
	}, nil
}

func isLeader(ctx context.Context, p *bench.Process) bool {
	var health struct{ Raft struct{ Leader bool } }
	return p.Get(ctx, "/health", &health) == nil && health.Raft.Leader
}

// pushSingly lets each client push n records to a node, one after the other. It returns the median
// latency, and the CPU time that a push costs all nodes together.
func pushSingly(
	ctx context.Context, nodes []*bench.Process, to *bench.Process, clients, n int,
) (latencyMs, cpuMicros float64, _ error) {
	usedCPU := func() (total time.Duration) {
		for _, p := range nodes {
			total += cpuNow(p.PID()).cpu
		}
		return total
	}
	producer := bench.NewProducer(to.URL, "single", scattered, bench.Events{})
	latencies := make([]float64, clients*n)
	before := usedCPU()
	group, ctx := errgroup.WithContext(ctx)
	for client := range clients {
		group.Go(func() error {
			for i := client * n; i < (client+1)*n; i++ {
				begin := time.Now()
				if err := producer.Push(ctx, i, 1); err != nil {
					return err
				}
				latencies[i] = time.Since(begin).Seconds() * 1000
			}
			return nil
		})
	}
	err := group.Wait()
	return bench.Percentile(latencies, 50), float64((usedCPU() - before).Microseconds()) / float64(clients*n), err
}

// start measures a start on a long log of single records.
func (b *suite) start(ctx context.Context, bin bench.Build) ([]row, error) {
	d, err := b.Dataset(ctx, scattered)
	if err != nil {
		return nil, err
	}
	dir := d.Dirs[bin.Name]
	if err := forEachFile(dir, "", evictFromPageCache); err != nil {
		return nil, err
	}
	begin := time.Now()
	p, err := bench.Start(ctx, bin, dir, nil)
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	rows := []row{
		{Name: fmt.Sprintf("cold start with %d appends", d.Records), Value: time.Since(begin).Seconds(), Unit: "s"},
		{Name: "the same, read in all", Value: ioCounter(p.PID(), "rchar") / 1e6, Unit: "MB"},
	}
	return rows, p.Stop()
}

// scrapeCPU measures the CPU time of a scrape of a broker's metrics.
func scrapeCPU(ctx context.Context, p *bench.Process) (seconds float64, _ error) {
	const scrapes = 5
	before := cpuNow(p.PID())
	for range scrapes {
		if err := bench.Sleep(ctx, 1100*time.Millisecond); err != nil { // or the broker would reuse its last text
			return 0, err
		}
		if _, err := bench.Request(ctx, http.MethodGet, p.URL+"/metrics/prometheus", nil, nil); err != nil {
			return 0, err
		}
	}
	return (cpuNow(p.PID()).cpu - before.cpu).Seconds() / scrapes, nil
}

// flatEvents generates events with twenty members, four of each type of column.
type flatEvents struct{}

func (flatEvents) Sizes() (mean, largest int) { return 380, 450 }

func (flatEvents) AppendPayload(dst []byte, i int) []byte {
	separator := '{'
	for n := range 4 {
		v := i*7919 + n
		dst = fmt.Appendf(dst, `%c"string%d":"customer-%d","long%[2]d":%d,"double%[2]d":%[5]d.%02d,`+
			`"boolean%[2]d":%[7]t,"timestamptz%[2]d":%[8]q`, separator, n, v%50_000, v, v%900, v%100, v%3 == 0,
			time.Unix(1_767_225_600+int64(v%1e7), 0).UTC().Format(time.RFC3339))
		separator = ','
	}
	return append(dst, '}')
}

// audit compares `queen lake verify` on a lake with twenty typed columns and on one without.
func (b *suite) audit(ctx context.Context, bin bench.Build) ([]row, error) {
	var columns []string
	for _, kind := range []string{"string", "long", "double", "boolean", "timestamptz"} {
		for n := range 4 {
			columns = append(columns, fmt.Sprintf(`{"name":"%s%d","type":%[1]q}`, kind, n))
		}
	}
	bin.MemoryMiB = nil
	runner, err := b.newRunner(bin, flatEvents{}, min(b.SizeMB, 100))
	if err != nil {
		return nil, err
	}
	defer runner.Close()
	d, err := runner.Dataset(ctx, bench.OneQueue)
	if err != nil {
		return nil, err
	}
	plain, err := timeAudit(ctx, runner, bin, "plain")
	if err != nil {
		return nil, err
	}
	if err := addColumns(ctx, bin, d.Dirs[bin.Name], "backlog-0", "["+strings.Join(columns, ",")+"]"); err != nil {
		return nil, err
	}
	typed, err := timeAudit(ctx, runner, bin, "typed")
	r := row{Name: "lake verify with 20 typed columns", Value: typed, Unit: "CPU-s"}
	return []row{r.atMost(3, plain, "no columns")}, err
}

// timeAudit mirrors the backlog into a new lake, and returns the CPU time of verifying that lake.
func timeAudit(ctx context.Context, runner *bench.Runner, bin bench.Build, prefix string) (seconds float64, _ error) {
	s := newMemoryStore(everyKey)
	defer s.Close()
	settings := parquetZstd.With(s.settings(), bench.Settings{"QUEEN_S3_PREFIX": prefix})
	if _, err := runner.Backfill(ctx, bench.Trial{Shape: bench.OneQueue, Settings: settings}, bin); err != nil {
		return 0, err
	}
	dir := filepath.Join(runner.Work, prefix)
	if err := s.save(dir); err != nil {
		return 0, err
	}
	cmd := exec.CommandContext(ctx, bin.Path, "lake", "verify", dir, "--prefix", prefix)
	cmd.Env = []string{} // the user's variables may describe a broker
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("WRONG OUTPUT: queen lake verify: %w\n%.2000s", err, out)
	}
	return (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(), nil
}
