package bench

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestDistantStoreTakesLatencyPlusTransferTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newDistantStore()
		body := strings.NewReader(strings.Repeat("x", 5e6))
		begin := time.Now()
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/bench/key", body))
		if got := time.Since(begin).Round(time.Millisecond); got != 150*time.Millisecond {
			t.Errorf("5 MB took %v, want 150ms", got)
		}
	})
}

func TestEventsAreJSONOfTheStatedSize(t *testing.T) {
	for i := range 1000 {
		if event := (Events{}).AppendPayload(nil, i); len(event) != EventBytes || !json.Valid(event) {
			t.Fatalf("event %d has %d bytes: %s", i, len(event), event)
		}
	}
}

func TestBackfillCountsFromFirstWorkToLastCommit(t *testing.T) {
	var seen Observed
	for second, line := range []string{
		`{"message":"listening"}`,
		`{"message":"queue restored"}`,
		`{"message":"queue restored"}`,
		`{"message":"window committed","records":3}`,
		`not JSON`,
		`{"message":"window committed","records":4}`,
		`{"message":"stopped"}`,
	} {
		seen.addLogLine([]byte(line), func() time.Time { return time.Unix(int64(second), 0) })
	}
	got := seen.workTime()
	if got != 4*time.Second || seen.records != 7 {
		t.Errorf("got %d records in %v, want 7 in 4s", seen.records, got)
	}
}

// Typed columns may cost a window some of the workers that the sink has announced. The last window
// is often small, and then has one worker.
func TestWorkersAreThoseOfTheCommittedWindows(t *testing.T) {
	var seen Observed
	for _, line := range []string{
		`{"message":"starting the S3 sink in-process","fetch_concurrency":16,"effective_fetch_concurrency":7}`,
		`{"message":"window committed","fetch_concurrency":6}`,
		`{"message":"window committed","fetch_concurrency":1}`,
	} {
		seen.addLogLine([]byte(line), time.Now)
	}
	if seen.workers != 6 {
		t.Errorf("got %d workers, want 6", seen.workers)
	}
}

// around returns the spread of three runs: the median, and one run on either side that differs from
// the median by share.
func around(median, share float64) Spread {
	return newSpread([]float64{median * (1 - share), median, median * (1 + share)})
}

// exampleTuning returns an evaluated sweep whose runs vary by this share.
func exampleTuning(noSinkP99Ms, share float64, runs int) *Tuning {
	t := &Tuning{Cores: 8, Current: 4, BacklogMB: 100, PushRate: 1, Runs: runs, NoSinkP99Ms: around(noSinkP99Ms, share)}
	t.Steps = []Step{
		{Setting: 1, MBPerSecond: around(100, share), PushP99Ms: around(11, share)},
		{Setting: 2, MBPerSecond: around(190, share), PushP99Ms: around(14, share)},
		{Setting: 4, MBPerSecond: around(300, share), PushP99Ms: around(25, share)},
		{Setting: 8, MBPerSecond: around(310, share), PushP99Ms: around(30, share)},
	}
	for i, s := range t.Steps {
		t.Steps[i].Effective = s.Setting
	}
	t.Evaluate()
	return t
}

func TestTuningRecommendsWhatPushesTolerate(t *testing.T) {
	for noSinkP99Ms, want := range map[float64]int{1: 1, 10: 2, 100: 4} {
		got := exampleTuning(noSinkP99Ms, 0.01, 3)
		if got.Recommended != want {
			t.Errorf("want %d recommended: %s", want, got.Verdict())
		}
	}
}

func TestTuningDoesNotMistakeNoiseForADifference(t *testing.T) {
	got := exampleTuning(10, 0.6, 3).Verdict()
	if got != "Keep QUEEN_S3_FETCH_CONCURRENCY=4: no other value was clearly better." {
		t.Error(got)
	}
}

func TestPushesLeaveAWindowItsShareOfTheOtherCores(t *testing.T) {
	busy := Tuning{Cores: 8, Current: 8, Threads: 2, Runs: 1, PushRate: 1, Steps: []Step{{Setting: 8, Effective: 8}}}
	if !strings.Contains(busy.table(), "8 (current, used 3)") {
		t.Errorf("want 3 workers:\n%s", busy.table())
	}
}

func TestTuningWarnsOfARateThatWasNotReached(t *testing.T) {
	for acked, want := range map[float64]bool{899: true, 900: false} {
		got := Tuning{Runs: 1, PushRate: 1000, AckedRate: acked}
		warning := (&Advice{Busy: &got}).RateWarning()
		if (warning != "") != want || !strings.Contains(got.table(), Number(acked)+" acknowledged") {
			t.Errorf("%v of 1000 records/s: the warning is %q, and the text:\n%s", acked, warning, got.table())
		}
	}
}

func TestNumberHasNoExponent(t *testing.T) {
	for v, want := range map[float64]string{4e-6: "0.000004", 1.234: "1.23", 2e6: "2000000"} {
		if Number(v) != want {
			t.Errorf("got %s, want %s", Number(v), want)
		}
	}
}

func TestOnlyEvidenceChangesTheConcurrency(t *testing.T) {
	for want, change := range map[string]func(*Tuning){
		"Set QUEEN_S3_FETCH_CONCURRENCY=4: it is 3.0 times as fast as 1": func(*Tuning) {},
		"Keep QUEEN_S3_FETCH_CONCURRENCY=1: other work":                  func(t *Tuning) { t.Overloaded = true },
		"Keep QUEEN_S3_FETCH_CONCURRENCY=1: a backlog of 1 MB":           func(t *Tuning) { t.BacklogMB = 1 },
		"Keep QUEEN_S3_FETCH_CONCURRENCY=1: it takes 3 runs":             func(t *Tuning) { t.Runs = 2 },
		"Keep QUEEN_S3_FETCH_CONCURRENCY=8: no other":                    func(t *Tuning) { t.Current = 8 },
		// Under pushes on two cores, every value runs one worker. So the differences are chance.
		"Keep QUEEN_S3_FETCH_CONCURRENCY=1: no other": func(t *Tuning) { t.Cores = 2 },
	} {
		tuning := exampleTuning(100, 0.01, minRuns)
		tuning.Current = 1
		change(tuning)

		tuning.Evaluate()
		lines := strings.Split(strings.TrimSpace((&Advice{Busy: tuning}).Text()), "\n")
		if !strings.HasPrefix(lines[len(lines)-1], want) || len(lines) > 15 {
			t.Errorf("want %q at the end of a short text:\n%s", want, strings.Join(lines, "\n"))
		}
	}
}

func TestConcurrenciesDifferInTheirWorkers(t *testing.T) {
	for c, want := range map[[2]int][]int{
		{4, 1}: {4}, {4, 2}: {1, 4}, {1, 2}: {1, 2}, {4, 6}: {1, 2, 4, 6}, {3, 8}: {1, 2, 3, 4, 8},
	} {
		if got := concurrencies(c[0], c[1]); !slices.Equal(got, want) {
			t.Errorf("%d on %d cores: got %v, want %v", c[0], c[1], got, want)
		}
	}
}
