// Command suite measures a queen binary from the outside: through its environment, its log, HTTP
// and /proc. bench/README.md says what each row means, and docs/tuning.md how to use the results.
//
// Wrong output and exceeded memory fail a run. Speed depends on the machine and its load, so the
// speed targets are judged only with -check-speed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"queen/bench"
)

// options are the command-line flags. The exported fields are saved with the results.
type options struct {
	SizeMB   int            `json:"sizeMB"`
	MemoryMB int            `json:"memoryMB"`
	PushRate int            `json:"pushRate"`
	Settings bench.Settings `json:"settings"`

	queen    string
	baseline string
	only     []string
	windows  []int
	runs     int
	time     time.Duration
	bucket   string
	payloads string
	python   string
	dir      string
	out      string
	profile  string

	checkSpeed bool
}

const (
	measuredBuild = "queen"
	baselineBuild = "baseline"
)

// minRuns is how many runs a verdict on speed needs. The median of three ignores one outlier.
const minRuns = 3

// suite is one run of the program.
type suite struct {
	options
	*bench.Runner
	setup   bench.Options
	builds  []bench.Build // the measured build first
	started time.Time
	report  report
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
	o := options{Settings: bench.Settings{}}
	names := slices.Concat([]string{"table"}, tableGroups, []string{smallFillGroup, smallEraseGroup})
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	only := f.String("only", "table", "what to measure, comma-separated: "+strings.Join(names, ", "))
	windows := f.String("windows", "200,2000",
		"the windows of each lake that -only lake reads, comma-separated; "+
			"fill-windows and erase-windows take the largest")
	f.StringVar(&o.queen, "queen", "bin/queen", "the binary to measure")
	f.StringVar(&o.baseline, "baseline", "", "an older binary to measure side by side")
	f.IntVar(&o.SizeMB, "mb", 1000, "the payload of a backfill, in MB")
	f.IntVar(&o.MemoryMB, "memory-mb", 512, "QUEEN_S3_MEMORY_MB")
	f.IntVar(&o.PushRate, "rate", 20_000, "records per second while push latency is measured")
	f.IntVar(&o.runs, "runs", 3, "how often to repeat each backfill")
	f.DurationVar(&o.time, "time", 5*time.Minute,
		"skip the remaining -runs if they would end after this time; ignored with -check-speed")

	// Collect the arguments of -set here and check them later. Package flag prints any value that
	// it rejects, and the value may be a secret.
	var pairs []string
	f.Func("set", "`NAME=value`: a QUEEN_S3_* or GO* variable for the measured binary; repeatable",
		func(pair string) error {
			pairs = append(pairs, pair)
			return nil
		})

	f.StringVar(&o.bucket, "bucket", "", "your own bucket; endpoint, region and keys come from the environment")
	f.StringVar(&o.payloads, "payloads", "", "a file of your own payloads, one JSON value per line")
	f.StringVar(&o.python, "python", ".venv/bin/python", "a Python that can import duckdb and pyarrow")
	f.StringVar(&o.dir, "dir", "bin", "a directory on a disk, for scratch data")
	f.StringVar(&o.out, "out", "bin/bench-results", "a directory for the results as JSON, text and SVG")
	f.StringVar(&o.profile, "profile", "", "a directory for a CPU profile of each backfill, taken in an extra run")
	f.BoolVar(&o.checkSpeed, "check-speed", false,
		"also judge the speed targets by the median of -runs, and fail if one is missed; needs an idle machine")

	if err := f.Parse(args); err != nil {
		return o, err
	}
	if f.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q: see -help", f.Arg(0))
	}
	if min(o.SizeMB, o.MemoryMB, o.PushRate, o.runs) < 1 {
		return o, errors.New("-mb, -memory-mb, -rate and -runs must be at least 1")
	}
	if o.checkSpeed && o.runs < minRuns {
		return o, fmt.Errorf("-runs %d is too few to tell a miss from noise: -check-speed needs %d", o.runs, minRuns)
	}

	for _, pair := range pairs {
		if err := addSetting(o.Settings, pair); err != nil {
			return o, err
		}
	}
	for name := range strings.SplitSeq(*only, ",") {
		switch {
		case name == "table":
			o.only = append(o.only, tableGroups...)
		case slices.Contains(names, name):
			o.only = append(o.only, name)
		default:
			return o, fmt.Errorf("-only %s is unknown: use %s", name, strings.Join(names, ", "))
		}
	}

	var err error
	o.windows, err = parseWindows(strings.Split(*windows, ","))
	return o, err
}

// addSetting adds an argument of -set to s.
func addSetting(s bench.Settings, arg string) error {
	name, value, ok := strings.Cut(arg, "=")
	switch {
	case !ok || (!strings.HasPrefix(name, "QUEEN_S3_") && !strings.HasPrefix(name, "GO")):
		return fmt.Errorf("-set %s: expected QUEEN_S3_NAME=value, or a variable of the Go runtime", name)
	case slices.Contains(bench.ConnectionSettings, name):
		return fmt.Errorf("-set %s: use -bucket, with the endpoint and the keys in the environment", name)
	case name == "QUEEN_S3_MEMORY_MB":
		return fmt.Errorf("-set %s: use -memory-mb", name)
	}
	s[name] = value
	return nil
}

func run(ctx context.Context, args []string) error {
	o, err := parseOptions(args)
	if err != nil {
		return err
	}
	b, err := newSuite(o)
	if err != nil {
		return err
	}
	defer b.close()
	return b.run(ctx, os.Stdout)
}

// run measures, prints the report to out, and saves it.
func (b *suite) run(ctx context.Context, out io.Writer) error {
	// What was measured before a failure is still reported.
	err := b.table(ctx)
	if len(b.report.Rows) == 0 {
		return err
	}
	b.report.dropTargets(b.checkSpeed)
	fmt.Fprint(out, "\n", b.report.text())
	paths, saveErr := b.report.save(b.out)
	fmt.Fprint(out, "\n", paths)
	return errors.Join(err, saveErr, b.report.check())
}

// deadline returns the time by which the last of the runs should end. A verdict needs all runs.
func (b *suite) deadline() time.Time {
	if b.checkSpeed {
		return b.started.AddDate(1, 0, 0)
	}
	return b.started.Add(b.time)
}

func newSuite(o options) (*suite, error) {
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("these benchmarks read /proc, which %s does not have: use Linux, or `queen bench`",
			runtime.GOOS)
	}
	if _, err := exec.LookPath(o.queen); err != nil {
		return nil, fmt.Errorf("%w (`make build` builds bin/queen)", err)
	}

	newBuild := func(name, path string, s bench.Settings) bench.Build {
		s = s.With(bench.Settings{"QUEEN_S3_MEMORY_MB": strconv.Itoa(o.MemoryMB)})
		return bench.Build{Name: name, Path: path, Environ: os.Environ(), Settings: s, MemoryMiB: bench.MemoryMiB}
	}
	b := &suite{
		options: o,
		builds:  []bench.Build{newBuild(measuredBuild, o.queen, o.Settings)},
		started: time.Now(),
		report:  newReport(o),
	}
	if o.baseline != "" {
		b.builds = append(b.builds, newBuild(baselineBuild, o.baseline, nil))
	}

	b.setup = bench.Options{
		Builds:   b.builds,
		Dir:      o.dir,
		Prefix:   bench.ScratchPrefix(""),
		Payloads: o.payloads,
		SizeMB:   o.SizeMB,
		PushRate: o.PushRate,
		Progress: os.Stderr,
	}
	if o.bucket != "" {
		user, err := bench.ReadSetup(append([]string{"QUEEN_S3_BUCKET=" + o.bucket}, os.Environ()...), b.setup.Prefix)
		if err != nil {
			return nil, err
		}
		b.setup.Bucket = user.Bucket
	}

	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return nil, err
	}
	var err error
	if b.Runner, err = bench.NewRunner(b.setup); err != nil {
		return nil, err
	}

	b.report.Samples = b.Samples
	b.report.Notes = append(b.report.Notes, b.Notes(float64(o.SizeMB))...)
	return b, nil
}

func (b *suite) close() {
	b.Close()
	if b.bucket != "" {
		// Queen's credentials may lack the permission to delete, so print the command for the user.
		fmt.Fprintf(os.Stderr, "\nTo delete the benchmark's objects:\n"+
			"  aws s3 rm --recursive --endpoint-url \"$QUEEN_S3_ENDPOINT\" s3://%s/%s/\n", b.bucket, b.setup.Prefix)
	}
}
