package health

import (
	"fmt"
	"time"

	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// maxErasureTime is how long an erasure may run before the status takes it for stuck.
const maxErasureTime = 24 * time.Hour

// erasureProblems returns the queues whose erasure is confirmed and not done.
func erasureProblems(st *state.State) (queues []queueProblems) {
	add := func(r *state.Reader, entry kv.Entry) error {
		e, err := sinkstate.ParseErasure(entry.Value)
		if err == nil && e.State == sinkstate.ErasureRunning {
			key := QueueKey{Tenant: record.DefaultTenant, Queue: e.Queue}
			queues = append(queues, queueProblems{key: key, problems: []Problem{*erasureProblem(e, r.SafeTime())}})
		}
		return nil
	}
	// A state that cannot be read is reported as stale.
	_ = st.ScanDocuments(record.DefaultTenant, state.SinkNamespace, sinkstate.ErasurePrefix, add)
	return queues
}

func erasureProblem(e sinkstate.Erasure, now record.Micros) *Problem {
	running := now.Sub(max(e.ConfirmedAt, e.ID))
	detail := fmt.Sprintf("The erasure of %s from queue %.256q began %v ago, and is %s.",
		human.Count(e.Named, "record"), e.Queue, running.Round(time.Second), describeErasureStep(e))
	if e.Failure != nil {
		detail += fmt.Sprintf(" It cannot change %s, because %s.", e.Failure.Key, e.Failure.Reason)
	}
	if e.Waiting != "" {
		detail += fmt.Sprintf(" Waiting: %s.", e.Waiting)
	}

	p := newProblem(CauseErasureUnfinished, "%s", detail)
	p.Sink = e.Sink
	p.subject = e.Queue
	switch {
	case e.Failure != nil:
		p.Severity = SeverityError
		p.Label = "Erasure failed"
		p.Advice = "The named records may still be in the bucket. Fix the cause shown above. The queue's owner " +
			"retries within five minutes, and repeating `queen queue erase` with the same input retries at once."
	case running > maxErasureTime:
		p.Severity = SeverityError
		p.Label = "Erasure overdue"
		p.Advice = "The named records may still be in the bucket. If the numbers above do not advance, make sure " +
			"that a node runs the sink, fix the queue's other problems, and look for errors in the nodes' logs."
	}
	return p
}

func describeErasureStep(e sinkstate.Erasure) string {
	if e.Step == "" || e.Step == sinkstate.EraseFromLog {
		return "at the log"
	}
	return fmt.Sprintf("at the %s, with %d of %s done", e.Step, e.DoneWindows, human.Count(e.Found.Windows, "window"))
}
