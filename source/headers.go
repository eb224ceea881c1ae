package source

import (
	"context"
	"time"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// BatchMarks is how many marks a batch holds at most.
const BatchMarks = 1024

// Headers reads the append headers of one queue for one pipeline: everything from the queue's
// position up to the ceiling, once.
type Headers struct {
	Log   sinkapi.Log
	Queue record.QueueID
	From  record.Micros // the first stamp to read: window.Cutter.From
	Guard time.Duration // how far the ceiling stays below the safe time
	Batch int           // marks in a batch at most; 0 = BatchMarks

	// Drain is closed to end the stream after what has been read so far.
	Drain <-chan struct{}
}

// Generate is the generator for stages.Source. The ceiling of each batch says how far the reading
// got: in the middle, it is the stamp of the last mark, which further marks may share; at the end,
// it is the real ceiling. A stream that is drained from the start is empty.
func (h Headers) Generate(ctx context.Context, emit func(stages.Batch) error) error {
	if h.Batch <= 0 {
		h.Batch = BatchMarks
	}
	if h.stopped() {
		return nil
	}
	// Safe time first, then the view that Headers takes: so nothing below the ceiling can be
	// missed.
	if err := h.look(ctx, h.Log.SafeTime().Add(-h.Guard), emit); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// stopped reports whether the drain began.
func (h Headers) stopped() bool {
	select {
	case <-h.Drain:
		return true
	default:
		return false
	}
}

// look emits the appends with From <= TS < ceiling. When the drain begins it stops early, with no
// batch that claims the ceiling.
func (h Headers) look(ctx context.Context, ceiling record.Micros, emit func(stages.Batch) error) error {
	var marks []stages.AppendSize
	if h.From < ceiling {
		for header, err := range h.Log.Headers(ctx, h.Queue, h.From, ceiling) {
			if err != nil {
				return err
			}
			if len(marks) == h.Batch {
				if err := emit(stages.Batch{Appends: marks, Watermark: marks[h.Batch-1].TS}); err != nil {
					return err
				}
				if h.stopped() { // a long backlog must not hold up a drain
					return nil
				}
				marks = make([]stages.AppendSize, 0, h.Batch)
			}
			marks = append(marks, stages.AppendSize{TS: header.TS, Weight: int64(header.Weight)})
		}
	}
	return emit(stages.Batch{Appends: marks, Watermark: ceiling})
}
