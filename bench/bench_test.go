package main

import (
	"encoding/json"
	"encoding/xml"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestDistantStoreTakesLatencyPlusTransferTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &store{latency: distantLatency, bandwidth: distantBandwidth}
		body := strings.NewReader(strings.Repeat("x", 5e6))
		begin := time.Now()
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/bench/key", body))
		if got := time.Since(begin).Round(time.Millisecond); got != 150*time.Millisecond {
			t.Errorf("5 MB took %v, want 150ms", got)
		}
	})
}

func TestStoreKeepsDataInOrder(t *testing.T) {
	s := &store{keepDir: t.TempDir()}
	for _, put := range [][2]string{
		{"/b/w-2", "c"}, {"/b/w-1?partNumber=10", "b"}, {"/b/w-1?partNumber=9", "a"}, {"/b/_queen/w-1", "manifest"},
	} {
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, put[0], strings.NewReader(put[1])))
	}
	path := filepath.Join(t.TempDir(), "all")
	if err := concatenate(path, s.keepDir); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(path); string(got) != "abc" {
		t.Errorf("kept %q (%v), want abc", got, err)
	}
}

func TestEventsAreJSONOfTheStatedSize(t *testing.T) {
	for i := range 1000 {
		if event := (events{}).appendPayload(nil, i); len(event) != eventBytes || !json.Valid(event) {
			t.Fatalf("event %d has %d bytes: %s", i, len(event), event)
		}
	}
}

func TestBackfillCountsFromFirstWorkToLastCommit(t *testing.T) {
	var seen observed
	for second, line := range []string{
		`{"message":"listening"}`,
		`{"message":"queue restored"}`,
		`{"message":"queue restored"}`,
		`{"message":"window committed","records":3}`,
		`not JSON`,
		`{"message":"window committed","records":4}`,
		`{"message":"stopped"}`,
	} {
		seen.addLogLine([]byte(line), func() instant { return instant{wall: time.Unix(int64(second), 0)} })
	}
	if got := seen.lastCommit.wall.Sub(seen.firstWork.wall); got != 4*time.Second || seen.records != 7 {
		t.Errorf("got %d records in %v, want 7 in 4s", seen.records, got)
	}
}

func TestCPUTimeAllowsAnyProcessName(t *testing.T) {
	if got := cpuTime("7 (a) b) S 1 7 7 0 -1 0 9 0 0 0 150 50 8 8 20"); got != 2*time.Second {
		t.Errorf("got %v, want 2s", got)
	}
}

func TestTableVerdicts(t *testing.T) {
	b := &bench{options: options{MemoryMB: 64}, source: events{}}
	b.report.Samples = map[string]samples{measuredBuild: {
		zstdName:                  {{MBPerSecond: 100}},
		jsonlName:                 {{MBPerSecond: 10}, {MBPerSecond: 95}, {MBPerSecond: 99}},
		jsonlName + distantSuffix: {{MBPerSecond: 50}},
		parquetName:               {{MBPerSecond: 50}},
		concurrencyName(1):        {{MBPerSecond: 50, Cores: 1, MemoryMiB: 129}, {MBPerSecond: 50, Cores: 1}},
		concurrencyName(2):        {{MBPerSecond: 50}},
		concurrencyName(4):        {{MBPerSecond: 50}},
		noSinkName:                {{PushP99Ms: 10}},
		throttledName:             {{PushP99Ms: 16}},
	}}
	want := map[string]string{
		jsonlName:                 "ok",
		jsonlName + distantSuffix: "MISSED",
		parquetName:               "skipped: install DuckDB (make .venv/ready)",
		concurrencyName(1):        "OVER MEMORY",
		concurrencyName(2):        "MISSED",
		concurrencyName(4):        "ok",
		throttledName:             "MISSED",
	}
	b.report.add(b.tableRows(measuredBuild, 2))
	if len(b.report.Rows) != len(want) {
		t.Errorf("got %d rows, want %d", len(b.report.Rows), len(want))
	}
	for _, r := range b.report.Rows {
		if got := r.verdict(); got != want[r.Name] {
			t.Errorf("%s: got %q, want %q", r.Name, got, want[r.Name])
		}
	}
}

func TestTuneNamesTheLimit(t *testing.T) {
	for _, c := range []struct {
		setting int
		distant sample
		want    string
	}{
		{setting: 2, distant: sample{MBPerSecond: 95, Cores: 1.9, Concurrency: 2}, want: limitSetting},
		{setting: 8, distant: sample{MBPerSecond: 95, Cores: 3.6, Concurrency: 4}, want: limitCPU},
		{setting: 4, distant: sample{MBPerSecond: 95, Cores: 1.9, Concurrency: 2}, want: limitMemory},
		{setting: 4, distant: sample{MBPerSecond: 50, Cores: 2, Concurrency: 4, Reserved: 0.9}, want: limitMemory},
		{setting: 4, distant: sample{MBPerSecond: 50, Cores: 2, Concurrency: 4}, want: limitUpload},
		{setting: 4, distant: sample{MBPerSecond: 95, Cores: 2, Concurrency: 4}, want: limitWaiting},
	} {
		s := step{Setting: c.setting, Distant: c.distant, Instant: sample{MBPerSecond: 100}}
		if got := s.limit(4); got != c.want {
			t.Errorf("%+v: limited by %s, want %s", s, got, c.want)
		}
	}
}

func exampleSteps() []step {
	return []step{
		{Setting: 1, Distant: sample{MBPerSecond: 100, PushP99Ms: 11}},
		{Setting: 2, Distant: sample{MBPerSecond: 190, PushP99Ms: 14}},
		{Setting: 4, Distant: sample{MBPerSecond: 300, PushP99Ms: 25}},
		{Setting: 8, Distant: sample{MBPerSecond: 310, PushP99Ms: 30}},
	}
}

func TestTuneRecommendsWhatPushesTolerate(t *testing.T) {
	for noSinkP99Ms, want := range map[float64]int{1: 1, 10: 2, 100: 4} {
		if got := newTuning(exampleSteps(), noSinkP99Ms, 4); got.Recommended != want || got.Fastest != 4 {
			t.Errorf("p99 of %v ms: recommended %d and fastest %d, want %d and 4",
				noSinkP99Ms, got.Recommended, got.Fastest, want)
		}
	}
}

func TestPlotsAreWellFormed(t *testing.T) {
	r := report{Rows: []row{{Name: "a < b & c", Value: 1, Unit: "MB/s"}}, Tuning: newTuning(exampleSteps(), 10, 4)}
	for _, name := range []string{"backfill.svg", "concurrency.svg"} {
		if err := xml.NewDecoder(strings.NewReader(r.plots()[name])).Decode(new(struct{})); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The arguments of -set are written to the results.
func TestSetRejectsSecrets(t *testing.T) {
	for _, name := range []string{"QUEEN_S3_SECRET_KEY", "QUEEN_S3_SESSION_TOKEN", "QUEEN_ENCRYPTION_KEY"} {
		_, err := parseOptions([]string{"-set", name + "=hunter2"})
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want an error without the value", name, err)
		}
	}
}
