package main

import (
	"bufio"
	"context"
	_ "embed" // for duckdbScript
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// The names of the reference trials.
const (
	zstdName   = "zstd -3 -T2"
	duckdbName = "DuckDB COPY"
)

//go:embed duckdb_copy.py
var duckdbScript string

// finishedLines returns the path of a file with the uncompressed JSONL that the sink writes for the
// dataset. It is the input of both references.
func (b *bench) finishedLines(ctx context.Context) (string, error) {
	path := filepath.Join(b.work, "lines.jsonl")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if _, err := b.dataset(ctx, oneQueue); err != nil {
		return "", err
	}
	b.logf("collecting the finished lines")
	dir, err := os.MkdirTemp(b.work, "objects-")
	if err != nil {
		return "", err
	}
	keeper := &store{keepDir: dir}
	keeper.Server = httptest.NewServer(keeper)
	defer keeper.Close()
	plain := keeper.settings().with(settings{"QUEEN_S3_FORMAT": "jsonl", "QUEEN_S3_COMPRESSION": "none"})
	bin := build{name: measuredBuild, path: b.queen}
	if _, err := b.backfill(ctx, trial{shape: oneQueue, settings: plain}, bin, nil); err != nil {
		return "", err
	}
	defer syscall.Sync()
	return path, concatenate(path, dir)
}

// concatenate moves the content of all files in dir into one file, in the order of their names.
func concatenate(path, dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	dst, err := os.Create(path)
	if err != nil {
		return err
	}
	defer dst.Close()
	for _, entry := range entries {
		data, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return err
		}
		if _, err := dst.Write(data); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return dst.Close()
}

// referenceTrial times a function that processes the whole dataset.
func (b *bench) referenceTrial(name string, work func(context.Context) error) trial {
	return trial{name: name, shape: oneQueue, reference: true, run: func(ctx context.Context, _ build) (sample, error) {
		begin := time.Now()
		err := work(ctx)
		seconds := time.Since(begin).Seconds()
		return sample{Seconds: seconds, MBPerSecond: b.datasets[oneQueue].mb / seconds}, err
	}}
}

// zstdTrials returns the trial of the zstd command, or none if that is not installed.
func (b *bench) zstdTrials(ctx context.Context) ([]trial, error) {
	if exec.CommandContext(ctx, "zstd", "--version").Run() != nil {
		return nil, nil
	}
	lines, err := b.finishedLines(ctx)
	return []trial{b.referenceTrial(zstdName, func(ctx context.Context) error {
		return exec.CommandContext(ctx, "zstd", "-3", "-T2", "--stdout", lines).Run()
	})}, err
}

// duckdbTrials returns the trial of DuckDB, or none if that is not installed. DuckDB keeps the
// records in memory until stop is called, which the caller must do even after an error.
func (b *bench) duckdbTrials(ctx context.Context) (trials []trial, stop func(), err error) {
	stop = func() {}
	if exec.CommandContext(ctx, b.python, "-c", "import duckdb").Run() != nil {
		return nil, stop, nil
	}
	lines, err := b.finishedLines(ctx)
	if err != nil {
		return nil, stop, err
	}
	// DuckDB may replace or remove its output, so it gets a link and not the device itself.
	output := filepath.Join(b.work, "null.parquet")
	if err := os.Symlink(os.DevNull, output); err != nil {
		return nil, stop, err
	}
	b.logf("loading the lines into DuckDB")
	cmd := exec.CommandContext(ctx, b.python, "-c", duckdbScript, lines, output)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, stop, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, stop, err
	}
	if err := cmd.Start(); err != nil {
		return nil, stop, err
	}
	stop = func() {
		stdin.Close()
		_ = cmd.Wait() // a failure has shown as a missing reply
	}
	replies := bufio.NewReader(stdout)
	copyTable := func(context.Context) error {
		_, err := io.WriteString(stdin, "copy\n")
		if err == nil {
			_, err = replies.ReadString('\n')
		}
		if err != nil {
			return fmt.Errorf("DuckDB exited: %w", err)
		}
		return nil
	}
	// The first copy waits for the table, and is not timed.
	return []trial{b.referenceTrial(duckdbName, copyTable)}, stop, copyTable(ctx)
}
