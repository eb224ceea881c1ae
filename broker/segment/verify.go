package segment

import (
	"context"
	"math"

	"queen/stages/record"
)

// verifyBatch is about how many appends Verify lists at once, which bounds its memory.
const verifyBatch = 1 << 16

// Verify reads every append of an attached queue. It makes the same checks as Bodies, and returns
// the same errors.
func (s *Store) Verify(ctx context.Context, queue record.QueueID) error {
	view := s.View(queue)
	from := record.Beginning
	verifyUpTo := func(before record.Micros) error {
		list, err := view.List(ctx, from, before)
		if err != nil {
			return err
		}
		from = before
		return s.Bodies(ctx, &list, list.Appends, func(int, record.Body) error { return nil })
	}
	n := 0
	for h, err := range view.Headers(record.Beginning, math.MaxInt64) {
		n++
		if err == nil && n%verifyBatch == 0 && h.TS > from {
			err = verifyUpTo(h.TS)
		}
		if err != nil {
			return err
		}
	}
	return verifyUpTo(math.MaxInt64)
}
