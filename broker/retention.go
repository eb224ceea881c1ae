package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/raftlog"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

const (
	retentionInterval   = 5 * time.Second
	retentionMaxAppends = 20_000 // appends examined per command: a few milliseconds
	retentionMaxSteps   = 1000   // commands or lookups per round; the rest waits
)

// retentionLoop proposes retention commands every 5 s. It only finds the queues with expired
// records. What is removed is decided when the command is applied, from the log clock and the state
// at that point.
func (b *Broker) retentionLoop(ctx context.Context) {
	tick := time.NewTicker(retentionInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if b.failure.Load() != nil {
			return
		}
		if !b.node.IsLeader() { // only the leader does this, for all nodes
			continue
		}
		if err := b.enforceRetention(ctx); err != nil && ctx.Err() == nil {
			b.fatal(fmt.Errorf("retention: %w", err))
			return
		}
	}
}

// enforceRetention removes everything that is due. If this node is not the leader, its disk is full
// or the outcome of a command is unknown, it leaves the rest to the next round.
func (b *Broker) enforceRetention(ctx context.Context) error {
	var from record.QueueID
	for range retentionMaxSteps {
		var due []record.QueueID
		var next record.QueueID
		err := b.state.Read(func(r *state.Reader) (err error) {
			due, next, err = r.DueForRetention(from, command.MaxRetainQueues)
			return err
		})
		if err != nil || len(due) == 0 && next == 0 {
			return err
		}
		from = next // partially processed queues are revisited after all others
		if len(due) == 0 {
			continue
		}
		_, err = b.Propose(ctx, command.KindRetain,
			command.Retain{MaxAppends: retentionMaxAppends, Queues: due}.Append(nil))
		if err != nil && (isRetriable(err) || ctx.Err() != nil) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isRetriable reports whether a background proposal that failed with err should be retried later.
// Any other error is fatal.
func isRetriable(err error) bool {
	return errors.Is(err, raftnode.ErrNoLeader) || errors.Is(err, raftlog.ErrDiskFull) ||
		errors.Is(err, sinkapi.ErrOutcomeUnknown)
}

// logLostRecords logs, once, the records that a command removed before a sink had read them. The
// window that reports them has to wait for the bucket.
func (b *Broker) logLostRecords(response any) {
	var removed state.RetainResult
	cause := "retention"
	switch a := response.(type) {
	case state.RetainResult:
		removed = a
	case *state.DeleteResult:
		removed = a.RetainResult
		cause = "delete"
	}
	for _, q := range removed {
		for _, l := range q.Lost {
			b.opts.Log.Warn().Str("queue", q.Queue).Str("sink", l.Sink).Int64("records", l.Records).Str("by", cause).
				Msg("records were removed before the sink read them")
		}
	}
}
