package measure

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"queen/bench/numbers"
	"queen/bench/report"
	"queen/bench/roofline"
)

// otherTarget is the minimum share of another library's records per second of CPU time (contract
// 4).
const otherTarget = 0.90

const (
	encoderMB        = 100 // payload that is encoded; both work group by group, so more of it says nothing new
	encoderRounds    = 3   // of each process
	encoderProcesses = 3   // processes of each writer in a run, in turn
)

// pair is our encoder and the other one, the best of each in some turns.
type pair struct{ ours, other roofline.EncoderCost }

// best keeps what took less CPU time.
func best(a, b roofline.EncoderCost) roofline.EncoderCost {
	if a.Records > 0 && a.Cost.CPU <= b.Cost.CPU {
		return a
	}
	return b
}

// encoders compares the Parquet encoder with that of parquet-go, which is in another module, since
// the broker must not depend on it.
func (b *Bench) encoders(ctx context.Context) (err error) {
	other, err := filepath.Abs(filepath.Join(b.Work, "parquetgo")) // it is built from another directory
	if err != nil {
		return err
	}
	build := exec.CommandContext(ctx, "go", "build", "-trimpath", "-o", other, "./parquetgo")
	build.Dir = "test"
	if out, err := build.CombinedOutput(); err != nil {
		return b.noEncoderLine(fmt.Sprintf("%v: %.300s", err, out))
	}
	dir, list, err := b.windows(ctx)
	if err != nil {
		return err
	}
	file := b.newDir("records")
	defer func() { err = errors.Join(err, os.RemoveAll(dir), os.RemoveAll(file)) }()
	var all []pair
	for range b.Sizes.Runs {
		var p pair
		for range encoderProcesses {
			var now pair
			rounds := strconv.Itoa(encoderRounds)
			if err := b.helper(ctx, &now.ours, "alone", "-format", b.format, "-dir", dir, "-manifests", list,
				"-records", file, "-rounds", rounds); err != nil {
				return err
			}
			if err := result(ctx, &now.other, other, "-records", file, "-rounds", rounds); err != nil {
				return err
			}
			if now.ours.Records != now.other.Records {
				return fmt.Errorf("we wrote %d records, the other writer %d", now.ours.Records, now.other.Records)
			}
			p = pair{ours: best(p.ours, now.ours), other: best(p.other, now.other)}
		}
		all = append(all, p)
	}
	return b.encodersLine(all)
}

// windows makes a log and mirrors it, to find out where its windows end.
func (b *Bench) windows(ctx context.Context) (dir, list string, err error) {
	s, err := b.store(ctx)
	if err != nil {
		return "", "", err
	}
	defer s.Kill()
	dir, records, err := b.fillLog(ctx, encoderMB, 100, 10)
	if err != nil {
		return "", "", err
	}
	if _, _, err := b.backfillOnce(ctx, s, dir, with(sinkSettings(s, "alone"), "QUEEN_S3_FORMAT", b.format),
		records); err != nil {
		return "", "", errors.Join(err, os.RemoveAll(dir))
	}
	manifests, err := s.manifests(ctx)
	if err == nil {
		list, err = b.writeManifests(manifests)
	}
	return dir, list, err
}

// perCPU is records per second of CPU time.
func perCPU(a roofline.EncoderCost) float64 {
	return numbers.Ratio(float64(a.Records), a.Cost.CPU.Seconds())
}

// encodersLine reports the ratio by CPU time, which is that of one core: how many cores an
// encoder keeps busy is another matter.
func (b *Bench) encodersLine(all []pair) error {
	ours := column(all, func(p pair) float64 { return perCPU(p.ours) })
	others := column(all, func(p pair) float64 { return perCPU(p.other) })
	ratios := column(all, func(p pair) float64 { return numbers.Ratio(perCPU(p.ours), perCPU(p.other)) })
	ratio := numbers.Median(ratios)
	last := all[len(all)-1]
	perRecord := func(a roofline.EncoderCost) float64 { return numbers.Ratio(float64(a.Bytes), float64(a.Records)) }
	return b.add(report.Line{
		Row: "encoder.parquet", What: "encoder alone, Parquet, against parquet-go",
		Target: fmt.Sprintf(">= %.2f a core", otherTarget),
		Measured: fmt.Sprintf("%s against %s records/CPU-s",
			numbers.Count(numbers.Median(ours)), numbers.Count(numbers.Median(others))),
		Ratio: fmt.Sprintf("%.2f", ratio), Result: report.AtLeast(ratio, otherTarget, true),
		Notes: []string{
			fmt.Sprintf("records/CPU-s: %s; parquet-go: %s; ratios: %s",
				numbers.List(ours, 0), numbers.List(others, 0), numbers.List(ratios, 2)),
			fmt.Sprintf("wall s: %s; parquet-go: %s",
				numbers.List(column(all, func(p pair) float64 { return p.ours.Cost.Wall.Seconds() }), 2),
				numbers.List(column(all, func(p pair) float64 { return p.other.Cost.Wall.Seconds() }), 2)),
			fmt.Sprintf("%d records of %d bytes in memory; a run is the best of %d rounds of each, in %d turns; "+
				"stored in %.1f bytes per record, by parquet-go in %.1f",
				last.ours.Records, backfillPayload, encoderRounds*encoderProcesses, encoderProcesses,
				perRecord(last.ours),
				perRecord(last.other))},
	}, "-only parquet-encoder")
}

// noEncoderLine says that there is nothing to compare with, and why.
func (b *Bench) noEncoderLine(reason string) error {
	return b.add(report.Line{Row: "encoder.parquet", What: "encoder alone, Parquet: the other writer cannot be built",
		Target:   fmt.Sprintf(">= %.2f a core", otherTarget),
		Measured: "-", Ratio: "-", Result: report.NoResult, Notes: []string{"go build in test/parquetgo: " + reason}},
		"-only parquet-encoder")
}
