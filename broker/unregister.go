package broker

import (
	"context"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/retry"
	"queen/internal/base/shell"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Retention and deletes wait for a sink only in the queues that its registration covers. So a
// request that ends a registration, or takes queues out of it, would let the next step destroy
// records that the lake lacks. Every such request calls PrepareUnregister first.

// Unregistration describes a request that may take queues out of the registration of a sink.
type Unregistration struct {
	Tenant record.TenantID
	Sink   string
	// Change returns the tenant's registrations as the request would leave them.
	Change func(sinkstate.Registrations) sinkstate.Registrations
	// Wait is how long the sink may take to mirror those queues. It is 0 if the sink is not running.
	Wait time.Duration
	// Abandon leaves the unmirrored records out of the lake, without a flush or a wait.
	Abandon bool
}

// UnmirroredError means that the lake lacks records that were stored before an Unregistration.
type UnmirroredError struct {
	Backlogs []state.Backlog // of the queues with such records, at least one
	// Steps is what an operator must do before even a running sink can mirror the records. It may be empty.
	Steps []string
}

// Error names the oldest record.
func (e *UnmirroredError) Error() string { return state.UnmirroredIn(e.Backlogs).String() }

// PrepareUnregister flushes the records that the queues of u have now, and waits until the sink has
// committed them. If some remain after u.Wait, the error is an *UnmirroredError. It is returned at
// once if the cluster is unconfirmed, a queue with such records is paused, or the bucket has lost some.
//
// left describes the records that were stored during the wait, or that u.Abandon gives up. It is nil
// if there are none. PrepareUnregister does not change the registration.
func (b *Broker) PrepareUnregister(ctx context.Context, u Unregistration) (left *sinkstate.Unmirrored, _ error) {
	if err := b.barrier(ctx); err != nil {
		return nil, err
	}
	through := b.state.Now()
	timeout := time.NewTimer(u.Wait)
	defer timeout.Stop()

	// A round reads every queue of the tenant, so the rounds become rarer.
	backoff := retry.Backoff{First: flushPollInterval, Max: 10 * flushPollInterval}
	isLast := u.Wait == 0
	for round := 0; ; round++ {
		backlogs, err := b.abandonedBy(u)
		if err != nil {
			return nil, err
		}
		earlier := slices.DeleteFunc(slices.Clone(backlogs), func(l state.Backlog) bool { return l.Owed() > through })
		if len(earlier) == 0 || u.Abandon {
			return state.UnmirroredIn(backlogs), nil
		}

		steps := b.stepsBeforeMirroring(u.Tenant, earlier)
		if isLast || len(steps) > 0 {
			return nil, &UnmirroredError{Backlogs: earlier, Steps: steps}
		}
		if round == 0 {
			if _, err := b.FlushSinks(ctx, u.Tenant, protocol.FlushRequest{Through: through + 1}); err != nil {
				return nil, err
			}
		}

		select {
		case <-time.After(backoff.Delay(round)):
		case <-timeout.C:
			isLast = true
		case <-b.Outage():
			return nil, raftnode.ErrNoLeader
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// ExcludeQueue makes the pause of a queue permanent. If the request cannot be carried out, the error is a
// sinkstate.Refusal or a *state.VersionError. The request can be repeated.
func (b *Broker) ExcludeQueue(ctx context.Context, c command.Exclude) error {
	return refusalOf(b.Propose(ctx, command.KindExclude, c.Append(nil)))
}

// Relation returns what a sink has to do with a queue, after all commands that were committed before the call.
func (b *Broker) Relation(
	ctx context.Context, tenant record.TenantID, sink, queue string,
) (relation sinkstate.Relation, _ error) {
	if err := b.barrier(ctx); err != nil {
		return "", err
	}
	err := b.state.Read(func(r *state.Reader) (err error) {
		relation, err = r.Relation(tenant, sink, queue)
		return err
	})
	return relation, err
}

// abandonedBy returns the backlogs that u would leave behind now.
func (b *Broker) abandonedBy(u Unregistration) ([]state.Backlog, error) {
	registered, err := b.state.Registrations(u.Tenant)
	before, found := registered.Find(u.Sink)
	if !found || err != nil {
		return nil, err
	}
	after, _ := u.Change(registered).Find(u.Sink)
	return b.state.Abandoned(u.Tenant, before, after)
}

// stepsBeforeMirroring returns UnmirroredError.Steps.
func (b *Broker) stepsBeforeMirroring(tenant record.TenantID, backlogs []state.Backlog) (steps []string) {
	if b.state.Recovery().Unconfirmed() {
		steps = append(steps, "confirm the cluster (see `queen cluster confirm --help`)")
	}
	if b.CheckSinksConfirmed(tenant) != nil {
		steps = append(steps, "follow the advice of `queen status` for the error sink_unconfirmed")
	}
	if i := slices.IndexFunc(backlogs, func(l state.Backlog) bool { return l.Relation == sinkstate.Paused }); i >= 0 {
		steps = append(steps, "end the pause of each queue, as in `"+sinkstate.ResumeCommand(backlogs[i].Queue)+"`"+
			sinkstate.AsTenant(tenant))
	}
	if i := slices.IndexFunc(backlogs, func(l state.Backlog) bool { return l.Rewound }); i >= 0 {
		steps = append(steps, "finish the remirror of "+shell.Quote(backlogs[i].Queue)+", as `queen status` explains")
	}
	if slices.ContainsFunc(backlogs, func(l state.Backlog) bool { return l.Emptied != retention.Forever }) {
		steps = append(steps, "follow the advice of `queen status` for the error lake_emptied")
	}
	return steps
}
