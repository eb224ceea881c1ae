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
		if event := (Events{}).AppendPayload(nil, i); len(event) != eventBytes || !json.Valid(event) {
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
	t.evaluate()
	return t
}

func TestTuningRecommendsWhatPushesTolerate(t *testing.T) {
	for noSinkP99Ms, want := range map[float64]int{1: 1, 10: 2, 100: 4} {
		got := exampleTuning(noSinkP99Ms, 0.01, 3)
		if got.Recommended != want {
			t.Errorf("want %d recommended: %s", want, got.Verdict)
		}
	}
}

func TestTuningDoesNotMistakeNoiseForADifference(t *testing.T) {
	got := exampleTuning(10, 0.6, 3)
	if got.Limit != "unknown" || got.Recommended != got.Current {
		t.Error(got.Verdict)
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

func TestVerdictFollowsTheEvidence(t *testing.T) {
	// result gives a step runs that vary by 5 %, at 100 MB/s for each busy core.
	result := func(s *Step, workers int, cores float64) {
		s.Effective = workers
		s.Cores = cores
		s.MBPerSecond = around(100*cores, 0.05)
	}
	slowBucket := func(t *Tuning) {
		for _, s := range t.allSteps() {
			result(s, s.Effective, 0.5)
		}
		result(&t.InstantStore, 4, 3.8)
	}
	oneWorker := func(t *Tuning) {
		for _, s := range []*Step{&t.Steps[1], &t.Steps[2], &t.InstantStore} {
			result(s, 1, 0.9)
		}
	}
	lowSetting := func(t *Tuning) { t.Current = 1 }
	nothing := func(*Tuning) {}

	for i, c := range []struct {
		limit, change string
		cause, detail func(*Tuning)
	}{
		{"cores", "add cores, and then raise QUEEN_S3_FETCH_CONCURRENCY", nothing, nothing},
		{"cores", "add cores", nothing, func(t *Tuning) { t.MoreMemory.MBPerSecond = around(500, 0) }}, // by chance
		{"cores", "QUEEN_S3_THREADS=1", lowSetting, func(t *Tuning) {
			t.PushRate = 1 // every value now runs one worker, so the differences are chance
			result(&t.InstantStore, 1, 1)
		}},
		{"cores", "600 MB/s", nothing, func(t *Tuning) { // the run waited only at its start and end
			t.InstantStore.MBPerSecond = around(600, 0)
			t.first = Sample{Seconds: 0.5, MBPerSecond: 32}
		}},
		{"setting", "Set QUEEN_S3_FETCH_CONCURRENCY=4.", lowSetting, nothing},
		{"setting", "unless push p99 may rise", func(t *Tuning) { t.Current = 2 },
			func(t *Tuning) { t.Steps[2].PushP99Ms = around(50, 0) }},
		{"memory", "Set QUEEN_S3_MEMORY_MB=512.", oneWorker, nothing},
		{"memory", "CONCURRENCY=4 and QUEEN_S3_MEMORY_MB=512.", oneWorker, lowSetting},
		{"memory", "container more memory", oneWorker, func(t *Tuning) { t.MoreMemory = Step{} }},
		{"bucket", "--real-bucket", slowBucket, nothing},
		{"bucket", "closer bucket", slowBucket, func(t *Tuning) { t.RealBucket = true }},
		{"bucket", "larger objects", slowBucket, func(t *Tuning) { t.smallObjects = true }},
		{"bucket", "ulimit -n from 1024", slowBucket, func(t *Tuning) { t.OpenFiles = 1024 }},
		{"unknown", "Keep", slowBucket, func(t *Tuning) { t.InstantStore.MBPerSecond.Min = 50 }},
		{"unknown", "Keep", oneWorker, func(t *Tuning) { t.MoreMemory.MBPerSecond.Min = 90 }},
		{"unknown", "faster disk", slowBucket, func(t *Tuning) { result(&t.InstantStore, 4, 0.5) }},
		{"unknown", "idle machine", lowSetting, func(t *Tuning) { t.Overloaded = true }},
		{"unknown", "--max-mb", lowSetting, func(t *Tuning) { t.BacklogMB = 1 }},
		{"unknown", "--time", lowSetting, func(t *Tuning) { t.Runs = 2 }},
	} {
		tuning := &Tuning{Cores: 4, Current: 4, Threads: 2, BacklogMB: 500, Runs: minRuns, OpenFiles: 8192}
		tuning.planSteps(64, 8192)
		for _, s := range tuning.allSteps() {
			result(s, s.Setting, 0.9*float64(s.Setting))
		}
		c.cause(tuning)
		c.detail(tuning)

		tuning.evaluate()
		text := (&Advice{Quiet: tuning}).Text()
		if tuning.Limit != c.limit || !strings.Contains(text, c.change) {
			t.Errorf("case %d: want the limit %s and %q:\n%s", i, c.limit, c.change, text)
		}
	}
}

func TestMoreMemoryFitsTheMachine(t *testing.T) {
	for machineMB, want := range map[int]int{0: 1024, 2048: 0, 3072: 768, 65536: 1024} {
		tuning := Tuning{Cores: 2, Current: 4}
		tuning.planSteps(512, machineMB)
		if tuning.MoreMemory.MemoryMB != want {
			t.Errorf("with %d MB: tried %d, want %d", machineMB, tuning.MoreMemory.MemoryMB, want)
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
