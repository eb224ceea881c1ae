package segment

import (
	"context"

	"queen/broker/state/retention"
	"queen/stages/record"
)

// verifyBatch is about how many appends Verify lists at once, which bounds its memory.
const verifyBatch = 1 << 16

// Verify reads the appends of an attached queue that are neither removed nor given up. It makes the
// same checks as Bodies, and returns the same errors.
func (s *Store) Verify(ctx context.Context, queue record.QueueID, removed retention.Removed) error {
	view := s.View(queue).Without(removed.GivenUp)
	for _, span := range removed.Live(record.Beginning, maxTimestamp) {
		if err := s.verifySpan(ctx, view, span); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) verifySpan(ctx context.Context, view View, span retention.Span) error {
	from := span.From
	verifyUpTo := func(before record.Micros) error {
		list, err := view.List(ctx, from, before)
		if err != nil {
			return err
		}
		from = before
		return s.Bodies(ctx, &list, list.Appends, func(int, record.Body) error { return nil })
	}

	n := 0
	for h, err := range view.Headers(span.From, span.To) {
		n++
		if err == nil && n%verifyBatch == 0 && h.TS > from {
			err = verifyUpTo(h.TS)
		}
		if err != nil {
			return err
		}
	}
	return verifyUpTo(span.To)
}
