package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"queen/bench"
)

// This file measures `queen queue erase`. After a restart, an erasure waits two minutes for the writes of the
// earlier process. So the broker that erases has always written the lake itself.

const (
	eraseGroup = "erase"
	eraseName  = "erasure from every window"

	// smallEraseGroup is not part of the default run, for the same reason as smallFillGroup.
	smallEraseGroup = "erase-windows"
	// fewWindows is the size of the lake with which the largest of -windows is compared.
	fewWindows = 20
)

// manifest is the part of a window's manifest that an erasure's benchmark reads.
type manifest struct {
	MaxTS   int64
	Objects []struct{ Records int }
}

// readManifests returns the manifests of the windows with records, oldest first, and the rows of their objects.
func readManifests(s *memoryStore) (manifests []manifest, rows int, _ error) {
	for _, text := range s.find("/windows/") {
		var m manifest
		if err := json.Unmarshal(text, &m); err != nil {
			return nil, 0, fmt.Errorf("read a manifest: %w", err)
		}
		if m.MaxTS > 0 {
			manifests = append(manifests, m)
		}
		for _, object := range m.Objects {
			rows += object.Records
		}
	}
	return manifests, rows, nil
}

// eraser erases records of the queue that a broker has mirrored to a store.
type eraser struct {
	bin    bench.Build
	broker *bench.Process
	store  *memoryStore
}

// queen runs a command, and returns its standard output.
func (e eraser) queen(ctx context.Context, input []byte, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, e.bin.Path, args...)
	cmd.Env = e.store.settings().List() // the user's variables may describe another broker
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("queen %s %s: %w\n%.2000s", args[0], args[1], err, &stderr)
	}
	return out, nil
}

// selectRecords returns the line of one record of each window.
func (e eraser) selectRecords(ctx context.Context, windows []manifest) (lines []byte, _ error) {
	format := func(micros int64) string { return time.UnixMicro(micros).UTC().Format(time.RFC3339Nano) }
	for _, w := range windows {
		out, err := e.queen(ctx, nil,
			"lake", "cat", "--queue", fillQueue, "--from", format(w.MaxTS), "--to", format(w.MaxTS+1))
		if err != nil {
			return nil, err
		}
		lines = append(lines, out[:bytes.IndexByte(out, '\n')+1]...)
	}
	return lines, nil
}

// measure times the command that erases one record of each chosen window, and checks the counts afterwards.
func (e eraser) measure(ctx context.Context, choose func([]manifest) []manifest) (s bench.Sample, _ error) {
	all, rows, err := readManifests(e.store)
	if err != nil {
		return s, err
	}
	windows := choose(all)
	input, err := e.selectRecords(ctx, windows)
	if err != nil {
		return s, err
	}

	var receipt []byte
	s, err = timeStep(ctx, e.broker, func(ctx context.Context, p *bench.Process) (err error) {
		receipt, err = e.queen(ctx, input,
			"queue", "erase", fillQueue, "-", "--trim-log", "--yes", "--json", "--broker", p.URL)
		return err
	})
	if err != nil {
		return s, err
	}
	return s, e.checkCounts(ctx, receipt, len(windows), rows-len(windows))
}

// checkCounts compares the receipt, the manifests and the table with an erasure of one record in each of a number
// of windows.
func (e eraser) checkCounts(ctx context.Context, receipt []byte, windows, wantRows int) error {
	var r struct {
		Erasure struct {
			Found struct{ Records, Windows int }
		}
	}
	err := json.Unmarshal(receipt, &r)
	if found := r.Erasure.Found; err != nil || found.Records != windows || found.Windows != windows {
		return fmt.Errorf("WRONG OUTPUT: the receipt for one record in each of %d windows is %s", windows, receipt)
	}

	_, rows, err := readManifests(e.store)
	if err != nil {
		return err
	}
	if rows != wantRows {
		return fmt.Errorf("WRONG OUTPUT: the objects have %d records after the erasure, not %d", rows, wantRows)
	}
	return waitForTable(ctx, e.broker, wantRows)
}

// eraseTrials returns the trial that mirrors the fill's backlog to the store s, which must be empty, and erases
// from every window. Like the fill, it leaves out the baseline, which may lack the command.
func (b *suite) eraseTrials(ctx context.Context, s *memoryStore) ([]bench.Trial, error) {
	d, err := b.Dataset(ctx, bench.OneQueue)
	if err != nil {
		return nil, err
	}

	empty := s.snapshot()
	run := func(ctx context.Context, bin bench.Build) (erasure bench.Sample, _ error) {
		defer empty()
		whole, err := b.measureOnCopy(ctx, bin, d.Dirs[measuredBuild], s,
			func(ctx context.Context, p *bench.Process) (err error) {
				if err := mirror(mirrored, d.Records)(ctx, p); err != nil {
					return err
				}
				erasure, err = eraser{bin: bin, broker: p, store: s}.measure(ctx, slices.Clone)
				return err
			})
		erasure.MemoryMiB = whole.MemoryMiB // the peak may be that of the backfill
		return erasure, err
	}
	return []bench.Trial{{Name: eraseName, Shape: oneRecord, Reference: true, Run: run}}, nil
}

func smallEraseName(windows int) string {
	return fmt.Sprintf("erasure from 1 of %d windows%s", windows, distantSuffix)
}

// measureSmallErasures erases from one window of a short lake and of a long one. Each lake's broker serves all
// runs, so these trials have rounds of their own, and no idle broker disturbs the other trials.
func (b *suite) measureSmallErasures(ctx context.Context) error {
	var trials []bench.Trial
	for i, windows := range []int{slices.Max(b.windows), fewWindows} {
		b.Logf("writing a table of %d small windows", windows)
		s := newMemoryStore(everyKey)
		defer s.Close()
		dir := filepath.Join(b.Work, fmt.Sprint("erase-small-", i))
		defer os.RemoveAll(dir)
		p, err := bench.Start(ctx, b.builds[0], dir, trickleSettings(s))
		if err != nil {
			return err
		}
		defer p.Kill()
		if err := trickle(windows)(ctx, p); err != nil {
			return err
		}
		s.delay.Store(int64(bench.DistantLatency))

		next := windows / 2 // each run takes another window, from the middle on
		oneWindow := func(all []manifest) []manifest {
			next++
			return []manifest{all[next%len(all)]}
		}
		run := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
			return eraser{bin: bin, broker: p, store: s}.measure(ctx, oneWindow)
		}
		trials = append(trials, bench.Trial{Name: smallEraseName(windows), Shape: oneRecord, Reference: true, Run: run})
	}

	// The runs take seconds, so -time does not limit them.
	return b.RunRounds(ctx, trials, b.builds, b.runs, time.Now().Add(time.Hour))
}

// eraseRows compares the erasures that have run with the fill, and with each other.
func (b *suite) eraseRows(samples bench.Samples) (rows []row) {
	if runs := len(samples[eraseName]); runs > 0 {
		fill := samples.Summary(fillName)
		cpu := row{Name: eraseName + ", CPU", Runs: runs, Value: samples.Summary(eraseName).CPUSeconds, Unit: "s"}
		rows = append(rows,
			cpu.compare(fill.CPUSeconds, fillName), b.stepRow(samples, eraseName).compare(fill.Seconds, fillName))
	}

	if few := smallEraseName(fewWindows); len(samples[few]) > 0 {
		name := smallEraseName(slices.Max(b.windows))
		r := row{Name: name, Runs: len(samples[name]), Value: samples.Summary(name).Seconds, Unit: "s"}
		rows = append(rows, r.atMost(1.5, samples.Summary(few).Seconds, fmt.Sprintf("1 of %d windows", fewWindows)))
	}
	return rows
}
