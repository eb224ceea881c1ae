package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"queen/broker/client"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
)

const (
	batchSize       = 500
	batchPartitions = 16
	// leaseTime is how long the partitions of a killed consumer stay blocked.
	leaseTime = 30 * time.Second
	// pollTime is how long a pop waits with Options.Follow, and so how long it takes to stop.
	pollTime = time.Second
)

// Options select the records.
type Options struct {
	Queue     string
	Group     string // a new group starts at the oldest record
	Partition string // empty means all
	Limit     int    // the most records; 0 means no limit
	Follow    bool   // wait for new records, instead of ending when none is available
}

// Run passes batches of records to handle, with the records of each partition in order. It acks a
// batch if handle returns nil. Otherwise it gives the batch back to the group, and returns the error.
// The lease is extended for as long as handle runs.
//
// When ctx ends, Run finishes the current batch, and returns ctx.Err(). Run fails if the queue does
// not exist, or is deleted meanwhile.
func Run(ctx context.Context, broker *adminclient.Client, opts Options, handle func([]Record) error) error {
	queue := queueCheck{broker: broker, name: opts.Queue}
	if err := queue.check(ctx); err != nil {
		return err
	}

	request := client.PopRequest{
		Queue:      opts.Queue,
		Group:      opts.Group,
		Partition:  opts.Partition,
		Batch:      batchSize,
		Partitions: batchPartitions,
		LeaseTime:  leaseTime,
		Raw:        true,
	}
	if opts.Follow {
		request.Wait = pollTime
	}

	// A cancelled pop could leave a lease behind, and a cancelled ack would repeat a batch.
	uncancelled := context.WithoutCancel(ctx)
	for count := 0; opts.Limit == 0 || count < opts.Limit; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if opts.Limit > 0 {
			request.Batch = min(batchSize, opts.Limit-count)
		}

		var lease client.Lease
		err := broker.Retry(ctx, func() (err error) {
			lease, err = broker.Pop(brokerhttp.Once(uncancelled), request)
			return err
		})
		switch {
		case err != nil:
			return cmp.Or(ctx.Err(), err)
		case len(lease.Messages) > 0:
			if err := process(uncancelled, broker, lease, handle); err != nil {
				if deleted := queue.check(ctx); errors.Is(deleted, errDeleted) { // a delete makes the ack fail
					return deleted
				}
				return err
			}
			count += len(lease.Messages)
		default: // a delete ends a waiting pop without messages
			err := broker.Retry(ctx, func() error { return queue.check(ctx) })
			if err != nil || !opts.Follow {
				return cmp.Or(ctx.Err(), err)
			}
		}
	}
	return nil
}

var errDeleted = errors.New("was deleted while it was being consumed")

// queueCheck keeps pops from creating a queue that is mistyped or deleted. A pop cannot be made
// conditional, so a delete just before a pop is noticed only afterwards.
type queueCheck struct {
	broker    *adminclient.Client
	name      string
	id        string // of the queue at the first check
	forbidden bool   // the token may only consume, so it cannot look for the queue
}

// check returns an error if the queue does not exist, or is not the one of the first check.
func (c *queueCheck) check(ctx context.Context) error {
	if c.forbidden {
		return nil
	}

	switch queue, err := c.broker.Queue(ctx, c.name); {
	case brokerhttp.HasStatus(err, http.StatusForbidden):
		c.forbidden = true
	case err != nil:
		return err
	case queue == nil && c.id == "":
		return adminclient.QueueNotFound(c.name)
	case queue == nil:
		return fmt.Errorf("queue %q %w", c.name, errDeleted)
	case c.id == "":
		c.id = queue.ID
	case c.id != queue.ID:
		return fmt.Errorf("queue %q %w, and exists again: a push or a pop has created it, "+
			"perhaps the last pop of this command", c.name, errDeleted)
	}
	return nil
}

// process passes the messages of a lease to handle, and ends the lease.
func process(ctx context.Context, broker *adminclient.Client, lease client.Lease, handle func([]Record) error) error {
	records := make([]Record, len(lease.Messages))
	for i, m := range lease.Messages {
		records[i] = newRecord(m.Record)
	}
	sortRecords(records)

	_, stop := broker.KeepAlive(ctx, lease, leaseTime) // if the lease expires, the ack reports that
	defer stop()

	if err := handle(records); err != nil {
		return errors.Join(err, broker.Ack(ctx, lease, lease.Acks(client.Released)...))
	}
	if err := broker.Ack(ctx, lease, lease.Acks(client.Completed)...); err != nil {
		return fmt.Errorf("the group may get the last %d record(s) again: %w", len(records), err)
	}
	return nil
}
