package health

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// A paused queue's records wait on the broker's disk until an operator resumes the queue or excludes it.
// Nothing ends a forgotten pause, so the status has a warning for as long as a record waits.

// maxCountedAppends limits the index entries that are read to count the waiting records of a queue.
const maxCountedAppends = 50_000

// Pause describes a paused queue.
type Pause struct {
	Records   int64  `json:"records"`             // how many records wait for the sink
	Estimated bool   `json:"estimated,omitempty"` // there are too many pushes to count them all
	Advice    string `json:"advice"`              // how to resume the queue, or stop mirroring it for good
}

// pausedQueue is a queue that a sink has paused.
type pausedQueue struct {
	sink    sinkKey
	backlog *state.Backlog
	isKept  bool // retention waits for the sink, which it does from cluster version 11 on
}

func (q pausedQueue) hasWaitingRecords() bool { return q.backlog.Lake != retention.Forever }

// advice says what becomes of the waiting records, and how to end the pause.
func (q pausedQueue) advice() string {
	advice := "Retention keeps the waiting records, unless the queue has a retentionSinkHoldMaxSeconds or a " +
		"maxWaitTimeSeconds, so they can fill the disk. "
	if !q.isKept {
		advice = "Until the cluster's upgrade is finished, retention may remove the waiting records. "
	}

	queue := argument(q.backlog.Queue, "QUEUE")
	if q.backlog.Emptied != retention.Forever { // an exclusion would give up the records of that problem too
		return advice + fmt.Sprintf("To resume the queue, run `%s`%s. Before you stop mirroring it for good, end the "+
			"error lake_emptied.", sinkstate.ResumeCommand(queue), sinkstate.AsTenant(q.sink.tenant))
	}
	return advice + sinkstate.PauseRemedies(q.sink.tenant, argument(q.sink.name, "SINK"), queue) + "."
}

// problem returns the warning for a queue with waiting records. records says how many those are.
func (q pausedQueue) problem(records string, now record.Micros) *Problem {
	b := q.backlog
	p := q.sink.problem(CauseQueuePaused, "Queue %.256q has been paused since %s, and %s for sink %q. The oldest is "+
		"%v old.", b.Queue, b.Options.Since.ISO(), records, q.sink.name, age(b.Lake, now).Round(time.Second))
	p.Advice = q.advice()
	return p
}

// findPauses sets s.pauses, and counts the records of the queue that has waited longest.
func (s *sinkCheck) findPauses(st *state.State) {
	isKept := st.ClusterVersion() >= command.Version11
	for i, b := range s.backlogs {
		if b.Relation == sinkstate.Paused && !b.Deleted {
			s.pauses = append(s.pauses, pausedQueue{sink: s.sinkKey, backlog: &s.backlogs[i], isKept: isKept})
		}
	}

	slices.SortStableFunc(s.pauses, func(a, b pausedQueue) int { return cmp.Compare(a.backlog.Lake, b.backlog.Lake) })
	if len(s.pauses) > 0 {
		s.longestPause = s.pauses[0].describe(st)
	}
}

// addPauses adds the paused queues of a sink to a snapshot that is still being built, and to problems.
func (s *Snapshot) addPauses(c *sinkCheck, now record.Micros, problems problemSet) {
	var first *Problem
	for _, q := range c.pauses {
		s.pauses[QueueKey{Tenant: c.tenant, Queue: q.backlog.Queue}] = q
		if !q.hasWaitingRecords() {
			continue
		}

		if first == nil {
			first = q.problem(c.longestPause.words(), now)
		}
		problems.add(first, c.tenant, 0, q.backlog.Queue)
		if m := s.mirrors[c.tenant][q.backlog.Queue]; m != nil && m.Problem == nil {
			m.Problem = q.problem("records wait", now)
		}
	}

	if first != nil && len(c.pauses) > 1 {
		problems[first.key(c.tenant)].Advice += " `queen sink list --all` shows the other paused queues."
	}
}

func (p Pause) words() string {
	switch {
	case p.Estimated:
		return "about " + human.Count(p.Records, "record") + " wait"
	case p.Records == 0: // the count has failed
		return "records wait"
	case p.Records == 1:
		return "1 record waits"
	}
	return human.Count(p.Records, "record") + " wait"
}

// Pause describes a queue that is paused, and returns nil for any other queue.
func (mon *Monitor) Pause(queue QueueKey) *Pause {
	q, isPaused := mon.Snapshot().pauses[queue]
	if !isPaused {
		return nil
	}
	return new(q.describe(mon.opts.Broker.State()))
}

// describe counts the waiting records. It leaves out those that it cannot read, because the status reports
// damage separately.
func (q pausedQueue) describe(st *state.State) Pause {
	var view segment.View
	var owed state.Owed
	_ = st.Read(func(rd *state.Reader) (err error) {
		if config, exists := rd.Queue(q.sink.tenant, q.backlog.Queue); exists {
			view = rd.Segments(config.ID)
			owed, err = rd.Owed(config.ID)
		}
		return err
	})

	var spans []sinkstate.Span
	for _, span := range slices.Concat(owed.Windows, owed.Records) {
		spans = append(spans, sinkstate.Span{From: span.From, To: span.To})
	}

	p := Pause{Advice: q.advice()}
	appends := 0
	for _, span := range sinkstate.AddSpans(nil, spans...) { // this reads index files, so it runs without the lock
		for h, err := range view.Headers(span.From, span.To) {
			if err != nil {
				break
			}
			appends++
			if appends > maxCountedAppends {
				size, _, _ := view.SizeFrom(h.TS)
				_, rest, _ := view.EstimateLast(size)
				return Pause{Records: p.Records + int64(rest), Estimated: true, Advice: p.Advice}
			}
			p.Records += int64(h.Count)
		}
	}
	return p
}

// pausedDiskAdvice returns the advice for the largest paused queue with waiting records, or "" if there is none.
// queues is sorted by size.
func (mon *Monitor) pausedDiskAdvice(s *Snapshot, queues []queueSize) string {
	for _, size := range queues {
		q, isPaused := s.pauses[QueueKey{Tenant: size.config.Tenant, Queue: size.config.Name}]
		if isPaused && !size.deleted && q.hasWaitingRecords() {
			return fmt.Sprintf(" The records of %s, which takes %s, wait because it is paused. %s Once the pause "+
				"has ended, the queue's retention can free the space.",
				mon.queueLabel(size), human.Bytes(size.files), q.advice())
		}
	}
	return ""
}
