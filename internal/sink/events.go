package sink

import (
	"context"
	"time"

	"queen/commit"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
	"queen/upload"
)

// Events of a sink. They only inform: status, metrics and log lines listen, and nothing else
// depends on them. A nil queue stands for the sink as a whole. Listeners take no lock but their
// own, so an event may be raised while any lock is held.
type (
	starting struct{}
	fell     struct { // the sink as a whole
		err  *crashError
		wait time.Duration
	}
	probed  struct{ err error }
	stopped struct {
		left []string // queues owned here that have not drained
		open []string // of their windows, those with an intent: "<queue> <k>"
		why  error    // what cut them off; nil when nothing did
	}
	seen        struct{}            // discovery has looked
	lookFailed  struct{ err error } // discovery failed: raised for each queue, since none can go on
	notReleased struct {
		left int
		err  error
	}
	requested struct {
		op   upload.Op
		code int
	}

	entered       struct{ state string }
	queueMissing  struct{}
	heldElsewhere struct{ holder string }
	claimed       struct{}
	restored      struct {
		at  commit.Position
		due uint64 // the last window that was due for a checkpoint; 0 = none
	}
	waiting struct {
		step string
		err  error
	}
	fenced struct {
		err    error
		holder string
		twin   bool
	}
	failed  struct{ err error }
	crashed struct {
		err   error
		stack []byte
	}
	preconditionLost  struct{} // a KV batch was rolled back
	rowIgnored        struct{ key string }
	bodiesRead        struct{ err error }
	firstSeen         struct{ ts record.Micros } // first record of a queue that starts at its beginning
	windowCut         struct{ w stages.Window }
	windowCommitted   struct{ c commit.Committed }
	checkpointWritten struct {
		k         uint64
		positions int
	}
	checkpointFailed struct {
		k   uint64
		err error
	}
	bucketChanged struct{ in sinkapi.Intent }
	foundFinished struct{ k uint64 }
	nameTaken     struct{ as string }    // what readers may take the queue's name for
	nameLike      struct{ other string } // a queue whose name differs only in case
	draining      struct {
		buffered int64
		aged     bool // behind for 10 s or more
		closing  bool // the open window is finished
		state    string
		leaving  bool // it is given to another node
	}
	drained  struct{}
	parked   struct{} // it waits until placement calls it
	excess   struct{ held, share, nodes, queues int }
	released struct{}
	settled  struct{ holder string } // the new holder of a queue that was given back; "" = none
)

// twinHint is the advice for a queue whose lease another process holds under this node's name.
const twinHint = "another process runs under this node's name; give each its own QUEEN_S3_INSTANCE"

// emit passes an event to the listeners.
func (s *Sink) emit(q *queueRunner, event any) {
	if q == nil {
		s.bucket.hear(event, s.o.Now())
	} else {
		q.status.hear(event, s.o.Now())
	}
	s.metrics.hear(event)
	s.logs.hear(q, event)
}

// listener turns what package commit reports into events.
type listener struct{ q *queueRunner }

var _ commit.Listener = listener{}

func (l listener) PreconditionLost(string)           { l.q.s.emit(l.q, preconditionLost{}) }
func (l listener) Waiting(_, step string, err error) { l.q.s.emit(l.q, waiting{step: step, err: err}) }
func (l listener) Ignored(_, key string)             { l.q.s.emit(l.q, rowIgnored{key: key}) }
func (l listener) Committed(c commit.Committed)      { l.q.committed(c) }
func (q *queueRunner) cut(w stages.Window)           { q.s.emit(q, windowCut{w: w}) }
func (q *queueRunner) uploading(*stages.Job)         { q.s.emit(q, entered{state: stateUpload}) }

// noting calls before for each input of a stage.
func noting[I, O any](stage stages.Stage[I, O], before func(I)) stages.Stage[I, O] {
	return noted[I, O]{Stage: stage, before: before}
}

type noted[I, O any] struct {
	stages.Stage[I, O]
	before func(I)
}

var _ stages.Stage[int, int] = noted[int, int]{}

func (n noted[I, O]) Do(ctx context.Context, in I, emit func(O) error) error {
	n.before(in)
	return n.Stage.Do(ctx, in, emit)
}

// iso renders a wall clock time as status does.
func iso(t time.Time) string { return record.MicrosOf(t).ISO() }
