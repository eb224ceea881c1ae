package sink

import (
	"context"

	"queen/encode/infer"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

// columnScanner finds the automatic columns of a pipeline's windows. A window is scanned before it is encoded,
// so the scan uses the workers, the memory and the permit that the encoder will use.
type columnScanner struct {
	out    *queueOutput
	queue  record.QueueID
	memory *reservation
}

// inferColumns implements commit.Options.InferColumns.
func (s columnScanner) inferColumns(
	ctx context.Context, w stages.Window, schema typed.Schema,
) (typed.Schema, error) {
	encoders := s.out.shared.encoders
	if err := acquire(ctx, encoders); err != nil {
		return schema, err
	}
	defer encoders.Release(1)

	workers := s.memory.workers(w.K)
	list := func(ctx context.Context) (record.Listing, error) {
		list, err := s.out.log.Preview(ctx, s.queue, s.out.cfg.Name, w.K, w.Start, w.End)
		if w.IsBacklog() {
			list.ReadAhead = workers
		}
		return list, err
	}

	window := infer.Window{
		List: list, Read: s.out.log.Bodies, Start: w.KeyStart, Now: s.out.log.SafeTime(), Workers: workers,
	}
	return infer.Extend(ctx, schema, window)
}
