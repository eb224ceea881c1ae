package sim

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// runScenario runs a script against a cluster that has no random faults and no clients.
func runScenario(t *testing.T, seed uint64, leaseTTL time.Duration, script func(sim *simulation, g generator)) {
	synctest.Test(t, func(t *testing.T) {
		sim := newSimulation(t, seed)
		defer sim.s3.Close()
		sim.setup.backlog = false
		sim.setup.leaseTTL = leaseTTL
		sim.s3.ClearRules()
		sim.startCluster()
		script(sim, sim.newGenerator(setupStream, 1))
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
	runScenario(t, 4, 30*time.Second, func(sim *simulation, _ generator) {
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
