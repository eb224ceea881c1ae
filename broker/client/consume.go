package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/brokerhttp"
)

// The defaults of Consume.
const (
	defaultLeaseTime = 30 * time.Second
	defaultWait      = 30 * time.Second
)

// How long Consume still waits for a response after its context has ended. A cancelled pop could leave
// a lease behind, and a cancelled ack would repeat a batch.
const (
	popGrace = time.Second
	ackGrace = 5 * time.Second
)

const (
	// ackInterval is how often Consume acks the completed messages of a batch that is still being handled.
	ackInterval = 2 * time.Second
	// firstFailureDelay and maxFailureDelay bound the wait before a failure is acked. The broker delivers a failed
	// message again at once, so without a wait, a short outage would use up the message's retries.
	firstFailureDelay = time.Second
	maxFailureDelay   = 8 * time.Second
	// maxLeases limits the leases of one Consume, of which all but one only wait with failed messages.
	maxLeases = 32
	// maxFailingPartitions limits the memory of consumer.delays.
	maxFailingPartitions = 10_000
)

// Consume passes the messages of a group to handle, one at a time, until ctx ends or the broker refuses the
// consumer, for example because of its token. To work on several partitions at once, call Consume from several
// goroutines. Wait and LeaseTime are 30 s by default and at least 1 s. AutoAck is not allowed.
//
// A message is completed if handle returns nil. Consume acks completed messages every 2 s and after each batch.
// After a crash, the others are delivered again, so handle must tolerate repeats.
//
// If handle returns an error, the message's partition pauses while the other partitions go on. The message is then
// delivered again, and becomes a dead letter after the queue's retryLimit. The pause is 1 s, doubles with each
// failure in the partition up to 8 s, and is reset by any success. If the broker cannot store the dead letter, it
// keeps delivering the message. While 32 batches contain a paused partition, Consume pops no further batch.
//
// A panic is not recovered. The queue's deliveryLimit ends the deliveries of a message that crashes its consumer.
//
// Consume waits for a broker that is down, not started yet or out of space, and reports that to Options.Warn. It
// does not wait if its first connection fails with a certificate error. It extends its lease while handle runs. If
// the lease ends nevertheless, so does the context of handle.
//
// When ctx ends, Consume acks what it has handled, releases the rest to the group, and returns ctx.Err(). Released
// messages count towards the queue's deliveryLimit.
func (c *Client) Consume(ctx context.Context, request PopRequest, handle func(context.Context, Message) error) error {
	if request.AutoAck {
		return errors.New("a consumer acks after its work: unset AutoAck, or call Pop instead of Consume")
	}
	request.Wait = max(cmp.Or(request.Wait, defaultWait), time.Second)
	request.LeaseTime = time.Duration(seconds(cmp.Or(request.LeaseTime, defaultLeaseTime))) * time.Second

	running, fail := context.WithCancelCause(ctx)
	co := consumer{client: c, request: request, handle: handle, fail: fail, delays: map[string]time.Duration{}}
	defer co.ackers.Wait() // even a panic must not repeat what is done
	defer fail(nil)

	co.run(running)
	return cmp.Or(ctx.Err(), context.Cause(running))
}

// consumer is one call of Consume. The caller's goroutine pops and handles. Each lease also gets a goroutine that
// acks, which continues beside the next pops while the lease waits with a failed message.
type consumer struct {
	client  *Client
	request PopRequest
	handle  func(context.Context, Message) error
	fail    context.CancelCauseFunc // ends the call with an error
	ackers  sync.WaitGroup
	delays  map[string]time.Duration // the last pause of each partition that has failed since the last success
}

// outcome is the ack of a message. A failure must not be sent before due.
type outcome struct {
	Ack
	due time.Time
}

func (co *consumer) run(ctx context.Context) {
	popping, cancel := withGrace(ctx, popGrace)
	defer cancel()

	leases := make(chan struct{}, maxLeases)
	for leases <- struct{}{}; ctx.Err() == nil; leases <- struct{}{} {
		var lease Lease
		err := co.persist(ctx, func() (err error) {
			lease, err = co.client.Pop(brokerhttp.Once(popping), co.request)
			return err
		})
		if err != nil {
			co.fail(err)
		}
		if len(lease.Messages) > 0 {
			co.process(ctx, lease, func() { <-leases })
		} else {
			<-leases
		}
	}
}

// persist repeats a request until it succeeds, the broker refuses it for good, or ctx ends. It warns once a minute.
func (co *consumer) persist(ctx context.Context, attempt func() error) error {
	conn := co.client.conn()
	var warned time.Time
	for n := 0; ; n++ {
		err := attempt()
		if ctx.Err() != nil || (!conn.IsTemporary(ctx, err) && !brokerhttp.IsDown(err) && !isOutOfSpace(err)) {
			return err
		}
		if time.Since(warned) >= time.Minute {
			conn.Warn(fmt.Errorf("%w; waiting for the broker", err))
			warned = time.Now()
		}
		if retry.Sleep(ctx, conn.RetryDelay(err, n)) != nil {
			return err
		}
	}
}

func isOutOfSpace(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && (e.Code == protocol.CodeStorageFull || e.Code == protocol.CodeStorageQuota ||
		e.Code == protocol.CodePushBlocked)
}

// process passes the messages of a lease to the handler. It returns when all but the failed ones are acked, and
// calls ended when those are acked too.
func (co *consumer) process(ctx context.Context, lease Lease, ended func()) {
	// The lease outlives ctx, until the running handler has returned and the acks are sent.
	leased, stopExtending := co.client.KeepAlive(context.WithoutCancel(ctx), lease, co.request.LeaseTime)
	a := acker{consumer: co, lease: Lease{ID: lease.ID, Group: lease.Group}, stopExtending: stopExtending}
	outcomes := make(chan outcome, len(lease.Messages))
	acked := make(chan struct{})
	co.ackers.Go(func() {
		defer ended()
		a.run(ctx, outcomes, acked)
	})

	handling, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(leased, func() { cancel(ErrLeaseEnded) })
	co.handleAll(handling, lease.Messages, outcomes)
	<-acked
}

// handleAll sends the outcomes of messages, and closes the channel.
func (co *consumer) handleAll(ctx context.Context, messages []Message, outcomes chan<- outcome) {
	defer close(outcomes)
	stopped := map[string]bool{} // the partitions whose remaining messages will be delivered again
	for _, m := range messages {
		if !stopped[m.PartitionID] {
			o := co.handleOne(ctx, m)
			stopped[m.PartitionID] = o.Status != Completed
			outcomes <- o
		}
	}
	if errors.Is(context.Cause(ctx), ErrLeaseEnded) {
		co.client.conn().Warn(fmt.Errorf("a batch was interrupted: %w", ErrLeaseEnded))
	}
}

func (co *consumer) handleOne(ctx context.Context, m Message) outcome {
	err := ctx.Err()
	if err == nil {
		err = co.handle(ctx, m)
	}
	switch {
	case err == nil:
		clear(co.delays)
		return outcome{Ack: Ack{Message: m, Status: Completed}}
	case ctx.Err() != nil: // an interruption is not the message's fault
		return outcome{Ack: Ack{Message: m, Status: Released}}
	}

	delay := maxFailureDelay
	if len(co.delays) < maxFailingPartitions {
		delay = min(max(2*co.delays[m.PartitionID], firstFailureDelay), maxFailureDelay)
		co.delays[m.PartitionID] = delay
	}
	co.client.conn().Warn(fmt.Errorf("handle offset %d of partition %q: %w", m.Offset, m.Partition, err))
	return outcome{Ack: Ack{Message: m, Status: Failed, Error: err.Error()}, due: time.Now().Add(delay)}
}

// acker sends the acks of one lease.
type acker struct {
	*consumer
	lease         Lease
	stopExtending func()
}

// run acks the outcomes, and ends the lease. It closes acked when only failures are left. Those are acked in one
// request, when the batch is handled and the last one is due.
func (a *acker) run(ctx context.Context, outcomes <-chan outcome, acked chan<- struct{}) {
	defer a.stopExtending()
	ticker := time.NewTicker(ackInterval)
	defer ticker.Stop()

	var done, failed []Ack
	var due time.Time
	for more := true; more; {
		var o outcome
		select {
		case o, more = <-outcomes:
		case <-ticker.C:
		}

		switch o.Status {
		case Completed, Released:
			done = append(done, o.Ack)
		case Failed:
			failed = append(failed, o.Ack)
			due = slices.MaxFunc([]time.Time{due, o.due}, time.Time.Compare)
		default:
			a.send(ctx, done)
			done = nil
		}
	}
	close(acked)

	_ = retry.Sleep(ctx, max(time.Until(due), 0)) // cancelling ends the wait
	a.send(ctx, failed)
}

// send sends acks. If the broker rejects one or cannot store its dead letter, it delivers the message again.
func (a *acker) send(ctx context.Context, acks []Ack) {
	if len(acks) == 0 {
		return
	}
	acking, cancel := withGrace(ctx, ackGrace)
	defer cancel()

	// No lease expires while the cluster is down, so an ack can succeed after an outage of any length.
	conn := a.client.conn()
	err := a.client.Ack(acking, a.lease, acks...)
	for conn.IsTemporary(acking, err) {
		a.stopExtending()                                // a consumer that cannot ack must not keep its partitions
		_ = retry.Sleep(acking, conn.RetryDelay(err, 0)) // the ack fails too if its context has ended
		err = a.client.Ack(acking, a.lease, acks...)
	}
	if err == nil {
		return
	}

	conn.Warn(fmt.Errorf("up to %d message(s) may be delivered again: %w", len(acks), err))
	if !errors.Is(err, ErrAckRejected) && !isOutOfSpace(err) && acks[0].Status != Failed {
		a.fail(err)
	}
}

// withGrace returns a context that ends some time after ctx.
func withGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	later, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	return later, func() {
		stop()
		cancel()
	}
}
