package main

import (
	"encoding/xml"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/cli/bench"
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

func TestCPUTimeAllowsAnyProcessName(t *testing.T) {
	if got := cpuTime("7 (a) b) S 1 7 7 0 -1 0 9 0 0 0 150 50 8 8 20"); got != 2*time.Second {
		t.Errorf("got %v, want 2s", got)
	}
}

func TestTableVerdicts(t *testing.T) {
	b := &suite{options: options{MemoryMB: 64}, Runner: &bench.Runner{Source: bench.Events{}}}
	b.Samples = map[string]bench.Samples{measuredBuild: {
		zstdName:                  {{MBPerSecond: 100}},
		jsonlName:                 {{MBPerSecond: 10}, {MBPerSecond: 95}, {MBPerSecond: 99}},
		jsonlName + distantSuffix: {{MBPerSecond: 50}},
		parquetName:               {{MBPerSecond: 50}},
		concurrencyName(1):        {{MBPerSecond: 50, Cores: 1, MemoryMiB: 129}, {MBPerSecond: 50, Cores: 1}},
		concurrencyName(2):        {{MBPerSecond: 50}},
		concurrencyName(4):        {{MBPerSecond: 50}},
		noSinkName:                {{PushP99Ms: 10}},
		throttledName:             {{PushP99Ms: 16}},
		fullSpeedName:             {{MBPerSecond: 40}},
	}}
	want := map[string]string{
		jsonlName:                 "ok",
		jsonlName + distantSuffix: "MISSED",
		parquetName:               "skipped: install DuckDB (make .venv/ready)",
		concurrencyName(1):        "OVER MEMORY",
		concurrencyName(2):        "MISSED",
		concurrencyName(4):        "ok",
		throttledName:             "MISSED",
		fullSpeedName:             "",
		producersName:             "",
	}
	b.report.add(b.tableRows(measuredBuild, 2))
	if len(b.report.Rows) != len(want) {
		t.Errorf("got %d rows, want %d", len(b.report.Rows), len(want))
	}
	for _, r := range b.report.Rows {
		if got := r.verdict(); got != want[r.Name] {
			t.Errorf("%s: got %q, want %q", r.Name, got, want[r.Name])
		}
		overMemory := want[r.Name] == "OVER MEMORY"
		for speed, fails := range map[bool]bool{true: overMemory || want[r.Name] == "MISSED", false: overMemory} {
			if err := (&report{Rows: []row{r}}).check(speed); (err != nil) != fails {
				t.Errorf("%s: with -check-speed=%v, the run ends with %v", r.Name, speed, err)
			}
		}
	}
}

func TestGoalVerdicts(t *testing.T) {
	for _, c := range []struct {
		goal   goal
		values []float64 // of the measured build, and of the baseline
		want   string
	}{
		{goal: goal{atLeast: 400}, values: []float64{399, 230}, want: "MISSED"},
		{goal: goal{atMost: 3}, values: []float64{2, 0}, want: "ok"},
		{goal: goal{ofBaseline: 0.5}, values: []float64{5, 10}, want: "ok"},
		{goal: goal{ofBaseline: 0.5}, values: []float64{6, 10}, want: "MISSED"},
		{goal: goal{ofBaseline: 0.5}, values: []float64{6}, want: "skipped: pass -baseline"},
		{goal: goal{}, values: []float64{6, 10}, want: ""},
	} {
		var samples []map[string][]float64
		for _, v := range c.values {
			samples = append(samples, map[string][]float64{c.goal.name: {v}})
		}
		if got := c.goal.rows(samples)[0].verdict(); got != c.want {
			t.Errorf("%+v with %v: got %q, want %q", c.goal, c.values, got, c.want)
		}
	}
}

func TestPlotsAreWellFormed(t *testing.T) {
	tuning := &bench.Tuning{Steps: []bench.Step{{Setting: 1, Limit: "a < b"}}}
	r := report{Rows: []row{{Name: "a < b & c", Value: 1, Unit: "MB/s"}}, Tuning: &bench.Advice{Busy: tuning}}
	for _, name := range []string{"backfill.svg", "concurrency.svg"} {
		if err := xml.NewDecoder(strings.NewReader(r.plots()[name])).Decode(new(struct{})); err != nil {
			t.Errorf("%s: %v", name, err)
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
