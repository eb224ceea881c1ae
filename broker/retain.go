package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

const (
	retainEvery = 5 * time.Second
	retainMost  = 20_000 // appends that one command may look at: a few milliseconds
	retainTimes = 1000   // commands or look-ups per round: the rest waits for the next round
)

// retainLoop proposes retain commands every 5 s. The loop only finds queues with something to
// remove. What is removed is decided when the command is applied, by the log clock and the rows at
// that moment.
func (b *Broker) retainLoop(ctx context.Context) {
	tick := time.NewTicker(retainEvery)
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
		if !b.node.Leads() { // only the leader does this, for all nodes
			continue
		}
		if err := b.retain(ctx); err != nil && ctx.Err() == nil {
			b.fatal(fmt.Errorf("retention: %w", err))
			return
		}
	}
}

// retain removes everything that is due now. If this node does not lead, its disk is full or the
// outcome of a command is unclear, it stops: the next round tries again.
func (b *Broker) retain(ctx context.Context) error {
	var from record.QueueID
	for range retainTimes {
		var due []record.QueueID
		var next record.QueueID
		err := b.state.Read(func(r *state.Reader) (err error) {
			due, next, err = r.Due(from, command.MaxRetain)
			return err
		})
		if err != nil || len(due) == 0 && next == 0 {
			return err
		}
		from = next // queues from which the last command left something are tried again after all others
		if len(due) == 0 {
			continue
		}
		_, err = b.Propose(ctx, command.KindRetain, command.Retain{Most: retainMost, Queues: due}.Append(nil))
		if err != nil && (nextRound(err) || ctx.Err() != nil) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// nextRound says whether a command with this error should be tried again in the next round, in five
// seconds. Any other error ends the node.
func nextRound(err error) bool {
	return errors.Is(err, raftnode.ErrNoLeader) || errors.Is(err, raftnode.ErrDiskFull) ||
		errors.Is(err, sinkapi.ErrOutcomeUnknown)
}

// logLostRecords logs, once, the records that a command removed before a sink had read them. The
// window that reports them may come much later, or never.
func (b *Broker) logLostRecords(answer any) {
	var went state.Retained
	by := "retention"
	switch a := answer.(type) {
	case state.Retained:
		went = a
	case *state.Deleted:
		went = a.Retained
		by = "delete"
	}
	for _, q := range went {
		for _, l := range q.Lost {
			b.o.Log.Warn().Str("queue", q.Queue).Str("sink", l.Sink).Int64("records", l.Records).Str("by", by).
				Msg("records were removed before the sink read them")
		}
	}
}
