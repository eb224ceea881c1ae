package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"queen/bench"
)

// This file times the commands that read a lake of small windows. The number of requests limits them,
// and not the number of bytes.

const (
	lakeDelay        = 25 * time.Millisecond // of every request
	lakeMemoryMiB    = 256
	lakeWindowLength = 5 * time.Minute
	lakeWindowRows   = 10
	lakeTenant       = "00000000-0000-0000-0000-000000000001"
	pyarrowName      = "PyArrow"
)

// pyarrowScript prints the number of records under a path, and the seconds that reading them took.
const pyarrowScript = `
import sys, time
from pyarrow import dataset, fs
s3 = fs.S3FileSystem(endpoint_override=sys.argv[1], region="us-east-1", access_key="bench", secret_key="bench")
begin = time.monotonic()
table = dataset.dataset(sys.argv[2], filesystem=s3, format="json").to_table()
print(table.num_rows, time.monotonic() - begin)`

// lakeCommand is a subcommand of `queen lake`.
type lakeCommand struct {
	name   string
	flags  []string
	target float64 // the most time that it may take, as a multiple of PyArrow's; 0 is no target
}

var lakeCommands = []lakeCommand{
	{name: "ls", target: 0.15},
	{name: "stats", target: 0.15},
	{name: "ddl", flags: []string{"--for", "duckdb"}, target: 0.15},
	{name: "cat", target: 0.2},
	{name: "verify", target: 0.4},
	{name: "replay"},
}

// smallLake is the shape of a lake.
type smallLake struct {
	queues  int
	windows int // of each queue
}

func (l smallLake) trialName(reader string) string {
	if l.queues > 1 {
		return fmt.Sprintf("%s, %d queues", reader, l.queues)
	}
	return fmt.Sprintf("%s, %d windows", reader, l.windows)
}

// smallLakes returns the selected lakes.
func (b *suite) smallLakes() (lakes []smallLake) {
	if b.selected("lake") {
		for _, windows := range b.windows {
			lakes = append(lakes, smallLake{queues: 1, windows: windows})
		}
	}
	if b.selected("lake-queues") {
		lakes = append(lakes, smallLake{queues: 1000, windows: 1})
	}
	return lakes
}

// write puts the lake into a store. It is JSONL with gzip, because PyArrow's dataset reader does not
// recognize .zst. A broker would need a week for 2,000 such windows. The trial of `queen lake verify`
// fails unless the objects are what a broker writes.
func (l smallLake) write(s *memoryStore) error {
	z := gzip.NewWriter(nil)
	const iso = "2006-01-02T15:04:05.000000Z"
	firstStart := time.Date(2026, time.October, 1, 0, 0, 0, 0, time.UTC)
	for i := range l.queues * l.windows {
		queue, k := fmt.Sprint("orders-", i/l.windows), i%l.windows+1
		start := firstStart.Add(time.Duration(k-1) * lakeWindowLength)
		end := start.Add(lakeWindowLength)

		var lines []byte
		for offset := (k - 1) * lakeWindowRows; offset < k*lakeWindowRows; offset++ {
			lines = fmt.Appendf(lines, `{"partition":"p","offset":%d,"transactionId":"tx-%[1]d","ts":%q,"payload":`,
				offset, start.Format(iso))
			lines = append(bench.Events{}.AppendPayload(lines, offset), "}\n"...)
		}
		var packed bytes.Buffer
		z.Reset(&packed)
		_, err := z.Write(lines)
		if err := errors.Join(err, z.Close()); err != nil {
			return err
		}
		data := packed.Bytes()

		path := "tenant=" + lakeTenant + "/queue=" + queue
		key := fmt.Sprintf("queen/%s/%s/w-%010d-%016d-%016d.jsonl.gz",
			path, start.Format("dt=2006-01-02/hour=15"), k, start.UnixMicro(), end.UnixMicro())
		object := fmt.Sprintf(`{"key":%q,"bytes":%d,"records":%d,"sha256":"%x"}`,
			key, len(data), lakeWindowRows, sha256.Sum256(data))
		s.objects[key] = data
		s.objects[fmt.Sprintf("queen/_queen/%s/windows/%010d.json", path, k)] = fmt.Appendf(nil,
			`{"sink":"default","tenant":%q,"queue":%q,"k":%d,"tStart":%d,"tEnd":%d,"format":"jsonl",`+
				`"compression":"gzip","layout":"merged","objects":[%s],"records":%d,"bytes":%d,"partitions":1,`+
				`"minTs":%[4]d,"maxTs":%[4]d,"lost":[],"writer":"queen-s3/2.0.0 jsonl+gzip","committedAt":%[9]q}`,
			lakeTenant, queue, k, start.UnixMicro(), end.UnixMicro(), object, lakeWindowRows, len(data),
			end.Format(iso))
	}
	return nil
}

func (b *suite) hasPyArrow(ctx context.Context) bool {
	return exec.CommandContext(ctx, b.python, "-c", "import pyarrow.dataset").Run() == nil
}

// lakeTrials returns the trials that read the lake l from the store s, which must be empty.
func (b *suite) lakeTrials(ctx context.Context, l smallLake, s *memoryStore) ([]bench.Trial, error) {
	s.delay.Store(int64(lakeDelay))

	var trials []bench.Trial
	if b.hasPyArrow(ctx) {
		run := func(ctx context.Context, _ bench.Build) (bench.Sample, error) { return b.readWithPyArrow(ctx, l, s) }
		trials = append(trials,
			bench.Trial{Name: l.trialName(pyarrowName), Shape: oneRecord, Reference: true, Run: run})
	} else {
		b.Logf("%s cannot import PyArrow, so the lake commands are compared with nothing", b.python)
	}

	for _, c := range lakeCommands {
		run := func(ctx context.Context, bin bench.Build) (bench.Sample, error) { return b.runLake(ctx, bin, c, s) }
		trials = append(trials, bench.Trial{Name: l.trialName("lake " + c.name), Shape: oneRecord, Run: run})
	}
	return trials, l.write(s)
}

func (b *suite) readWithPyArrow(ctx context.Context, l smallLake, s *memoryStore) (sample bench.Sample, _ error) {
	cmd := exec.CommandContext(ctx, b.python, "-c", pyarrowScript, s.URL, bench.StoreBucket+"/queen/tenant="+lakeTenant)
	cmd.Env = []string{"AWS_EC2_METADATA_DISABLED=true"}
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return sample, err
	}

	var rows int
	_, err = fmt.Sscan(string(out), &rows, &sample.Seconds)
	if want := l.queues * l.windows * lakeWindowRows; err != nil || rows != want {
		return sample, fmt.Errorf("the script printed %q instead of %d records and a time", out, want)
	}
	return sample, nil
}

// runLake times a command. A replay pushes to a new broker.
func (b *suite) runLake(ctx context.Context, bin bench.Build, c lakeCommand, s *memoryStore) (bench.Sample, error) {
	cmd := exec.CommandContext(ctx, bin.Path, append([]string{"lake", c.name}, c.flags...)...)
	cmd.Env = s.settings().List() // the user's variables may describe another broker
	if c.name == "replay" {
		dir := filepath.Join(b.Work, "replay")
		defer os.RemoveAll(dir)
		p, err := bench.Start(ctx, bin, dir, nil)
		if err != nil {
			return bench.Sample{}, err
		}
		defer p.Kill()
		cmd.Args = append(cmd.Args, "--broker", p.URL)
	}
	return timeCommand(cmd)
}

// timeCommand runs a command, and returns its duration and its peak memory.
func timeCommand(cmd *exec.Cmd) (s bench.Sample, _ error) {
	var output bytes.Buffer
	cmd.Stdout = &output
	cmd.Stderr = &output
	begin := time.Now()
	if err := cmd.Start(); err != nil {
		return s, err
	}

	exited := make(chan error)
	go func() { exited <- cmd.Wait() }()
	for {
		select {
		case <-time.After(10 * time.Millisecond):
			s.MemoryMiB = max(s.MemoryMiB, bench.MemoryMiB(cmd.Process.Pid))
		case err := <-exited:
			s.Seconds = time.Since(begin).Seconds()
			if err != nil {
				return s, fmt.Errorf("%w\n%s", err, output.Bytes()[max(output.Len()-2000, 0):])
			}
			return s, nil
		}
	}
}

// lakeRows compares the commands of one build with PyArrow.
func (b *suite) lakeRows(own bench.Samples) (rows []row) {
	for _, l := range b.smallLakes() {
		pyarrow := b.Samples[measuredBuild].Summary(l.trialName(pyarrowName)).Seconds
		for _, c := range lakeCommands {
			name := l.trialName("lake " + c.name)
			s := own.Summary(name)
			r := row{
				Name:      name,
				Runs:      len(own[name]),
				Value:     s.Seconds,
				Unit:      "s",
				MemoryMiB: s.MemoryMiB,
				BoundMiB:  lakeMemoryMiB,
			}
			rows = append(rows, r.atMost(c.target, pyarrow, pyarrowName))
		}
	}
	return slices.DeleteFunc(rows, func(r row) bool { return r.Runs == 0 })
}

// parseWindows parses the argument of -windows.
func parseWindows(list []string) (windows []int, _ error) {
	for _, text := range list {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("-windows %s: expected positive numbers, such as 200,2000", text)
		}
		windows = append(windows, n)
	}
	return windows, nil
}
