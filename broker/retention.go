package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/internal/base/retry"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const retentionInterval = 5 * time.Second

// retentionLoop proposes retain commands, which remove old records. It does so every 5 s, and at
// once if the deletion of a queue is unfinished. The loop only finds the queues with expired
// records. The state machine decides what to remove when it applies the command, from the log clock
// and the state at that point.
func (b *Broker) retentionLoop(ctx context.Context) {
	tick := time.NewTicker(retentionInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-b.state.DeleteDue():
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

// enforceRetention removes everything that is due, with one command after the other. If that takes
// long, it looks for more due queues every 5 s. If this node is not the leader, its disk is full or
// the outcome of a command is unknown, the rest is left for the next round.
func (b *Broker) enforceRetention(ctx context.Context) error {
	var line retentionLine
	var searched time.Time
	for {
		if b.opts.Now().Sub(searched).Abs() >= retentionInterval {
			if err := b.findDueQueues(&line); err != nil {
				return err
			}
			searched = b.opts.Now()
		}

		err := b.state.Read(func(r *state.Reader) error {
			line.add(r.UnfinishedDeletes()...)
			return nil
		})
		if err != nil || len(line.queues) == 0 {
			return err
		}

		retain := command.NewRetain(line.front())
		response, err := b.Propose(ctx, command.KindRetain, retain.Append(nil))
		if err != nil && (isRetriable(err) || ctx.Err() != nil) {
			return nil
		}
		if err != nil {
			return err
		}
		result, _ := response.(state.RetainResult)
		line.advance(retain.Queues, result)
	}
}

// findDueQueues finds the queues that have something to remove, and adds them to line.
func (b *Broker) findDueQueues(line *retentionLine) error {
	for from := record.QueueID(1); from != 0; {
		err := b.state.Read(func(r *state.Reader) (err error) {
			var due []record.QueueID
			due, from, err = r.DueForRetention(from, command.MaxRetainQueues)
			line.add(due...)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// retentionLine is the waiting line in which queues take turns at retention. One retain command
// removes a limited number of appends. A queue that uses up this limit goes to the end of the line.
// So however large its backlog is, the queue delays another queue by only one command.
type retentionLine struct {
	queues  []record.QueueID
	waiting map[record.QueueID]bool // the same queues, as a set
}

// retentionMaxQueues limits the queues of one command. Each queue needs a few lookups of sink
// entries.
const retentionMaxQueues = 64

// add appends the queues that are not in the line yet.
func (l *retentionLine) add(queues ...record.QueueID) {
	if l.waiting == nil {
		l.waiting = make(map[record.QueueID]bool)
	}
	for _, id := range queues {
		if !l.waiting[id] {
			l.waiting[id] = true
			l.queues = append(l.queues, id)
		}
	}
}

// front returns the queues for the next command. A command takes queue IDs only in ascending order,
// so the result ends where the line stops ascending. The line must not be empty.
func (l *retentionLine) front() []record.QueueID {
	n := 1
	for n < min(len(l.queues), retentionMaxQueues) && l.queues[n-1] < l.queues[n] {
		n++
	}
	return l.queues[:n]
}

// advance updates the line after a command for the queues in front was applied. It removes the
// queues that the command has finished. If the command reached its limit in a queue, that queue
// goes to the end of the line.
func (l *retentionLine) advance(front []record.QueueID, result state.RetainResult) {
	var stoppedAt record.QueueID
	for _, removal := range result {
		stoppedAt = max(stoppedAt, removal.StoppedAt)
	}
	for _, id := range front {
		l.queues = l.queues[1:]
		delete(l.waiting, id)
		if id == stoppedAt {
			l.add(id)
			return
		}
	}
}

// sweepLoop proposes sweep commands while this node leads and the state has work for them. A sweep
// continues work that was too much for the command that caused it. A sweep that leaves work behind
// triggers the next sweep. After an error, the next raft entry triggers another attempt.
func (b *Broker) sweepLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.state.SweepDue():
		}
		if b.node.IsLeader() {
			_, _ = b.Propose(ctx, command.KindSweep, nil)
		}
	}
}

// isRetriable reports whether a background proposal that failed with err should be retried later.
// Any other error is fatal.
func isRetriable(err error) bool {
	return errors.Is(err, raftnode.ErrNoLeader) || errors.Is(err, raftlog.ErrDiskFull) ||
		errors.Is(err, sinkapi.ErrOutcomeUnknown)
}

// logLostRecords logs how many records a command removed before a sink had read them. The lake
// reports the loss too, but only once the bucket is reachable.
func (b *Broker) logLostRecords(response any) {
	var removed state.RetainResult
	isDelete := false
	switch a := response.(type) {
	case state.RetainResult:
		removed = a
	case *state.DeleteResult:
		removed = a.RetainResult
		isDelete = true
	}

	for _, q := range removed {
		cause := "retention"
		if isDelete || q.Deleted {
			cause = "delete"
		}
		for _, l := range q.Lost {
			b.opts.Log.Warn().Str("queue", q.Queue).Str("sink", l.Sink).Int64("records", l.Records).Str("by", cause).
				Msg("records were removed before the sink read them")
		}
	}
}

// defaultRetentionInterval is how often the leader of a cluster calls SyncDefaultRetention.
const defaultRetentionInterval = 10 * time.Second

// SyncDefaultRetention stores the Options.DefaultRetention that a majority of the voters has, as the
// retention of the queues that are created from now on. This node's own value counts only as the vote
// of a voter. If the voters that respond within a second have no such majority, the stored default
// stays, and that is no error.
//
// A node calls SyncDefaultRetention once it is Ready, and before it accepts requests.
func (b *Broker) SyncDefaultRetention(ctx context.Context) error {
	agreed, found := b.node.MajorityRetention(ctx)
	if !found {
		return nil
	}

	want := state.DefaultRetention(agreed)
	var have state.DefaultRetention
	err := b.state.Read(func(r *state.Reader) (err error) {
		have, err = r.DefaultRetention()
		return err
	})
	if err != nil || have == want {
		return err
	}

	b.opts.Log.Warn().Int64("seconds", want.Seconds).Int64("bytes", want.Bytes).
		Int64("old_seconds", have.Seconds).Int64("old_bytes", have.Bytes).
		Msg("changing the default retention of new queues")
	_, err = b.Propose(ctx, command.KindKV, want.Command().Append(nil))
	return err
}

// defaultRetentionLoop finds a majority that no starting node has seen, because a voter did not
// respond then, or because the voters have changed since.
func (b *Broker) defaultRetentionLoop(ctx context.Context) {
	select {
	case <-b.Ready():
	case <-ctx.Done():
		return
	}

	for retry.Sleep(ctx, defaultRetentionInterval) == nil {
		if b.node.IsLeader() {
			_ = b.SyncDefaultRetention(ctx) // the next round tries again
		}
	}
}
