// Package measure takes the measurements of `make bench`, one file for each kind: backfill, the
// encoder against another, push, memory, idle queues, lag, restart, takeover.
//
// Everything that is measured is a real queen process on a real disk; the load, the object store
// and the roofline are processes of their own. This package starts and ends them, reads their
// figures, and turns those into report lines. bench/README.md says what each line means.
package measure

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/bench/child"
	"queen/bench/machine"
	"queen/bench/report"
)

// Sizes say how much is measured.
type Sizes struct {
	Runs         int
	BackfillMB   int   // payload of a backfill, MB of 10^6 bytes
	Records      []int // appends of a backfill
	Partitions   []int
	TargetMB     int // QUEEN_S3_TARGET_MB of a backfill
	Push         time.Duration
	Connections  int
	Rate         int           // messages per second where pushing is not what is measured
	BusyMB       int           // payload of the backlog that keeps the sink busy while pushes are timed
	MemoryMB     int           // payload of the log whose mirroring is measured for memory
	Appends      []int         // records per append of that log
	Budgets      []int         // QUEEN_S3_MEMORY_MB
	Targets      []int         // QUEEN_S3_TARGET_MB, of the memory measurements
	MemoryPush   time.Duration // how long pushes continue where memory is measured under them
	IdleQueues   int
	IdleInterval time.Duration
	Lag          time.Duration // how long lags are watched
	RestartMB    int
}

// Payload sizes, bytes.
const (
	backfillPayload = 300
	pushPayload     = 256
)

// pushBatch is the number of messages per push.
const pushBatch = 100

// Bench is one run of the benchmarks.
type Bench struct {
	Self  string // this program: it is also the load, the store and the roofline
	Queen string // the broker's binary
	Work  string // a directory on a disk, emptied bit by bit
	Sizes Sizes
	// a directory: run the broker inside this program and keep CPU profiles there; "" = the
	// binary, and none
	Profile string
	Report  *report.Report
	Logf    func(format string, args ...any) // progress
	kind    string                           // what is being measured: names profiles
	dirs    int
	format  string // of the objects: jsonl or parquet
}

// Kinds are the measurements by the name that -only takes, in their order.
func Kinds() []string {
	return []string{
		"backfill", "parquet", "push", "latency", "memory", "parquet-memory", "parquet-encoder", "idle", "lag",
		"restart", "takeover", "tenants",
	}
}

// Run takes the measurements of one kind.
func (b *Bench) Run(ctx context.Context, kind string) error {
	run := map[string]func(context.Context) error{
		"backfill": b.backfills, "parquet": b.backfills, "parquet-memory": b.memory, "parquet-encoder": b.encoders,
		"push": b.pushes, "latency": b.measureLatency, "memory": b.memory,
		"idle": b.idle, "lag": b.lag, "restart": b.restarts, "takeover": b.takeovers, "tenants": b.tenants,
	}[kind]
	if run == nil {
		return fmt.Errorf("unknown measurement %q: use one of %s", kind, strings.Join(Kinds(), ", "))
	}
	b.kind = kind
	b.format = "jsonl"
	if strings.HasPrefix(kind, "parquet") {
		b.format = "parquet"
	}
	if err := run(ctx); err != nil {
		return fmt.Errorf("%s: %w", kind, err)
	}
	return nil
}

// add reports a line. flags are those that, with the sizes, reproduce it.
func (b *Bench) add(l report.Line, flags ...string) error {
	l.Command = strings.Join(append([]string{"go run ./bench -runs", strconv.Itoa(b.Sizes.Runs)}, flags...), " ")
	l.Load = machine.Load()
	b.Logf("%s: %s, target %s, ratio %s: %s", l.What, l.Measured, l.Target, l.Ratio, l.Result)
	return b.Report.Add(l)
}

// newDir returns the path of a directory that does not exist yet.
func (b *Bench) newDir(name string) string {
	b.dirs++
	return filepath.Join(b.Work, fmt.Sprintf("%s-%d", name, b.dirs))
}

// helperTimeout is the time limit for a process, in case it hangs; making 10 GB of log on a slow
// disk must fit.
const helperTimeout = 30 * time.Minute

// helper runs this program in another role to its end and reads its result.
func (b *Bench) helper(ctx context.Context, into any, args ...string) error {
	return result(ctx, into, b.Self, args...)
}

// result runs a program to its end and reads its result.
func result(ctx context.Context, into any, program string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, helperTimeout)
	defer cancel()
	p, err := child.Start(ctx, program, args, environ(nil), nil)
	if err != nil {
		return err
	}
	defer p.Kill()
	return p.Result(into)
}

// fill makes a data directory and returns it.
func (b *Bench) fill(ctx context.Context, what string, args ...string) (string, error) {
	dir := b.newDir("data")
	start := time.Now()
	var done struct{}
	if err := b.helper(ctx, &done, append([]string{"fill", "-dir", dir}, args...)...); err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	b.Logf("made %s in %.1f s", what, time.Since(start).Seconds())
	return dir, nil
}

// fillLog makes a data directory of one queue.
func (b *Bench) fillLog(
	ctx context.Context, megabytes, perAppend, partitions int,
) (dir string, records int64, err error) {
	records = int64(megabytes) * 1_000_000 / backfillPayload
	dir, err = b.fill(ctx, fmt.Sprintf("a log of %d MB, %d records per append, %d partitions",
		megabytes, perAppend, partitions),
		"-records", strconv.FormatInt(records, 10), "-append", strconv.Itoa(perAppend), "-partitions",
		strconv.Itoa(partitions),
		"-payload", strconv.Itoa(backfillPayload))
	return dir, records, err
}

// environ is the environment of a child: this process's without any setting of a broker or of Go's
// runtime, so that all processes have the same collector and the same cores, and the given ones.
func environ(settings map[string]string) []string {
	var out []string
	for _, kv := range os.Environ() {
		name, _, _ := strings.Cut(kv, "=")
		switch {
		case strings.HasPrefix(name, "QUEEN_"), strings.HasPrefix(name, "JWT_"),
			slices.Contains([]string{"PORT", "GOGC", "GOMEMLIMIT", "GOMAXPROCS", "GODEBUG"}, name):
		default:
			out = append(out, kv)
		}
	}
	for k, v := range settings {
		out = append(out, k+"="+v)
	}
	return out
}
