// Command bench measures a queen binary from the outside: through its environment, its log, HTTP
// and /proc. README.md says what each row means, and docs/tuning.md how to use the results.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// options are the command line. The exported ones are part of the results.
type options struct {
	SizeMB   int      `json:"sizeMB"`
	MemoryMB int      `json:"memoryMB"`
	PushRate int      `json:"pushRate"`
	Settings settings `json:"settings"`

	queen    string
	baseline string
	only     []string
	match    string
	runs     int
	time     time.Duration
	bucket   string
	payloads string
	python   string
	dir      string
	out      string
	profile  string
}

// build is a binary under test.
type build struct {
	name     string
	path     string
	settings settings
}

const (
	measuredBuild = "queen"
	baselineBuild = "baseline"
)

// bench is one run of the program.
type bench struct {
	options
	builds   []build // the measured one first
	work     string  // scratch directory
	started  time.Time
	instant  *store
	distant  *store
	prefix   string // of every object key
	sinks    int    // the number of sink names used so far
	source   payloads
	datasets map[shape]*dataset
	report   report
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func parseOptions(args []string) (options, error) {
	o := options{Settings: settings{}}
	names := slices.Concat([]string{"table"}, tableGroups, []string{"tune", "consume"},
		slices.Sorted(maps.Keys(scenarios)))
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	only := f.String("only", "table", "what to measure, comma-separated: "+strings.Join(names, ", "))
	f.StringVar(&o.match, "match", "", "with -only abuse: a regular expression that selects cases by name")
	f.StringVar(&o.queen, "queen", "bin/queen", "the binary to measure")
	f.StringVar(&o.baseline, "baseline", "", "an older binary to measure side by side")
	f.IntVar(&o.SizeMB, "mb", 1000, "the payload of a backfill, in MB")
	f.IntVar(&o.MemoryMB, "memory-mb", 512, "QUEEN_S3_MEMORY_MB")
	f.IntVar(&o.PushRate, "rate", 20_000, "messages per second while push latency is measured")
	f.IntVar(&o.runs, "runs", 3, "how often to repeat each backfill, if -time allows")
	f.DurationVar(&o.time, "time", 5*time.Minute, "start no repetition that would end later than this")
	var pairs []string // checked below, because package flag prints a rejected value, which may be a secret
	f.Func("set", "`NAME=value`: a QUEEN_S3_* or GO* variable for the measured binary; repeatable",
		func(pair string) error {
			pairs = append(pairs, pair)
			return nil
		})
	f.StringVar(&o.bucket, "bucket", "", "your own bucket; endpoint, region and keys come from the environment")
	f.StringVar(&o.payloads, "payloads", "", "a file of your own payloads, one JSON value per line")
	f.StringVar(&o.python, "python", ".venv/bin/python", "a Python that can import duckdb")
	f.StringVar(&o.dir, "dir", "bin", "a directory on a disk, for scratch data")
	f.StringVar(&o.out, "out", "", "a directory for the results as JSON, text and SVG")
	f.StringVar(&o.profile, "profile", "", "a directory for a CPU profile of each backfill, taken in an extra run")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if f.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q: see -help", f.Arg(0))
	}
	if min(o.SizeMB, o.MemoryMB, o.PushRate, o.runs) < 1 {
		return o, errors.New("-mb, -memory-mb, -rate and -runs must be at least 1")
	}
	for _, pair := range pairs {
		if err := o.Settings.parse(pair); err != nil {
			return o, err
		}
	}
	for name := range strings.SplitSeq(*only, ",") {
		switch {
		case name == "table":
			o.only = append(o.only, tableGroups...)
		case name == "consume":
			o.only = append(o.only, "pop", "backlog")
		case slices.Contains(names, name):
			o.only = append(o.only, name)
		default:
			return o, fmt.Errorf("-only %s is unknown: use %s", name, strings.Join(names, ", "))
		}
	}
	return o, nil
}

func run(ctx context.Context, args []string) error {
	o, err := parseOptions(args)
	if err != nil {
		return err
	}
	b, err := newBench(o)
	if err != nil {
		return err
	}
	defer b.close()
	// What was measured before a failure is still reported.
	err = b.measureAll(ctx)
	if len(b.report.Rows) == 0 && b.report.Tuning == nil {
		return err
	}
	fmt.Print("\n", b.report.text())
	if o.out != "" {
		err = errors.Join(err, b.report.save(o.out))
	}
	return err
}

func newBench(o options) (*bench, error) {
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("the benchmarks read /proc, which %s does not have: run them on Linux", runtime.GOOS)
	}
	if o.bucket != "" && (os.Getenv("QUEEN_S3_ENDPOINT") == "" || os.Getenv("QUEEN_S3_REGION") == "") {
		return nil, fmt.Errorf("-bucket %s needs QUEEN_S3_ENDPOINT and QUEEN_S3_REGION in the environment", o.bucket)
	}
	b := &bench{
		options:  o,
		builds:   []build{{name: measuredBuild, path: o.queen, settings: o.Settings}},
		started:  time.Now(),
		prefix:   "queen-bench-" + time.Now().UTC().Format("20060102-150405"),
		source:   events{},
		datasets: map[shape]*dataset{},
		report:   newReport(o),
	}
	if o.baseline != "" {
		b.builds = append(b.builds, build{name: baselineBuild, path: o.baseline})
	}
	if o.payloads != "" {
		file, err := readPayloads(o.payloads, o.SizeMB*1e6)
		if err != nil {
			return nil, err
		}
		if len(file.data) < o.SizeMB*1e6 {
			b.report.notef("The file has %.1f MB of payloads. They are repeated, and so may compress too well.",
				float64(len(file.data))/1e6)
		}
		b.source = file
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return nil, err
	}
	var err error
	if b.work, err = os.MkdirTemp(o.dir, "bench-"); err != nil {
		return nil, err
	}
	b.instant = newStore(0, 0)
	b.distant = newStore(distantLatency, distantBandwidth)
	if o.bucket != "" {
		b.logf("writing to s3://%s/%s/", o.bucket, b.prefix)
	}
	return b, nil
}

func (b *bench) close() {
	b.instant.Close()
	b.distant.Close()
	if err := os.RemoveAll(b.work); err != nil {
		b.logf("cannot remove the scratch data: %v", err)
	}
	if b.bucket != "" {
		// Queen's keys need no permission to delete, so this is left to the user.
		fmt.Fprintf(os.Stderr, "\nTo delete the benchmark's objects:\n"+
			"  aws s3 rm --recursive --endpoint-url \"$QUEEN_S3_ENDPOINT\" s3://%s/%s/\n", b.bucket, b.prefix)
	}
}

func (b *bench) measureAll(ctx context.Context) error {
	if err := b.table(ctx); err != nil {
		return err
	}
	if slices.Contains(b.only, "tune") {
		if err := b.tune(ctx); err != nil {
			return err
		}
	}
	for _, name := range b.only {
		scenario, ok := scenarios[name]
		if !ok {
			continue
		}
		var rows [][]row
		for _, bin := range b.builds {
			b.logf("%s (%s)", name, bin.name)
			r, err := scenario(b, ctx, bin)
			rows = append(rows, r)
			if err != nil {
				b.report.add(rows...)
				return fmt.Errorf("%s (%s): %w", name, bin.name, err)
			}
		}
		b.report.add(rows...)
	}
	return nil
}

// logf shows progress.
func (b *bench) logf(format string, args ...any) {
	elapsed := int(time.Since(b.started).Seconds())
	fmt.Fprintf(os.Stderr, "%2d:%02d  %s\n", elapsed/60, elapsed%60, fmt.Sprintf(format, args...))
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
