package api

import (
	"context"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// A pop that finds nothing proposes no pop command. To the state, a consumer that polls a quiet
// queue would therefore look like no consumer, and groupIdleSeconds would delete its group. So a
// pop first makes sure that its groups count as used for as long as it may wait. Most pops find
// that an earlier pop has seen to that (consume.Group.KeepAlive).

// maxWait returns how long the pop may wait for messages.
func (p *popRequest) maxWait() record.Micros {
	if !p.wait {
		return 0
	}
	return record.Micros(p.timeout.Microseconds())
}

// noteGroup must be called for the pop's group in each queue that the pop could get messages from.
func (p *popRequest) noteGroup(rd *state.Reader, queue record.QueueID, g *consume.Group) {
	p.canExpire = p.canExpire || g.CanExpire()
	if g.NeedsKeepAlive(rd.TTLClock() + p.maxWait()) {
		p.keepAlive = append(p.keepAlive, queue)
	}
}

// proposeKeepAlive stores the use of the group in the queues that noteGroup has collected. If that
// fails, the pop must fail: an empty response would tell the consumer that its group is safe.
func (s *server) proposeKeepAlive(ctx context.Context, poll *service.LongPoll, p *popRequest) error {
	queues := p.keepAlive
	p.keepAlive = nil
	for chunk := range slices.Chunk(queues, command.MaxKeepAliveQueues) {
		cmd := command.KeepAlive{Tenant: p.template.Tenant, Group: p.template.Group, Wait: p.maxWait(), Queues: chunk}
		err := p.retryDuringElection(poll, func() error {
			_, err := s.opts.Broker.Propose(ctx, command.KindKeepAlive, cmd.Append(nil))
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// catchUpPop is catchUp for a pop. It ends at the deadline of ctx, or when the client leaves.
func (s *server) catchUpPop(ctx context.Context, r *Request, poll *service.LongPoll, p *popRequest) error {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithDeadline(r.Context(), deadline)
	defer cancel()
	return p.retryDuringElection(poll, func() error { return s.catchUp(ctx) })
}

// retryDuringElection calls try. For a waiting pop, it repeats the call after a transient error,
// until the wait is over.
func (p *popRequest) retryDuringElection(poll *service.LongPoll, try func() error) error {
	for {
		err := try()
		if err == nil || !p.wait || !isTransient(err) || poll.IsOver() {
			return err
		}
		time.Sleep(popRetryDelay)
		if err := poll.Check(); err != nil {
			return err
		}
	}
}
