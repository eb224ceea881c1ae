package sim

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/rounds"
	"queen/test/consumetest"
)

// fixedSeeds are run by `make sim-fixed`. The last four together plan every action of the operator.
// In seed 94, the link to the bucket has faults. The seeds 21 and 32 have erasures.
var fixedSeeds = []uint64{1, 3, 4, 5, 21, 32, 53, 94, 1796047441712697917, 1798272274690808945}

// failedSeeds are run by `make sim`. Add every seed that has ever failed. A seed fixes the faults but
// not the order of goroutines, so also turn each failure into a deterministic test.
var failedSeeds = []uint64{
	1798371188299897013, 1798371617181842012, 1798371617181842014, 1798371617181842015, 1798373866649767446,
	1798375663225630355, 1798378301715371786, 1798673157669031028, 1799543025193750204,
}

func TestSeedsThatHaveFailed(t *testing.T) {
	if os.Getenv("SIM") == "" || os.Getenv("SEED") != "" {
		t.Skip("run by make sim")
	}
	chosen, err := parseFaultMix(defaultFaultMix)
	if err != nil {
		t.Fatal(err)
	}
	for _, seed := range failedSeeds {
		run(t, seed, chosen, true)
	}
}

// TestSim simulates one cluster per seed. It needs QUEEN_TEST_LONG=1, which `make sim` and
// `make sim-fixed` set. It runs fixedSeeds, unless these variables say otherwise:
//
//   - SEED=7 runs a single seed.
//   - SIM=3m tries new seeds for that long, or until one fails. SIM=200 runs 200 new seeds, and
//     goes on after a failure.
//   - SIM_FAULTS lists the kinds of faults to inject (see faults.go). A kind that is listed twice
//     is twice as likely.
//   - SIM_ACTIONS lists the operator's mistakes and commands in the same way (see mistakes.go), or
//     is "none". By default, a quarter of the seeds have none, among them the seeds 0 to 7.
//   - SIM_LINK lists the faults of the link to the bucket (see link.go): "slow", "sick", both, or "none".
//   - SIM_CONSUMERS=false leaves out the consumers.
//   - SIM_ERASURES=true gives every seed erasures, and false none. By default, two seeds in eleven have them.
//   - SIM_REPORT=true prints the detailed report even if the seed passes.
func TestSim(t *testing.T) {
	withConsumers := os.Getenv("SIM_CONSUMERS") != "false"
	chosen, err := parseFaultMix(cmp.Or(os.Getenv("SIM_FAULTS"), defaultFaultMix))
	if err != nil {
		t.Fatal(err)
	}
	runSeeds(t, fixedSeeds, situations(), func(seed uint64) map[string]int {
		return run(t, seed, chosen, withConsumers)
	})
}

// runSeeds runs the seeds that SEED or SIM asks for, or else the fixed seeds. The fixed seeds must
// reach all situations.
func runSeeds(t *testing.T, fixed []uint64, situations []string, run func(seed uint64) (counts map[string]int)) {
	if text := os.Getenv("SEED"); text != "" {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		t.Log("\n" + formatCounts(run(n)))
		return
	}

	total := map[string]int{}
	if os.Getenv("SIM") == "" {
		for _, seed := range fixed {
			addCounts(total, run(seed))
		}
		t.Logf("the fixed seeds:\n%s", formatCounts(total))
		for _, situation := range situations {
			if total[situation] == 0 {
				t.Errorf("no seed has reached this situation: %s", situation)
			}
		}
		return
	}

	// SIM is a number of seeds, or else a duration.
	count, err := strconv.Atoi(os.Getenv("SIM"))
	var duration time.Duration
	if err != nil {
		count = 3
		if duration, err = time.ParseDuration(os.Getenv("SIM")); err != nil {
			t.Fatalf("SIM is neither a number nor a duration: %v", err)
		}
	}

	first := uint64(time.Now().UnixNano())
	start, seeds := time.Now(), 0
	for time.Since(start) < duration || seeds < count {
		addCounts(total, run(first+uint64(seeds)))
		seeds++
		if t.Failed() && duration > 0 {
			break
		}
	}
	t.Logf("%d seeds from %d in %s:\n%s", seeds, first, time.Since(start).Round(time.Second), formatCounts(total))
}

// situations lists what fixedSeeds must reach. One run may miss a situation, because the order of
// goroutines varies. But at least two seeds lead to each situation, except for those of the link,
// which do not depend on that order.
func situations() []string {
	situations := []string{
		columnBeforeRedo, columnRetyped, mismatchCounted, compactionPublished, compactionAbandoned,
		compactedWithColumns,
		secondColumnAdded, latePut, lostResponse, takeover, concurrentDrop, snapshotExpired, snapshotKept,
		mistakeOn(1, "before"), mistakeOn(1, "after"), mistakeOn(nodes, "before"), mistakeOn(nodes, "after"),
		lakeMoved, queueRewound, queueDisabled, markerChecked, lossExplained, flushChecked, slowQueueFlushed,
		slowLinkChecked, sickConnChecked, columnsFull, readFromLake, readAfterDelete, skippedOldSeries,
		skippedLost, keptForSink, lostToLimit, deleteRefused,
		fillPublished, fillCancelled, fillChecked, idleFillChecked, crashInFill, takeoverInFill, cancelInFill,
		dropInFill, replacedFileKept, replacedFileRemoved,
		erasureFinished, erasedAgain, erasedAlready, erasedAfterTakeover, erasedAfterSilence, erasureTrimmed,
		erasureRefused, erasureShown, erasedTableChecked, crashInErasure, latePutInErasure, lateCopyInErasure,
	}
	for _, s := range compactionSteps {
		situations = append(situations, crashAt(s))
	}
	return situations
}

func addCounts(total, counts map[string]int) {
	for kind, n := range counts {
		total[kind] += n
	}
}

func formatCounts(counts map[string]int) string {
	var b strings.Builder
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		if counts[kind] > 0 {
			fmt.Fprintf(&b, "%7d %s\n", counts[kind], kind)
		}
	}
	return b.String()
}

func TestFaultsBetweenEncodingAheadAndTheIntent(t *testing.T) {
	for _, f := range aheadFaults() {
		t.Run(f.name, func(t *testing.T) {
			// These faults do not affect consumers. They begin after the first outage, which is short in this seed.
			counts := run(t, 34, []fault{f}, false)
			removesRecords := f.name == "ahead-retention" || f.name == "ahead-delete"
			if counts[f.name] == 0 || (removesRecords && counts["lost in "+aheadQueue] == 0) {
				t.Errorf("the fault had no effect: %v", counts)
			}
			t.Logf("the fault struck %d times; %s: %d", counts[f.name], earlyPartSent, counts[earlyPartSent])
		})
	}
}

func TestTakeoversWhileTablesArePublished(t *testing.T) {
	chosen, err := parseFaultMix("tables,tables,crash")
	if err != nil {
		t.Fatal(err)
	}
	// A run publishes about 100 versions. The number varies, because the order of goroutines
	// decides how many windows share a version.
	if counts := run(t, 1, chosen, false); counts["table versions"] < 30 {
		t.Errorf("too few versions: %v", counts)
	}
}

func run(t *testing.T, seed uint64, chosen []fault, withConsumers bool) (counts map[string]int) {
	rounds.SkipUnlessLong(t, "takes about 10 s per seed")
	list := defaultActionMix
	if seed%32 < 8 {
		list = "none"
	}
	mix, err := parseActionMix(cmp.Or(os.Getenv("SIM_ACTIONS"), list))
	if err != nil {
		t.Fatal(err)
	}

	link := chooseLinkFaults(seed)
	if list := os.Getenv("SIM_LINK"); list != "" {
		if link, err = parseLinkFaults(list); err != nil {
			t.Fatal(err)
		}
	}

	withErasures := choosesErasures(seed)
	if text := os.Getenv("SIM_ERASURES"); text != "" {
		withErasures = text == "true"
	}

	t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
		defer debug.SetGCPercent(debug.SetGCPercent(300)) // a run allocates much, and keeps little
		watchdog := newWatchdog(seed)
		defer watchdog.start()()
		synctest.Test(t, func(t *testing.T) {
			sim := newSimulation(t, seed, mix, withErasures)
			// This selects the fixed seeds 3 and 94, and no seed that failed before the types existed.
			sim.hasDecimalsAndDates = seed%7 == 3
			defer watchdog.followClock(90 * time.Minute)() // a run that fails may wait for most of an hour
			defer sim.s3.Close()
			defer sim.link.setFaults(link)()
			defer func() {
				if t.Failed() || os.Getenv("SIM_REPORT") == "true" {
					sim.report()
				}
			}()

			sim.startCluster()
			var consumers *consumetest.Workload
			if withConsumers {
				consumers = sim.startConsumers()
			}

			runTime := sim.setup.firstOutage + faultTime
			ctx, cancel := context.WithTimeout(t.Context(), runTime)
			defer cancel()
			stopStatusChecks := background(t.Context(), sim.watchStatus)
			stopOperator := background(t.Context(), func(working context.Context) {
				sim.operator.act(ctx)
				sim.operator.workFor(working, 24*time.Hour, sim.operator.followAdvice)
			})

			var work sync.WaitGroup
			for id := range clients {
				work.Go(func() { sim.history.runClient(ctx, id) })
			}
			work.Go(func() { sim.history.runQueueClients(ctx, runTime) })
			if withConsumers {
				work.Go(func() { sim.runExpiryClients(ctx) })
			}
			work.Go(func() { sim.history.runChurnClients(ctx) })
			work.Go(func() { sim.history.runColumnClient(ctx) })
			work.Go(func() { sim.history.runOptionClients(ctx) })
			work.Go(func() { sim.runFlushes(ctx) })
			work.Go(func() { sim.fills.run(ctx) })
			work.Go(func() { sim.runGC(ctx) })
			var checkHistoryReaders func()
			work.Go(func() { checkHistoryReaders = sim.runHistoryClients(ctx) })
			work.Go(func() { sim.link.slowDown(ctx, runTime) })
			work.Go(func() { sim.link.sickenConnections(ctx) })
			var erasing sync.WaitGroup
			erasing.Go(func() { sim.erasures.run(ctx) })

			stopWatching := background(t.Context(), func(ctx context.Context) { sim.states.watch(ctx, sim) })
			sim.runFaults(ctx, chosen)
			stopWatching()
			work.Wait()

			stopLinkCheck := background(t.Context(), sim.link.watchBacklog)
			if withConsumers {
				sim.finishConsumers(consumers)
			}
			sim.erasures.isLast.Store(true)
			erasing.Wait()
			sim.erasures.isLast.Store(false)
			stopOperator()
			sim.operator.restoreHealth()
			stopLinkCheck()
			stopStatusChecks()
			sim.checkStatusWasChecked()

			// Some mistakes do no harm, so the status need not report them.
			sim.operator.correctAll()
			sim.link.checkSickConnections()
			sim.check()
			checkHistoryReaders()

			for _, m := range sim.machines {
				m.withLifecycleLock(func() { m.stop(true) })
			}
			counts = sim.counts
		})
	})
	return counts
}
