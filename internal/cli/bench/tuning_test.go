package bench

import (
	"encoding/json"
	"fmt"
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
		s := NewDistantStore(1)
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

func TestTuningNamesTheLimit(t *testing.T) {
	fast := around(95, 0.01)
	slow := around(50, 0.01)
	for _, c := range []struct {
		step     Step
		pushRate int
		want     string
	}{
		{step: Step{Setting: 2, Effective: 2, MBPerSecond: fast, Cores: 1.9}, want: limitSetting},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: fast, Cores: 3.6}, want: limitCPU},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: fast, Cores: 3}, pushRate: 1, want: limitPushes},
		{step: Step{Setting: 4, Effective: 2, MBPerSecond: fast, Cores: 1.9}, want: limitMemory},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: slow, Cores: 2, Reserved: 0.9}, want: limitMemory},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: slow, Cores: 2}, want: limitUpload},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: around(80, 0.3), Cores: 3.6}, want: limitCPU},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: around(80, 0.1), Cores: 3.6}, want: limitCPU},
		{step: Step{Setting: 4, Effective: 4, MBPerSecond: fast, Cores: 2}, want: limitWaiting},
	} {
		c.step.InstantMBPerSecond = around(100, 0.01)
		got := Tuning{
			Cores: 4, Current: c.step.Setting, BacklogMB: 100, Runs: minRuns, PushRate: c.pushRate,
			Steps: []Step{c.step},
		}
		got.Evaluate()
		if got.Limit != c.want {
			t.Errorf("%+v: limited by %s, want %s", c.step, got.Limit, c.want)
		}
	}
}

func TestStepsWithTheSameWorkersHaveTheSameLimit(t *testing.T) {
	instant := around(100, 0.01)
	for secondMBPerSecond, want := range map[float64]string{90: limitPushes, 70: limitUpload} {
		got := Tuning{Cores: 2, Current: 2, BacklogMB: 100, Runs: minRuns, PushRate: 1, Steps: []Step{
			{Setting: 1, Effective: 1, Cores: 1, InstantMBPerSecond: instant, MBPerSecond: around(80, 0.01)},
			{Setting: 2, Effective: 2, Cores: 1, InstantMBPerSecond: instant},
		}}
		got.Steps[1].MBPerSecond = around(secondMBPerSecond, 0.01)
		got.Evaluate()
		if got.Steps[0].Limit != want || got.Steps[1].Limit != want {
			t.Errorf("want both steps limited by %s:\n%s", want, got.Text())
		}
	}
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
		if got.Recommended != want || got.Fastest != 4 || len(got.Noise) > 0 {
			t.Errorf("want %d recommended, 4 as the fastest and no noise:\n%s", want, got.Text())
		}
	}
}

func TestTuningDoesNotMistakeNoiseForADifference(t *testing.T) {
	noisy := exampleTuning(10, 0.6, 3).Text()
	for _, want := range []string{
		"Keep QUEEN_S3_FETCH_CONCURRENCY=4: no other value was clearly better",
		"MB/s between concurrency 1, 2, 4 and 8 cannot be told apart from noise",
		"concurrency 1, 2, 4 and 8 on push p99 cannot be told apart from noise",
	} {
		if !strings.Contains(noisy, want) {
			t.Errorf("missing %q in:\n%s", want, noisy)
		}
	}
}

func TestTooFewRunsGiveNoVerdict(t *testing.T) {
	text := (&Advice{Quiet: exampleTuning(1, 0, minRuns-1), search: true}).Text()
	if !strings.Contains(text, "there was time for 2") {
		t.Errorf("the number of runs is not called out:\n%s", text)
	}
	for _, verdict := range []string{"Set ", "Settings", "No value", "is faster", limitUpload, limitMemory} {
		if strings.Contains(text, verdict) {
			t.Errorf("found %q in:\n%s", verdict, text)
		}
	}
}

func TestPushesLeaveAWindowItsShareOfTheOtherCores(t *testing.T) {
	speed := around(100, 0.01)
	got := Tuning{Cores: 8, Current: 8, BacklogMB: 100, Threads: 2, Runs: minRuns, PushRate: 1, Steps: []Step{
		{Setting: 8, Effective: 8, Cores: 3.2, MBPerSecond: speed, InstantMBPerSecond: speed},
	}}
	got.Evaluate()
	for _, want := range []string{"8 (current, used 3)", limitPushes, "7 cores instead of 3"} {
		if !strings.Contains(got.Text(), want) {
			t.Errorf("missing %q in:\n%s", want, got.Text())
		}
	}
}

// uploadBound returns an evaluated sweep in which the bucket allows 230 MB/s, which two workers
// almost reach. The highest concurrency slows pushes.
func uploadBound(windowMB, memoryMB int) *Tuning {
	t := &Tuning{Cores: 16, Current: 2, BacklogMB: 100, PushRate: 1, Runs: minRuns, NoSinkP99Ms: around(10, 0.01)}
	for _, n := range []int{1, 2, 4, 8} {
		t.Steps = append(t.Steps, Step{
			Setting:            n,
			Effective:          n,
			WindowMB:           windowMB,
			MemoryMB:           memoryMB,
			Cores:              float64(min(n, 2)),
			MBPerSecond:        around(min(110*float64(n), 230), 0.01),
			InstantMBPerSecond: around(110*float64(n), 0.01),
			PushP99Ms:          around(10+float64(n), 0.01),
		})
	}
	t.Evaluate()
	return t
}

func TestLargerSizesAreTriedOnlyIfTheyMayHelp(t *testing.T) {
	cpuBound := uploadBound(128, 512)
	cpuBound.Cores = 3
	cpuBound.Steps = cpuBound.Steps[:2]
	cpuBound.Evaluate()
	small := uploadBound(128, 512)
	small.MachineMB = 4096
	for name, c := range map[string]struct {
		tuning    *Tuning
		backlogMB float64
		want      []string // concurrency, window, budget
	}{
		"the defaults": {
			tuning: uploadBound(128, 512), backlogMB: 2000,
			want: []string{"4 128 512", "4 128 2048", "4 512 512", "4 512 2048", "4 1024 2048"},
		},
		"a small backlog": {tuning: uploadBound(128, 512), backlogMB: 100, want: []string{"4 128 512", "4 128 2048"}},
		"a small machine": {tuning: small, backlogMB: 100, want: []string{"4 128 512", "4 128 1024"}},
		"a large budget": {
			tuning: uploadBound(512, 4096), backlogMB: 2000,
			want: []string{"4 512 4096", "4 1024 4096"},
		},
		"large sizes":  {tuning: uploadBound(1024, 4096), backlogMB: 9000},
		"busy cores":   {tuning: cpuBound, backlogMB: 2000},
		"too few runs": {tuning: exampleTuning(10, 0.01, minRuns-1), backlogMB: 2000},
	} {
		var got []string
		for _, s := range c.tuning.sizesToTry(c.backlogMB) {
			got = append(got, fmt.Sprint(s.Setting, s.WindowMB, s.MemoryMB))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestTuningSaysIfTheBacklogWasTooSmall(t *testing.T) {
	for backlogMB, want := range map[float64]bool{100: true, 2000: false} {
		tuning := uploadBound(128, 4096) // only larger windows are left to try
		tuning.Sizes = tuning.sizesToTry(backlogMB)
		if strings.Contains(tuning.Text(), "too small") != want {
			t.Errorf("with a backlog of %v MB:\n%s", backlogMB, tuning.Text())
		}
	}
}

func TestAdviceHasTheSmallestSizesThatAreClearlyFaster(t *testing.T) {
	const format = "for a busy broker: QUEEN_S3_FETCH_CONCURRENCY=%d QUEEN_S3_MEMORY_MB=%d QUEEN_S3_TARGET_MB=%d"
	unchanged := fmt.Sprintf(format, 2, 512, 128)
	late := []float64{230, 240, 330, 350, 440}
	rising := []float64{230, 240, 330, 400, 440}
	for name, c := range map[string]struct {
		speeds    []float64
		noise     float64
		runs      int
		slowsFrom float64 // the speed from which pushes are slowed
		want      string
	}{
		"both must grow":   {speeds: late, runs: 3, want: fmt.Sprintf(format, 4, 2048, 1024)},
		"near the best":    {speeds: rising, runs: 3, want: fmt.Sprintf(format, 4, 2048, 512)},
		"pushes suffer":    {speeds: rising, runs: 3, slowsFrom: 400, want: fmt.Sprintf(format, 4, 512, 512)},
		"all slow pushes":  {speeds: rising, runs: 3, slowsFrom: 1, want: unchanged},
		"a saturated link": {speeds: []float64{230, 232, 240, 245, 250}, runs: 3, want: unchanged},
		"noise":            {speeds: rising, noise: 0.4, runs: 3, want: unchanged},
		"too few runs":     {speeds: rising, runs: 2, want: unchanged},
	} {
		busy := uploadBound(128, 512)
		busy.Sizes = busy.sizesToTry(2000)
		busy.SizesRuns = c.runs
		for i, speed := range c.speeds {
			busy.Sizes[i].MBPerSecond = around(speed, c.noise)
			if c.slowsFrom > 0 && speed >= c.slowsFrom {
				busy.Sizes[i].PushP99Ms = around(20, 0.01)
			}
		}
		busy.Evaluate()
		text := (&Advice{Busy: busy, search: true}).Text()
		if !strings.HasSuffix(text, c.want+"\n") {
			t.Errorf("%s: want %q at the end of:\n%s", name, c.want, text)
		}
	}
}

func TestTuningWarnsOfARateThatWasNotReached(t *testing.T) {
	for acked, want := range map[float64]bool{899: true, 900: false} {
		got := Tuning{PushRate: 1000, AckedRate: acked}
		warning := (&Advice{Busy: &got}).RateWarning()
		if (warning != "") != want || !strings.Contains(got.Text(), Number(acked)+" acknowledged") {
			t.Errorf("%v of 1000 records/s: the warning is %q, and the text:\n%s", acked, warning, got.Text())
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
