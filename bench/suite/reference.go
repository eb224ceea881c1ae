package main

import (
	"bufio"
	"context"
	_ "embed" // for duckdbScript
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"queen/bench"
)

// The names of the reference trials, which time other programs for comparison.
const (
	zstdName   = "zstd -T2, same level"
	duckdbName = "DuckDB COPY, same level"
)

//go:embed duckdb_copy.py
var duckdbScript string

// finishedLines returns the path of a file with the uncompressed JSONL that the sink writes for the
// dataset. Both zstd and DuckDB take this file as their input.
func (b *suite) finishedLines(ctx context.Context) (string, error) {
	path := filepath.Join(b.Work, "lines.jsonl")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if _, err := b.Dataset(ctx, bench.OneQueue); err != nil {
		return "", err
	}

	b.Logf("collecting the finished lines")
	dir, err := os.MkdirTemp(b.Work, "objects-")
	if err != nil {
		return "", err
	}

	keeper := &keepingStore{dir: dir}
	keeper.Server = httptest.NewServer(keeper)
	defer keeper.Close()

	plain := keeper.settings().With(bench.Settings{"QUEEN_S3_FORMAT": "jsonl", "QUEEN_S3_COMPRESSION": "none"})
	bin := b.builds[0]
	bin.Settings = nil
	if _, err := b.Backfill(ctx, bench.Trial{Shape: bench.OneQueue, Settings: plain}, bin); err != nil {
		return "", err
	}

	defer syscall.Sync()
	return path, concatenate(path, dir)
}

// keepingStore writes each data object or part to a file in dir. The names sort in record order.
type keepingStore struct {
	store
	dir string
}

func (s *keepingStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPut && !strings.Contains(r.URL.Path, "/_queen/") {
		name := fmt.Sprintf("%s.%05s", filepath.Base(r.URL.Path), r.URL.Query().Get("partNumber"))
		data, err := io.ReadAll(r.Body)
		if err == nil {
			err = os.WriteFile(filepath.Join(s.dir, name), data, 0o644)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
	}
	s.store.ServeHTTP(w, r)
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
func (b *suite) referenceTrial(name string, work func(context.Context) error) bench.Trial {
	run := func(ctx context.Context, _ bench.Build) (bench.Sample, error) {
		d, err := b.Dataset(ctx, bench.OneQueue)
		if err != nil {
			return bench.Sample{}, err
		}
		begin := time.Now()
		err = work(ctx)
		seconds := time.Since(begin).Seconds()
		return bench.Sample{Seconds: seconds, MBPerSecond: d.MB / seconds}, err
	}
	return bench.Trial{Name: name, Shape: bench.OneQueue, Reference: true, Run: run}
}

// checkReferences fails if a program that the selected targets are compared with is missing.
func (b *suite) checkReferences(ctx context.Context) error {
	if b.selected("jsonl") && exec.CommandContext(ctx, "zstd", "--version").Run() != nil {
		return errors.New("-check-speed compares JSONL with the zstd command: install zstd")
	}
	if b.selected("parquet") && !b.hasDuckDB(ctx) {
		return fmt.Errorf("-check-speed compares Parquet with DuckDB, which %s cannot import: "+
			"run `make .venv/ready`, or pass -python", b.python)
	}
	if len(b.smallLakes()) > 0 && !b.hasPyArrow(ctx) {
		return fmt.Errorf("-check-speed compares the lake commands with PyArrow, which %s cannot import: "+
			"run `make .venv/ready`, or pass -python", b.python)
	}
	return nil
}

func (b *suite) hasDuckDB(ctx context.Context) bool {
	return exec.CommandContext(ctx, b.python, "-c", "import duckdb").Run() == nil
}

// zstdLevel returns the level with which the measured build compresses.
func (b *suite) zstdLevel() string {
	asked, _ := strconv.Atoi(b.Settings["QUEEN_S3_COMPRESSION_LEVEL"]) // 0 if it is not set
	switch {                                                           // Queen rounds down to one of three levels
	case asked >= 6:
		return "6"
	case asked >= 3:
		return "3"
	}
	return "1"
}

// zstdTrial returns the trial of the zstd command.
func (b *suite) zstdTrial(ctx context.Context) (bench.Trial, error) {
	lines, err := b.finishedLines(ctx)
	return b.referenceTrial(zstdName, func(ctx context.Context) error {
		return exec.CommandContext(ctx, "zstd", "-"+b.zstdLevel(), "-T2", "--stdout", lines).Run()
	}), err
}

// duckdbTrial returns the trial of DuckDB, which keeps the records in memory until stop is called.
// The caller must call stop even after an error.
func (b *suite) duckdbTrial(ctx context.Context) (trial bench.Trial, stop func(), err error) {
	stop = func() {}
	lines, err := b.finishedLines(ctx)
	if err != nil {
		return trial, stop, err
	}

	// DuckDB may replace or remove its output file, so give it a link to /dev/null instead of
	// /dev/null itself.
	output := filepath.Join(b.Work, "null.parquet")
	if err := os.Symlink(os.DevNull, output); err != nil {
		return trial, stop, err
	}

	b.Logf("loading the lines into DuckDB")
	cmd := exec.CommandContext(ctx, b.python, "-c", duckdbScript, lines, output, b.zstdLevel())
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return trial, stop, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return trial, stop, err
	}

	if err := cmd.Start(); err != nil {
		return trial, stop, err
	}
	stop = func() {
		stdin.Close()
		_ = cmd.Wait() // copyTable has already reported any failure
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

	// Run the first copy here, untimed, because it also waits for DuckDB to load the table.
	return b.referenceTrial(duckdbName, copyTable), stop, copyTable(ctx)
}
