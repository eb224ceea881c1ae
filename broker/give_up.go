package broker

import (
	"context"
	"fmt"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// GiveUp gives up the records of a queue that no node can read (broker/state/give_up.go). That
// includes a deleted queue of the same name, which is kept for a sink's open window. If the request
// cannot be carried out, the error is a sinkstate.Refusal. The request can be repeated after any error.
func (b *Broker) GiveUp(
	ctx context.Context, tenant record.TenantID, req protocol.GiveUpRequest,
) (resp protocol.GiveUpResponse, err error) {
	queues, err := b.queuesNamed(ctx, tenant, req.Queue)
	if err != nil {
		return resp, err
	}

	resp = protocol.GiveUpResponse{Queue: req.Queue, DryRun: req.DryRun, Ranges: []protocol.GivenUpRange{}}
	var commands []command.GiveUp
	for _, id := range queues {
		appends, ranges, err := b.planGiveUp(ctx, id, req.Force)
		if err != nil {
			return resp, err
		}
		if len(appends) > 0 {
			commands = append(commands, command.GiveUp{Queue: id, Appends: appends})
			resp.Records += appends.Records()
			resp.Ranges = append(resp.Ranges, ranges...)
		}
	}

	if req.Records != 0 && req.Records != resp.Records {
		return resp, sinkstate.Refusef("the number of unreadable records is now %d, not %d, so nothing was given up: "+
			"try again", resp.Records, req.Records)
	}

	for i := 0; i < len(commands) && !req.DryRun && err == nil; i++ {
		err = refusalOf(b.Propose(ctx, command.KindGiveUp, commands[i].Append(nil)))
	}
	return resp, err
}

// queuesNamed is state.Reader.QueuesNamed on the current state. It refuses an unknown name.
func (b *Broker) queuesNamed(
	ctx context.Context, tenant record.TenantID, name string,
) (queues []record.QueueID, _ error) {
	if err := b.barrier(ctx); err != nil {
		return nil, err
	}

	err := b.state.Read(func(r *state.Reader) error {
		queues = r.QueuesNamed(tenant, name)
		return nil
	})
	if err == nil && len(queues) == 0 {
		err = sinkstate.Refusef("queue %q does not exist", name)
	}
	return queues, err
}

// planGiveUp returns the appends of a queue that no node can read, and their offsets for an operator.
func (b *Broker) planGiveUp(
	ctx context.Context, queue record.QueueID, force bool,
) (appends retention.GivenUp, ranges []protocol.GivenUpRange, _ error) {
	headers, err := b.repairer.Unrecoverable(ctx, queue, force)
	if err != nil {
		// The operator needs the reason, which is usually a member that cannot be asked.
		return nil, nil, fmt.Errorf("%w: %w", sinkstate.Refusal("nothing was given up"), err)
	}

	err = b.state.Read(func(r *state.Reader) error {
		var found []retention.Append
		for _, h := range headers {
			if r.Removed(queue).Keeps(h) {
				found = append(found, retention.AppendOf(h))
			}
		}
		if len(found) == 0 {
			return nil
		}

		appends = appends.With(found)
		for _, run := range appends.Merged() {
			name, _ := r.PartitionName(queue, run.Partition)
			ranges = append(ranges, protocol.GivenUpRange{Partition: name, From: run.Base, To: run.End - 1})
		}
		return r.CheckGiveUp(queue, len(appends))
	})
	return appends, ranges, err
}
