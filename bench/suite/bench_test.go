package main

import (
	"encoding/xml"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"queen/bench"
)

func TestStoreKeepsDataInOrder(t *testing.T) {
	s := &keepingStore{dir: t.TempDir()}
	for _, put := range [][2]string{
		{"/b/w-2", "c"}, {"/b/w-1?partNumber=10", "b"}, {"/b/w-1?partNumber=9", "a"}, {"/b/_queen/w-1", "manifest"},
	} {
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, put[0], strings.NewReader(put[1])))
	}
	path := filepath.Join(t.TempDir(), "all")
	if err := concatenate(path, s.dir); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(path); string(got) != "abc" {
		t.Errorf("kept %q (%v), want abc", got, err)
	}
}

// TestOnlyWrongOutputAndMemoryFailTheReport runs the report on a real binary, with one fault each.
func TestOnlyWrongOutputAndMemoryFailTheReport(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the benchmarks need Linux")
	}

	queen := filepath.Join(t.TempDir(), "queen")
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", queen,
		"../../cmd/queen")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	start := func(t *testing.T, queen string) *suite {
		t.Parallel()
		o, err := parseOptions([]string{"-only", "parquet", "-mb", "1", "-runs", "1", "-python", "/missing",
			"-queen", queen, "-dir", t.TempDir(), "-out", t.TempDir()})
		if err != nil {
			t.Fatal(err)
		}
		b, err := newSuite(o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(b.close)
		return b
	}

	// This binary damages the data objects before it audits them.
	damaging := filepath.Join(t.TempDir(), "queen")
	script := `#!/bin/sh
[ "$1" = lake ] && find "$3" -name '*.parquet' -exec truncate -s -1 {} +
exec '` + queen + `' "$@"`
	if err := os.WriteFile(damaging, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}

	t.Run("wrong output", func(t *testing.T) {
		err := start(t, damaging).run(t.Context(), new(strings.Builder))
		if err == nil || !strings.Contains(err.Error(), "WRONG OUTPUT") || !strings.Contains(err.Error(), ".parquet") {
			t.Errorf("got %v, want an error that names the object", err)
		}
	})

	t.Run("exceeded memory", func(t *testing.T) {
		b := start(t, queen)
		b.builds[0].MemoryMiB = func(pid int) float64 {
			environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // empty if the process has exited
			if strings.Contains(string(environ), "QUEEN_S3_EMBEDDED=true") {
				return bench.MemoryMiB(pid) + 1000
			}
			return bench.MemoryMiB(pid)
		}

		err := b.run(t.Context(), new(strings.Builder))
		if err == nil || !strings.Contains(err.Error(), parquetName+": OVER MEMORY") {
			t.Errorf("got %v, want OVER MEMORY", err)
		}
	})

	t.Run("slow, and without DuckDB", func(t *testing.T) {
		b := start(t, queen)
		// These runs decide the medians, which miss the target for the distant store.
		b.Samples[measuredBuild][parquetName] = slices.Repeat([]bench.Sample{{MBPerSecond: 2}}, minRuns)
		b.Samples[measuredBuild][parquetName+distantSuffix] = slices.Repeat([]bench.Sample{{MBPerSecond: 1}}, minRuns)

		var out strings.Builder
		if err := b.run(t.Context(), &out); err != nil {
			t.Fatal(err)
		}

		chart := filepath.Join(b.out, "backfill.svg")
		text := out.String()
		if !strings.Contains(text, "Parquet+zstd  2 MB/s  (1 MB/s to") || !strings.HasSuffix(text, chart+"\n") {
			t.Errorf("the report does not end with the throughput and the chart:\n%s", text)
		}
		if strings.Contains(text, "MISSED") {
			t.Errorf("the report judges speed:\n%s", text)
		}
		if _, err := os.Stat(chart); err != nil {
			t.Error(err)
		}
	})
}

func TestTableVerdicts(t *testing.T) {
	thrice := func(s bench.Sample) []bench.Sample { return slices.Repeat([]bench.Sample{s}, 3) }
	b := &suite{options: options{MemoryMB: 64}, Runner: &bench.Runner{Source: bench.Events{}}}
	b.Samples = map[string]bench.Samples{measuredBuild: {
		zstdName:                  thrice(bench.Sample{MBPerSecond: 100}),
		jsonlName:                 {{MBPerSecond: 10}, {MBPerSecond: 95}, {MBPerSecond: 99}},
		jsonlName + distantSuffix: thrice(bench.Sample{MBPerSecond: 50}),
		decimalName:               thrice(bench.Sample{MBPerSecond: 80}),
		duckdbName:                {{MBPerSecond: 100}, {MBPerSecond: 100}},
		parquetName:               {{MBPerSecond: 1}, {MBPerSecond: 1}},
		queuesName:                thrice(bench.Sample{Windows: 1, Seconds: 1}),
		concurrencyName(1):        {{MBPerSecond: 50, Cores: 1, MemoryMiB: 129}, {MBPerSecond: 50, Cores: 1}},
		concurrencyName(2):        thrice(bench.Sample{MBPerSecond: 50}),
		concurrencyName(4):        thrice(bench.Sample{MBPerSecond: 50}),
		noSinkName:                thrice(bench.Sample{PushP99Ms: 10}),
		throttledName:             thrice(bench.Sample{PushP99Ms: 16}),
		fullSpeedName:             thrice(bench.Sample{MBPerSecond: 40}),
	}}

	want := map[string]struct{ byDefault, withCheckSpeed string }{
		jsonlName:                 {byDefault: "ok", withCheckSpeed: "ok"},
		jsonlName + distantSuffix: {byDefault: "ok", withCheckSpeed: "MISSED"},
		decimalName:               {byDefault: "ok", withCheckSpeed: "ok"},
		parquetName:               {byDefault: "ok", withCheckSpeed: "ok"}, // two runs are too few for a miss
		queuesName:                {byDefault: "ok", withCheckSpeed: "ok"},
		concurrencyName(1):        {byDefault: "OVER MEMORY", withCheckSpeed: "OVER MEMORY"},
		concurrencyName(2):        {byDefault: "ok", withCheckSpeed: "MISSED"},
		concurrencyName(4):        {byDefault: "ok", withCheckSpeed: "ok"},
		throttledName:             {withCheckSpeed: "MISSED"},
		fullSpeedName:             {},
		producersName:             {},
	}

	rows := b.tableRows(measuredBuild, 2)
	if len(rows) != len(want) {
		t.Errorf("got %d rows, want %d", len(rows), len(want))
	}
	for _, r := range rows {
		verdicts := map[bool]string{false: want[r.Name].byDefault, true: want[r.Name].withCheckSpeed}
		for checkSpeed, verdict := range verdicts {
			one := report{Rows: []row{r}}
			one.dropTargets(checkSpeed)
			if got := one.Rows[0].verdict(); got != verdict {
				t.Errorf("%s, -check-speed=%v: got %q, want %q", r.Name, checkSpeed, got, verdict)
			}
			if err := one.check(); (err != nil) != (verdict == "MISSED" || verdict == "OVER MEMORY") {
				t.Errorf("%s, -check-speed=%v: the run ends with %v", r.Name, checkSpeed, err)
			}
		}
	}
}

func TestCheckSpeedNeedsRepeatedRuns(t *testing.T) {
	if _, err := parseOptions([]string{"-check-speed", "-runs", "2"}); err == nil {
		t.Error("two runs were accepted")
	}
}

func TestPlotIsWellFormedAndItsAxisCoversTheBars(t *testing.T) {
	for value, lastTick := range map[float64]string{0: "1", 0.23: "0.25", 58: "60", 100: "100", 212: "250"} {
		r := report{Rows: []row{{Name: "a < b & c", Value: value, Unit: "MB/s"}}}
		var svg struct {
			Texts []string `xml:"text"`
		}
		if err := xml.Unmarshal([]byte(r.plot()), &svg); err != nil || !slices.Contains(svg.Texts, lastTick) {
			t.Errorf("%v: got the texts %q (%v), want the tick %s", value, svg.Texts, err, lastTick)
		}
	}
}

// The arguments of -set are saved with the results, so they must not contain secrets.
func TestSetRejectsSecrets(t *testing.T) {
	for _, name := range []string{"QUEEN_S3_SECRET_KEY", "QUEEN_S3_SESSION_TOKEN", "QUEEN_ENCRYPTION_KEY"} {
		_, err := parseOptions([]string{"-set", name + "=hunter2"})
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want an error without the value", name, err)
		}
	}
}

func TestValueOfZeroIsNeverOK(t *testing.T) {
	if got := (row{}).atLeast(1, 100, "before").verdict(); got != "MISSED" {
		t.Errorf("against a minimum: got %q, want MISSED", got)
	}
	if got := (row{}).atMost(1, 100, "before").verdict(); got != "" {
		t.Errorf("against a maximum: got %q, want no verdict", got)
	}
}
