package service

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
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

// DeleteOptions say how DeleteQueues treats the records that are not in the lake yet.
type DeleteOptions struct {
	Wait       time.Duration // for the sinks to mirror them; a whole number of seconds
	IfLossless bool          // as in command.Delete
}

// DeleteQueues deletes up to 100 queues of the caller's tenant, with the offsets of their Kafka groups. It
// first waits until the sinks have mirrored the queues. If the call or the node ends during the wait, nothing
// is deleted. DeleteQueues checks no access level.
func (c *Call) DeleteQueues(names []string, opts DeleteOptions) []Deletion {
	ctx, cancel := context.WithTimeout(c.ctx, commandTimeout)
	defer cancel()

	gone, err := c.prepareDelete(ctx, names, opts.Wait)
	deletions := make([]Deletion, len(names))
	hadTopics := false
	for i, name := range names {
		if err == nil && !slices.Contains(gone, name) {
			topic, _ := c.findTopic(name) // if the state has failed, so does the delete
			hadTopics = hadTopics || topic != nil
			cmd := command.Delete{
				Tenant: c.tenantID, Queue: name, IfLossless: opts.IfLossless, CountsMirroredTopic: true,
			}
			deletions[i].DeleteResult, err = c.deleteQueue(ctx, cmd)
		}
		deletions[i].Err = err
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
