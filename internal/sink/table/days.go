package table

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"

	"queen/internal/sinkstate"
)

// The option sinkTableDays drops old days from a queue's table, so that a lifecycle rule of the bucket
// may delete their objects. The rule goes on while the queue is idle, paused or deleted, so the drops
// have to go on too.
//
// The owner of a queue drops days in each step of the table (iceberg.Publisher.DropBefore), so an idle
// table only has to be woken. A paused or deleted queue has no owner. Any node drops its days, as for
// `queen lake drop`. If several nodes do so at once, they write the same version.

// dropOldDays applies sinkTableDays.
func (s *Set) dropOldDays(ctx context.Context, tables []sinkstate.Table) {
	now := s.env.Log.SafeTime()
	var drops errgroup.Group
	drops.SetLimit(s.workers)

	for _, table := range tables {
		options := s.env.Queues.Options(table.Queue)
		if _, due := options.DropDue(table, now); !due {
			continue
		}
		if _, exists := s.env.Queues.Find(table.Queue); exists && options.Mirrored(s.env.Config.Selects(table.Queue)) {
			// After a restore, nothing is written before the check of the lake has passed.
			if q := s.get(table.Queue); q != nil && q.queue.Lease.Held() && q.queue.Owner.LakeChecked() {
				q.Wake()
			}
			continue
		}

		drops.Go(func() error {
			if _, err := s.dropDays(ctx, table.Queue, options.DropBefore(now), false); err != nil && ctx.Err() == nil {
				s.env.Reporter.Retrying("drop", fmt.Errorf("drop old days of queue %q: %w", table.Queue, err))
			}
			return nil
		})
	}
	_ = drops.Wait() // each drop reports its own error
}
