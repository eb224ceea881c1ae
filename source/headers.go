package source

import (
	"context"
	"time"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// DefaultBatchSize is the default for Headers.BatchSize.
const DefaultBatchSize = 1024

// Headers is the source of one pipeline run. It reads the append headers of one queue from From up
// to the watermark (the safe time minus Guard), and then ends.
type Headers struct {
	Log       sinkapi.Log
	Queue     record.QueueID
	From      record.Micros // the first timestamp to read: window.Cutter.From
	Guard     time.Duration // how far the watermark stays below the safe time
	BatchSize int           // maximum appends per batch; 0 means DefaultBatchSize

	// Drain stops the reading early when it is closed. What was already emitted is still processed.
	Drain <-chan struct{}
}

// Generate is the generator for stages.Source. Only the last batch carries the real watermark. The
// watermark of an earlier batch is the timestamp of its last append, because the next batch may
// have more appends with that timestamp. If Drain is already closed, Generate emits nothing.
func (h Headers) Generate(ctx context.Context, emit func(stages.Batch) error) error {
	if h.BatchSize <= 0 {
		h.BatchSize = DefaultBatchSize
	}
	if h.draining() {
		return nil
	}
	// Read the safe time before the headers, so that nothing below the watermark is missed.
	if err := h.emitBatches(ctx, h.Log.SafeTime().Add(-h.Guard), emit); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// draining reports whether Drain is closed.
func (h Headers) draining() bool {
	select {
	case <-h.Drain:
		return true
	default:
		return false
	}
}

// emitBatches emits the appends with From <= TS < watermark. If Drain is closed meanwhile,
// emitBatches returns early, without emitting the final watermark.
func (h Headers) emitBatches(ctx context.Context, watermark record.Micros, emit func(stages.Batch) error) error {
	var appends []stages.AppendSize
	if h.From < watermark {
		for header, err := range h.Log.Headers(ctx, h.Queue, h.From, watermark) {
			if err != nil {
				return err
			}
			if len(appends) == h.BatchSize {
				if err := emit(stages.Batch{Appends: appends, Watermark: appends[h.BatchSize-1].TS}); err != nil {
					return err
				}
				if h.draining() { // a long backlog must not hold up a drain
					return nil
				}
				appends = make([]stages.AppendSize, 0, h.BatchSize)
			}
			appends = append(appends, stages.AppendSize{TS: header.TS, Weight: int64(header.Weight)})
		}
	}

	return emit(stages.Batch{Appends: appends, Watermark: watermark})
}
