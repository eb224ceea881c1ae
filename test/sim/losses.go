package sim

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/internal/health"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/pipenet"
)

// This file has the chapters in which an empty cluster finds production's lake (internal/roster).

// The situations that the fixed seeds must reach.
const (
	crashDuringLoad         = "crash during the load of the roster"
	crashDuringConfirmation = "crash during a confirmation"
	loadDelayed             = "the roster can be read before the windows"
	idleUntilConfirmed      = "a new cluster gets no push until it is confirmed"
	bothTookPushes          = "the original and its successor both get pushes"
	lakeGrewAfterLoad       = "the lake grows between the load and the confirmation"
)

const (
	originalSite = "original"
	rosterFile   = sinkName + ".json.zst"
)

// loseOnce loses all disks, and continues from the lake.
func (s *site) loseOnce(g generator) {
	s.awaitDisaster(g)
	s.loseDisks(g)
	s.replaceLostCluster(g)
}

// loseTwice also loses the second cluster, which has handed out offsets and has written nothing.
func (s *site) loseTwice(g generator) {
	s.awaitDisaster(g)
	s.loseDisks(g)
	s.startFromLake(g)
	s.awaitPush()
	pause(g)
	s.loseDisks(g)
	s.replaceLostCluster(g)
}

// loseDuringConfirmation loses the second cluster around the time of its first roster and its first window.
func (s *site) loseDuringConfirmation(g generator) {
	s.loseOnce(g)
	pause(g)
	s.loseDisks(g)
	s.replaceLostCluster(g)
}

// loseWhileBucketIsDown lets the new cluster take pushes before it can read the roster. Offsets repeat and the
// history begins again, but the cluster must still wait for its confirmation.
func (s *site) loseWhileBucketIsDown(g generator) {
	s.awaitDisaster(g)
	s.loseDisks(g)
	s.witness.forgetHistory()
	s.witness.setBucketDown(true)
	s.s3.Script(pick(g, fakes3.Rule{Status: 503, Code: "SlowDown"}, fakes3.Rule{Status: 403, Code: "AccessDenied"}))
	s.startInAnyOrder(g, s.machines)
	s.awaitPush()
	s.configure(heldQueue, retentionWithHistory(heldQueue))

	s.s3.ClearRules()
	s.awaitUnconfirmed()
	s.witness.setBucketDown(false)
	s.configureQueuesWithoutHistory()
	s.confirmWithCrash(g)
}

// loseUntilOriginalReturns lets the original return after it was replaced.
func (s *site) loseUntilOriginalReturns(g generator) {
	original := s.mislayDisks(g)
	defer original.shutDown()
	s.replaceLostCluster(g)
	if g.oneIn(3) {
		s.count("the original returns after two successors")
		s.loseOnce(g)
	}
	s.awaitWrite()

	defer original.startFaults(g.split())()
	original.startClients()
	original.startInAnyOrder(g, original.machines)
	original.awaitUnconfirmed()
	longPause(g)
}

// replaceUnreachableOriginal replaces a cluster that still runs, but has lost the bucket in the middle of a window.
// When the bucket is back, the successor has used that window's number.
//
// A request looks at neither the lake nor the roster between its attempts. So the original can still overwrite a
// manifest if the outage is shorter than those attempts. This chapter does not cover that overlap.
func (s *site) replaceUnreachableOriginal(g generator) {
	original := s.mislayDisks(g)
	defer original.shutDown()
	original.startClients()
	original.startInAnyOrder(g, original.machines)
	original.restoreHealth()

	s.rejectManifests()
	s.witness.setBucketDown(true)
	for _, m := range original.machines {
		m.lacksBucket.Store(true)
		if proc := m.running(); proc != nil {
			proc.closeBucketConns()
		}
	}
	time.Sleep(30 * time.Second)
	s.s3.ClearRules()
	s.replaceLostCluster(g)
	s.restoreHealth()

	// The sink of the original continues before the roster has arrived.
	s.s3.Script(fakes3.Rule{Op: "get", Key: rosterFile, Delay: 10 * time.Second})
	defer s.s3.ClearRules()
	for _, m := range original.machines {
		m.lacksBucket.Store(false)
	}
	original.awaitUnconfirmed()
	longPause(g)
	s.witness.setBucketDown(false)
}

// overlapWithOriginal lets the original return and mirror before the new cluster is confirmed. The operator then
// stops the original, and repeats the confirmation until the original's roster is old enough.
func (s *site) overlapWithOriginal(g generator) {
	original := s.mislayDisks(g)
	isIdle := g.oneIn(2)
	s.isIdle.Store(isIdle)
	defer s.isIdle.Store(false)
	s.startFromLake(g)
	s.configureQueuesWithoutHistory()
	if isIdle {
		s.awaitLoad()
	}

	original.startClients()
	original.startInAnyOrder(g, original.machines)
	original.restoreHealth()
	original.cutAllPower(g)
	original.shutDown()
	time.Sleep(time.Second) // the bucket finishes the requests that it has received
	original.forgoUnmirrored()
	s.forgoUnmirrored() // a resume skips the records from before the end of the lake

	s.confirmWithCrash(g)
	if !isIdle {
		s.count(bothTookPushes)
		return
	}
	s.count(lakeGrewAfterLoad)
	s.awaitWrite()
	s.checkNotServed(s.witness.surviving(original.name))
}

// runTestCluster starts an empty cluster with production's sink settings, while production runs. Production's
// operator has no answer, so the story fails if production asks for one.
func (s *site) runTestCluster(g generator) {
	test := s.addSite("test", weekQueue, drillQueue)
	defer test.shutDown()
	if !g.oneIn(4) {
		test.machines = test.machines[:1]
		test.voters = 1
		test.setPeers(test.machines[0], nil)
	}
	defer test.startFaults(g.split())()

	due := s.witness.servable()
	unmirrored := s.missingFromLake(due)
	test.startClients()
	test.startFromLake(g)
	test.checkServedRecords(slices.DeleteFunc(due, func(a ack) bool { return slices.Contains(unmirrored, a) }))
	longPause(g)

	test.answer = protocol.AnswerCopy
	test.retry("answer", test.confirm)
	if g.oneIn(2) {
		test.restart(g, test.machines[0])
	}
	test.tryToTakeLake()
	longPause(g)
}

// awaitDisaster lets production run for a while, perhaps with an outdated roster or without its last manifests.
func (s *site) awaitDisaster(g generator) {
	if g.oneIn(2) {
		s.s3.Script(fakes3.Rule{Op: "put", Key: rosterFile, Status: 503, Code: "SlowDown"})
	}
	time.Sleep(g.duration(0, 15*time.Second))
	if g.oneIn(4) {
		s.rejectManifests()
	}
}

func (s *site) cutAllPower(g generator) {
	for _, m := range shuffled(g, s.machines) {
		m.withLifecycleLock(func() { m.crashNow(g.split()) })
	}
}

// loseDisks ends the cluster, and the faults of the bucket. Only the lake remains.
func (s *site) loseDisks(g generator) {
	s.cutAllPower(g)
	for _, m := range s.machines {
		s.wipe(m)
	}
	time.Sleep(time.Second) // the bucket finishes the requests that it has received
	s.s3.ClearRules()

	s.witness.onLoss()
	s.forgoUnmirrored()
	s.answer = ""
}

// forgoUnmirrored allows the loss of the site's records that the lake lacks now.
func (s *site) forgoUnmirrored() {
	s.witness.assign(s.missingFromLake(s.witness.surviving(s.name)), "")
}

// mislayDisks is like loseDisks, but returns a site that has the disks. Its machines are off. They have a network
// of their own, from which they reach the bucket.
func (s *site) mislayDisks(g generator) (original *site) {
	original = s.addSite(originalSite, s.queues...)
	s.awaitDisaster(g)
	s.cutAllPower(g)
	network := new(pipenet.Net)
	for i, m := range original.machines {
		m.takeDisksOf(s.machines[i], network)
	}
	s.loseDisks(g)
	return original
}

// replaceLostCluster starts the empty nodes, and confirms their cluster. Nobody configures heldQueue again.
func (s *site) replaceLostCluster(g generator) {
	if g.oneIn(3) { // without a record, only the earlier load protects the queue from the next one
		s.count(idleUntilConfirmed)
		s.isIdle.Store(true)
		defer s.isIdle.Store(false)
	}

	s.startFromLake(g)
	s.configureQueuesWithoutHistory()
	s.checkServedRecords(s.witness.servable())
	s.followAdviceFor(g.duration(0, 12*time.Second)) // the operator has no answer yet
	s.confirmWithCrash(g)
}

// startFromLake starts the empty nodes. One of them usually crashes while it loads the roster.
func (s *site) startFromLake(g generator) {
	defer s.crashAtRequest(g, crashDuringLoad, 12, func(r bucketRequest) bool { return !r.sender.ready.Load() })()
	if g.oneIn(3) {
		s.count(loadDelayed)
		s.s3.Script(pick(g,
			fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"},
			fakes3.Rule{Op: "get", Key: "0*", Status: 503, Code: "SlowDown"}))
		defer s.s3.ClearRules()
		defer longPause(g)
	}
	s.startInAnyOrder(g, s.machines)
	s.anyReady()
	s.awaitUnconfirmed()
}

// confirmWithCrash confirms the cluster. A node usually crashes at a request for the roster or a resume marker.
func (s *site) confirmWithCrash(g generator) {
	defer s.crashAtRequest(g, crashDuringConfirmation, 6, func(r bucketRequest) bool {
		return isRosterKey(r.path) || strings.Contains(r.path, "/resume/")
	})()
	s.answer = protocol.AnswerOriginalStopped
	s.retry("answer", s.confirm)
	pause(g)
}

// crashAtRequest cuts the power of a node of the site while the bucket executes the node's request, and starts the
// node again. It chooses one of the first n requests that match, unless stop is called before that request.
func (s *site) crashAtRequest(g generator, situation string, n int, matches func(bucketRequest) bool) (stop func()) {
	g = g.split()
	return background(s.t.Context(), func(ctx context.Context) {
		var r bucketRequest
		for left := 1 + g.IntN(n); left > 0; {
			select {
			case <-ctx.Done():
				return
			case r = <-s.requests:
			}
			if r.sender.machine.site == s.name && matches(r) {
				left--
			}
		}

		m := r.sender.machine
		m.withLifecycleLock(func() {
			if m.running() == r.sender {
				s.faultLog.printf("fault: %s crashes at its request for %s", m, r.path)
				s.count(situation)
				m.crashNow(g)
				pause(g)
				m.start()
			}
		})
	})
}

// awaitLoad waits until heldQueue is loaded from the lake.
func (s *site) awaitLoad() {
	s.retry("load the queue", func(proc *process) error {
		_, isLoaded, err := proc.broker.State().LoadCheck(heldQueue)
		if err == nil && !isLoaded {
			return errors.New("it is not loaded")
		}
		return err
	})
}

// awaitPush waits until the running cluster has acknowledged a push.
func (s *site) awaitPush() {
	s.retry("push", func(proc *process) error {
		if s.witness.servingAt(s.name) != proc.cluster() {
			return errors.New("no push is acknowledged")
		}
		return nil
	})
}

// awaitWrite waits until the running cluster has written to the lake. The first write must be its roster.
func (s *site) awaitWrite() {
	s.retry("write to the lake", func(proc *process) error {
		if s.witness.writingTo(s.prefix) != proc.cluster() {
			return errors.New("the new cluster has written nothing")
		}
		return nil
	})
}

// awaitUnconfirmed waits until the status asks whether the original is stopped.
func (s *site) awaitUnconfirmed() {
	isQuestion := func(p health.Problem) bool { return p.Cause == health.CauseUnconfirmed }
	s.retry("see that the cluster is unconfirmed", func(proc *process) error {
		if status, _ := proc.status(); !slices.ContainsFunc(status.Problems, isQuestion) {
			return errors.New("the status does not say so")
		}
		return nil
	})
}
