package service

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/base/shell"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// DeleteWait is how long a delete waits for the sinks. With default settings they need up to 10 s,
// and the public clients give up after 30 s.
const DeleteWait = 20 * time.Second

// offsetCleanupTimeout limits the time that deleting topics spends on their offsets.
const offsetCleanupTimeout = 5 * time.Second

// Deletion is the outcome for one queue of DeleteQueues.
type Deletion struct {
	state.DeleteResult
	Err error
}

// DeleteMode says how DeleteQueues treats the records that are not in the lake yet.
type DeleteMode uint8

const (
	// DeleteLossless waits up to DeleteWait for the sinks. If a sink would still lose a record of a
	// queue, that queue stays, and its error has the code not_mirrored.
	DeleteLossless DeleteMode = iota
	// DeleteAtOnce neither waits nor refuses. The unmirrored records count as lost.
	DeleteAtOnce
)

// DeleteQueues deletes up to 100 queues of the caller's tenant, with the offsets of their Kafka groups. If
// the call or the node ends during the wait for the sinks, nothing is deleted. DeleteQueues checks no access
// level.
func (c *Call) DeleteQueues(names []string, mode DeleteMode) []Deletion {
	ctx, cancel := context.WithTimeout(c.ctx, commandTimeout)
	defer cancel()

	wait := DeleteWait
	if mode == DeleteAtOnce {
		wait = 0
	}
	gone, err := c.prepareDelete(ctx, names, wait)

	deletions := make([]Deletion, len(names))
	hadTopics := false
	for i, name := range names {
		if err == nil && !slices.Contains(gone, name) {
			topic, _ := c.findTopic(name) // if the state has failed, so does the delete
			hadTopics = hadTopics || topic != nil
			cmd := command.Delete{
				Tenant: c.tenantID, Queue: name, IfLossless: mode == DeleteLossless, CountsMirroredTopic: true,
			}
			deletions[i].DeleteResult, err = c.deleteQueue(ctx, cmd)
		}
		deletions[i].Err = err
		if deletions[i].KeptFor != "" {
			deletions[i].Err = c.notMirroredError(name, deletions[i].DeleteResult)
		}
	}

	if hadTopics && err == nil {
		// An error leaves unused entries behind. A new queue with the same name has other keys.
		_ = c.deleteUnusedOffsets(ctx)
	}
	return deletions
}

// prepareDelete calls Broker.PrepareDelete, but gives up when the node stops, because the node's
// sink stops too.
func (c *Call) prepareDelete(ctx context.Context, names []string, wait time.Duration) (gone []string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		select {
		case <-c.service.opts.Stop:
			cancel()
		case <-ctx.Done():
		}
	})
	return c.service.opts.Broker.PrepareDelete(ctx, c.tenantID, names, wait)
}

func (c *Call) deleteQueue(ctx context.Context, cmd command.Delete) (state.DeleteResult, error) {
	result, err := Propose[*state.DeleteResult](ctx, c, command.KindDelete, cmd.Append(nil))
	if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		c.Log().Warn().Str("queue", cmd.Queue).Err(err).Msg("queue may have been deleted")
	}
	if err != nil {
		return state.DeleteResult{}, err
	}
	if result.Existed {
		c.LogChange().Str("queue", cmd.Queue).Msg("queue deleted")
	}
	return *result, nil
}

// notMirroredError says why a lossless delete has kept a queue, and which steps let the next one succeed.
func (c *Call) notMirroredError(queue string, kept state.DeleteResult) error {
	arg := shell.Quote(queue)
	var first string
	if c.service.opts.Broker.State().Recovery().Unconfirmed() {
		first = "confirm the cluster (see `queen cluster confirm --help`), because no sink runs until then; "
	}
	takeovers, _ := c.service.opts.Broker.State().Takeovers(c.tenantID) // a failed state has failed the delete
	if takeovers[kept.KeptFor].Check(c.tenantID) != nil {
		first += "follow the advice of `queen status` for the error sink_unconfirmed; "
	}
	if kept.Paused {
		first += "end its pause with `" + sinkstate.ResumeCommand(queue) + "`; "
	}
	reason := "has not mirrored its newest records"
	if kept.Rewound {
		reason = "waits to mirror it again, so its lake may be empty by now"
		first += "finish its remirror, as `queen status` explains; "
	}
	if kept.Emptied {
		reason = "has lost windows in its bucket, and the queue may have the only copy of their records"
		first += "follow the advice of `queen status` for the error lake_emptied; "
	}
	return Errorf(protocol.CodeNotMirrored,
		"queue %q was not deleted, because sink %q %s. To keep them: "+
			"%sstop its producers and timers; run `queen sink flush %s`; and delete it again. "+
			"To lose those that the lake lacks, run `queen queue delete %[5]s --no-wait` (over HTTP, add ?wait=false)",
		queue, kept.KeptFor, reason, first, arg)
}

// deleteUnusedOffsets deletes the offsets in deleted queues, also those that earlier calls have left.
func (c *Call) deleteUnusedOffsets(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, offsetCleanupTimeout)
	defer cancel()
	offsets := c.Offsets()
	return offsets.Subscriptions(ctx, func(sub kafkastore.Subscription, topic string) error {
		if topic != "" {
			return nil
		}
		return offsets.Scan(ctx, kafkastore.QueuePrefix(sub.Queue), func(page []kafkastore.Offset) error {
			_, err := c.changeKafkaEntries(ctx, kafkastore.Deletions(page)...)
			return err
		})
	})
}
