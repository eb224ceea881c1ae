package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/broker"
	"queen/broker/protocol"
	"queen/internal/health"
	"queen/stages/record"
)

// recoveryTime is how long the status may take to become Healthy after the last fault.
const recoveryTime = 15 * time.Minute

// operator makes mistakes (mistakes.go), and follows the advice of the status. One goroutine at a
// time runs it.
type operator struct {
	sim          *simulation
	plan         []plannedAction
	atFirstStart bool

	intended settings // what every node should have
	moves    int
	moveMode protocol.MoveMode // of the next move
	// finishing is set once the clients have stopped. The operator may then change their queues.
	finishing bool
	listed    partialLake // at the end of the last round of followAdvice
	emptied   map[lakePart]bool
	// Until emptiesFrom, the operator overlooks the queues that wait for an empty directory.
	emptiesFrom time.Time

	mu           sync.Mutex
	acknowledged map[string]int // lost records, by queue
}

// lakePart is a queue's part of a lake.
type lakePart struct {
	lake  lakeStore
	queue string
}

func newOperator(sim *simulation, mix []action) *operator {
	o := &operator{
		sim:          sim,
		intended:     settings{name: sinkName, bucket: "lake", prefix: "queen", secret: secretKey},
		moveMode:     protocol.MoveContinue,
		emptied:      map[lakePart]bool{},
		acknowledged: map[string]int{},
	}
	o.plan, o.atFirstStart = sim.planActions(mix)
	return o
}

func (o *operator) notef(format string, args ...any) {
	o.sim.faultLog.printf("operator: "+format, args...)
}

// workFor calls work every few seconds, for the duration or until ctx ends.
func (o *operator) workFor(ctx context.Context, duration time.Duration, work func()) {
	ctx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	for sleep(ctx, 3*time.Second); ctx.Err() == nil; sleep(ctx, 3*time.Second) {
		work()
	}
}

// restoreHealth follows the status's advice until all nodes say Healthy and the lake is complete.
func (o *operator) restoreHealth() {
	o.finishing = true
	queues := o.sim.history.mirroredQueues()
	var problems []health.Problem
	for start := time.Now(); time.Since(start) < recoveryTime; time.Sleep(3 * time.Second) {
		o.followAdvice()

		healthy := true
		problems = nil
		for _, m := range o.sim.machines {
			status, ok := m.running().status()
			// A log clock that has followed two wrong clocks needs two hours to be right again.
			if o.sim.isLogClockAhead() {
				status.Problems = slices.DeleteFunc(status.Problems, func(p health.Problem) bool {
					return p.Cause == health.CauseClockDiffers && len(p.Nodes) == 0
				})
			}
			problems = append(problems, status.Problems...)
			healthy = healthy && ok && len(status.Problems) == 0
		}

		if healthy && !slices.ContainsFunc(queues, func(queue string) bool { return !o.sim.isMirrored(queue) }) {
			time.Sleep(2 * statusInterval) // so that watchStatus sees it
			return
		}
	}

	o.sim.fail("%s after the last fault, the lake is incomplete or the status is not Healthy: %+v",
		recoveryTime, problems)
}

// isLogClockAhead reports whether the log clock is ahead of the true time.
func (sim *simulation) isLogClockAhead() bool {
	proc := sim.newestNode()
	return proc != nil && proc.now().log.Time().After(time.Now().Add(time.Second))
}

// problems returns the problems in the status of a random node.
func (o *operator) problems() []health.Problem {
	status, _ := o.sim.machines[rand.IntN(nodes)].running().status()
	return status.Problems
}

func (o *operator) acknowledgeOnly() {
	for _, p := range o.problems() {
		if p.Cause == health.CauseRecordsLost {
			o.acknowledge(p.Sink)
		}
	}
}

// followAdvice reads the status once, and does what each problem advises. For other causes, such
// as a bucket that is down, the advice is to wait.
func (o *operator) followAdvice() {
	// The status may be a few seconds old, and a newer object may belong to a queue that is no
	// longer paused. So the operator removes only what the previous round has listed.
	listed := o.listed
	defer func() { o.listed = o.sim.lake().snapshot() }()

	for _, p := range o.problems() {
		o.sim.count("status: " + string(p.Cause))
		switch p.Cause {
		case health.CauseNodeDown, health.CauseLostQuorum:
			o.correct(p.Nodes, func(s settings) bool { return s.absent })
		case health.CauseLearner: // a fault's second change of the voters has failed
			if proc := o.sim.anyNode(); proc != nil {
				err := proc.call("POST", membershipPath+"/promote", protocol.PromoteRequest{IDs: p.Nodes}, new(any))
				o.sim.faultLog.printf("operator: promote %v: error %v", p.Nodes, err)
			}
		case health.CauseWrongCredentials:
			o.correct(p.Nodes, func(s settings) bool { return s.secret != o.intended.secret })
		case health.CauseSinkOff, health.CauseUnclaimed, health.CauseTableBehind, health.CauseMissingQueue,
			health.CauseMarkersBehind:
			o.correctAll()
			if p.Sink == secondSink {
				o.unregister(secondSink)
			}
		case health.CauseLakeMismatch:
			o.resolveMismatch(p)
		case health.CauseRemirror:
			for _, queue := range p.Queues {
				if time.Now().After(o.emptiesFrom) {
					o.empty(listed.part(queue), queue)
				}
			}
		case health.CauseRecordsLost:
			o.acknowledge(p.Sink)
		case health.CauseLakeEmptied: // a false alarm, which must fail the seed, unless the bucket hides its objects
			if o.sim.bucketAppearsEmpty() {
				o.acknowledge(p.Sink)
			}
		default:
			if o.finishing {
				o.tidyQueues(p)
			}
		}
	}
}

// tidyQueues follows the advice for the warnings about consumers and options.
func (o *operator) tidyQueues(p health.Problem) {
	// If a request fails, the status repeats its advice.
	switch p.Cause {
	case health.CauseMissedMessages, health.CauseStuckGroup:
		_, _, _ = o.sim.requestAnyNode("DELETE", "/api/v1/consumer-groups/"+p.Group+"/queues/"+p.Queues[0], nil)
	case health.CauseDeadLetters:
		_, _, _ = o.sim.requestAnyNode("DELETE", "/api/v1/dlq?queue="+p.Queues[0], nil)
	case health.CauseQueueOption:
		sink, _ := o.sim.lakes.binding()
		_, _, _ = o.sim.requestAnyNode("POST", "/api/v1/configure",
			fmt.Appendf(nil, `{"queue":%q,"options":{"retentionSinkHold":%q}}`, p.Queues[0], sink))
	}
}

// restart restarts a node with new settings.
func (o *operator) restart(m *machine, s settings) {
	m.withLifecycleLock(func() {
		o.notef("node %d gets %+v", m.id, s)
		m.stop(true)
		m.settings = s
		m.start()
	})
}

// correct gives the intended settings to those of the nodes whose settings are wrong, and reports
// whether there was such a node.
func (o *operator) correct(ids []int, isWrong func(settings) bool) (corrected bool) {
	for _, id := range ids {
		if m := o.sim.machines[id-1]; isWrong(m.settings) {
			o.restart(m, o.intended)
			corrected = true
		}
	}
	return corrected
}

// correctAll compares the settings of all nodes with the intended ones.
func (o *operator) correctAll() (corrected bool) {
	return o.correct([]int{1, 2, 3}, func(s settings) bool { return s != o.intended })
}

// resolveMismatch first makes the nodes agree. If they still contradict the log, it moves the sink
// to the intended lake. A sink cannot be renamed, so the operator accepts its name.
func (o *operator) resolveMismatch(p health.Problem) {
	lakes := o.sim.lakes
	lakes.update()
	sink, bound := lakes.binding()
	target := o.intended.lake(o.sim)

	switch {
	case o.correctAll():
	case !lakes.hasCommit() && !strings.Contains(p.Detail, "keep th"): // the sink adopts the settings
	case sink != o.intended.name:
		o.intended.name = sink
		o.correctAll()
		o.sim.count("operator: wrong name kept")
	case bound != target:
		lakes.locked(func() {
			lakes.askedMove = target
			lakes.askedRewinds["*"] = lakes.askedRewinds["*"] || o.moveMode == protocol.MoveAgain
		})
		var awaitsErasure bool
		o.command(fmt.Sprintf("move to %s, %s", target, o.moveMode), func(ctx context.Context, proc *process) error {
			_, err := proc.broker.MoveSink(ctx, protocol.MoveRequest{Sink: sink, Mode: o.moveMode})
			if err == nil {
				o.sim.count(lakeMoved)
				o.sim.count("operator: move-" + string(o.moveMode))
			} else if strings.Contains(err.Error(), "after a move that continues") {
				o.moveMode = protocol.MoveContinue
				o.sim.count("operator: advised to continue")
			}
			awaitsErasure = err != nil && strings.Contains(err.Error(), "are being erased")
			return err
		})

		if awaitsErasure { // which needs nodes with the settings of its lake
			o.intended.bucket = bound.bucket
			o.intended.prefix = bound.prefix
			o.correctAll()
			o.sim.count("operator: move given up for an erasure")
		}
	}
}

// command sends a command to a random node. It tries up to five times.
func (o *operator) command(what string, send func(ctx context.Context, proc *process) error) {
	for range 5 {
		if proc := o.sim.anyNode(); proc != nil {
			o.sim.lakes.update()
			ctx, cancel := context.WithTimeout(proc.ctx, 20*time.Second)
			err := send(ctx, proc)
			cancel()
			o.notef("%s, on node %d: error %v", what, proc.machine.id, err)
			if err == nil {
				return
			}
		}
		time.Sleep(time.Second)
	}
}

func (o *operator) unregister(sink string) {
	o.command("unregister "+sink, func(ctx context.Context, proc *process) error {
		_, err := proc.broker.UnregisterSink(ctx, record.DefaultTenant, sink, "")
		return err
	})
	o.sim.count("operator: sink unregistered")
}

// acknowledge lists the losses of a sink, and acknowledges them.
func (o *operator) acknowledge(sink string) {
	o.command("acknowledge the losses of "+sink, func(ctx context.Context, proc *process) (err error) {
		for _, problem := range protocol.LossProblems() {
			if err == nil {
				err = o.acknowledgeProblem(ctx, proc, sink, problem)
			}
		}
		return err
	})
}

func (o *operator) acknowledgeProblem(
	ctx context.Context, proc *process, sink string, problem protocol.LossProblem,
) error {
	a := broker.Acknowledgement{Tenant: record.DefaultTenant, Sink: sink, Problem: problem}
	listed, err := proc.broker.AcknowledgeLosses(ctx, a)
	if err != nil || len(listed.Remaining) == 0 {
		return err
	}
	if a.Through, err = record.ParseISO(listed.Through); err != nil {
		return err
	}

	o.noteAcknowledged(sink, listed.Remaining, 1) // even if the outcome will be unknown
	response, err := proc.broker.AcknowledgeLosses(ctx, a)
	if err == nil && response.AcknowledgedRecords < listed.RemainingRecords {
		// A queue that has lost more records meanwhile keeps all of its losses.
		o.noteAcknowledged(sink, slices.DeleteFunc(listed.Remaining, func(old protocol.Loss) bool {
			return !slices.ContainsFunc(response.Remaining, func(l protocol.Loss) bool {
				return l.Queue == old.Queue && l.Records > old.Records
			})
		}), -1)
	}
	o.sim.add("operator: lost records acknowledged", int(response.AcknowledgedRecords))
	return err
}

func (o *operator) noteAcknowledged(sink string, losses []protocol.Loss, sign int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, loss := range losses {
		if sink != secondSink {
			o.acknowledged[loss.Queue] += sign * int(loss.Records)
		}
	}
}

func (o *operator) acknowledgedLosses(queue string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.acknowledged[queue]
}

// empty removes a queue's part of a lake, unless the sink has moved since the listing.
func (o *operator) empty(part partialLake, queue string) {
	if len(part.keys) == 0 || part.lakeStore != o.sim.lake() {
		return
	}

	o.sim.lakes.update()
	id := lakePart{lake: part.lakeStore, queue: queue}
	if !o.emptied[id] {
		o.sim.checkLeftBehind(part.snapshot().part(queue))
	}

	o.emptied[id] = true
	o.listed = partialLake{}
	o.notef("removes %d objects of %s", len(part.keys), queue)
	for _, key := range part.keys {
		o.sim.s3.Delete(part.bucket + "/" + key)
	}
}
