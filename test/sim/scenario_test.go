package sim

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/testutil/fakes3"
)

// runScenario runs a script against a cluster that has no random faults and no clients.
func runScenario(t *testing.T, seed uint64, leaseTTL time.Duration, script func(sim *simulation)) {
	watchdog := newWatchdog(seed)
	defer watchdog.start()()
	synctest.Test(t, func(t *testing.T) {
		sim := newSimulation(t, seed, nil, false)
		defer watchdog.followClock(26 * time.Hour)() // a script may stop the nodes for a day
		defer sim.s3.Close()
		sim.setup.backlog = false
		sim.setup.leaseTTL = leaseTTL
		sim.s3.ClearRules()
		sim.startCluster()
		script(sim)
		if t.Failed() {
			sim.report()
		}
		sim.stopAll()
	})
}

// stopAll stops the nodes without a drain, so they keep their sink leases.
func (sim *simulation) stopAll() {
	for _, m := range sim.machines {
		m.withLifecycleLock(func() { m.stop(false) })
	}
}

func (sim *simulation) pushOne(queue string, n int) {
	id := fmt.Sprint(queue, "-", n)
	sim.history.pushUntilAcked([]pushedRecord{{Queue: queue, Partition: "p", TransactionID: id, Payload: []byte("{}")}})
}

// The late node holds a third of the sink leases, so its queues have no sink when retention first
// runs.
func TestDowntimeAndALateNodeLoseNothing(t *testing.T) {
	runScenario(t, 4, 30*time.Second, func(sim *simulation) {
		var names []string
		for n := range 6 {
			names = append(names, fmt.Sprint("expiring", n))
			sim.history.configure(names[n], retentionByAge(60))
		}
		time.Sleep(20 * time.Second) // the nodes share out the queues
		for _, queue := range names {
			sim.pushOne(queue, 0)
		}

		sim.stopAll()
		time.Sleep(time.Hour)
		sim.machines[0].start()
		sim.machines[1].start()
		time.Sleep(8 * time.Second)
		sim.machines[2].start()

		sim.waitForConvergence()
		for _, queue := range names {
			if got := sim.lakeRecords(queue); got != 1 {
				t.Errorf("the lake of %s has %d records, want 1", queue, got)
			}
		}
	})
}

// The bucket stores the manifest but reports an error, so for a minute the lake has a window without a commit.
func TestConvergenceIncludesTheCommitOfAnUploadedWindow(t *testing.T) {
	runScenario(t, 4, 3*time.Second, func(sim *simulation) {
		sim.history.configure("late", noRetention)
		sim.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Status: 500, Code: "InternalError", Apply: true})
		defer time.AfterFunc(time.Minute, sim.s3.ClearRules).Stop()
		sim.pushOne("late", 0)

		sim.waitForConvergence()
		got, _ := sim.totals(sim.newestNode(), "late")
		if got.Records != 1 {
			t.Errorf("%d records are committed, want 1", got.Records)
		}
	})
}

func TestVerifyFailsForMissingWindowsOfTheLastDay(t *testing.T) {
	runScenario(t, 4, 3*time.Second, func(sim *simulation) {
		waitForWindow := func(queue string, k int) {
			committed := waitFor(func() bool {
				p, _ := sim.machines[0].running().log().Pointer(sim.t.Context(), sinkName, queue)
				return p != nil && p.K == uint64(k)
			})
			if !committed {
				sim.fail("window %d of %s was not committed", k, queue)
			}
		}

		commit := func(queue string, n int) {
			sim.pushOne(queue, n)
			waitForWindow(queue, n+1)
		}
		remove := func(queue string) {
			for _, key := range sim.s3.Keys() {
				if strings.Contains(key, "/queue="+queue+"/") {
					sim.s3.Delete(key)
				}
			}
		}

		sim.history.configure("old", noRetention)
		sim.history.configure("backfilled", noRetention)
		commit("old", 0)
		sim.pushOne("backfilled", 0)

		sim.stopAll()
		time.Sleep(25 * time.Hour)
		for _, m := range sim.machines {
			m.start()
		}
		sim.waitUntilReady()
		waitForWindow("backfilled", 1)

		for _, queue := range []string{"idle", "continued", "deleted"} {
			sim.history.configure(queue, noRetention)
			commit(queue, 0)
		}
		sim.history.deleteQueue("deleted", true)

		for _, queue := range []string{"old", "backfilled", "idle", "continued", "deleted"} {
			remove(queue)
		}
		commit("old", 1)
		commit("continued", 1)

		var got []string
		options := audit.Options{Options: lake.Options{Prefix: "queen"}, Log: sim.machines[0].running().log()}
		_, err := audit.Verify(sim.t.Context(), sim.lake(), options, func(p lake.Problem) {
			if !strings.HasPrefix(p.What, "windows 1 to 1 are missing") {
				sim.fail("%s", p)
			}
			got = append(got, path.Base(p.Where))
		})

		slices.Sort(got)
		want := []string{"queue=backfilled", "queue=continued", "queue=deleted", "queue=idle"}
		if err != nil || !slices.Equal(got, want) {
			sim.fail("problems of %q, want %q; error %v", got, want, err)
		}
	})
}
