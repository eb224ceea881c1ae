package api

import (
	"context"
	"errors"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/consume"
	"queen/broker/raftlog"
	"queen/broker/state"
	"queen/stages/sinkapi"
)

// refusalDelay holds back the response to acks that achieved nothing because a dead letter was
// refused. The message is delivered again at once, so its consumer would otherwise pop and fail the
// message thousands of times per second. Keeping the lease instead is not safe: the consumer could
// complete the next message, and the cursor would pass the failed message without a dead letter.
const refusalDelay = time.Second

// proposeAcks calls propose, which proposes a command with these acks.
//
// A dead letter is a copy of its message, so none may be stored for a blocked tenant or on a full
// disk. But only apply knows whether a failed message has reached its retry limit, and the other
// acks must still work. So in these cases the acks are proposed with a flag that forbids dead
// letters, and refusal says why.
func (s *server) proposeAcks(
	ctx context.Context, cursors []command.CursorAcks, propose func(context.Context) error,
) (refusal, err error) {
	if !command.MayStoreDeadLetters(cursors) {
		return nil, propose(ctx)
	}
	endTurn, err := s.awaitDeadLetterTurn(ctx)
	if err != nil {
		return nil, err
	}
	defer endTurn()
	refusal = s.checkStorage(ctx)
	if refusal == nil {
		// The broker checks for disk space, here and on the leader, and holds space for the dead
		// letters until the proposal ends. A client that disconnects must therefore not end the
		// proposal early.
		refusal = propose(context.WithoutCancel(ctx))
		if !errors.Is(refusal, raftlog.ErrDiskFull) || errors.Is(refusal, sinkapi.ErrOutcomeUnknown) {
			return nil, refusal
		}
	}
	if s.opts.Broker.State().ClusterVersion() < command.BoundedWorkVersion {
		return nil, refusal
	}
	for _, c := range cursors {
		for i := range c.Acks {
			if a := &c.Acks[i]; a.MayStoreDeadLetter() {
				a.NoDeadLetter = true
				a.Error = "" // the text is only for the dead letter, and would fill the raft log
			}
		}
	}
	return refusal, propose(ctx)
}

// awaitDeadLetterTurn limits how many requests of a tenant may store dead letters at once. An ack
// of 100 bytes can copy 64 MiB. A thousand such acks would overrun the tenant's storage quota, and
// claim all free disk space while the pushes of other tenants have to wait.
func (s *server) awaitDeadLetterTurn(ctx context.Context) (endTurn func(), err error) {
	if s.opts.Quotas == nil {
		return func() {}, nil
	}
	tenant := s.opts.Quotas.Tenant(callerOf(ctx).tenantID)
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return tenant.EndCopy, tenant.BeginCopy(ctx)
}

// refusedDeadLetter reports whether an ack was rejected because it could not store its dead letter.
func refusedDeadLetter(results state.AckResults) bool {
	return slices.ContainsFunc(slices.Concat(results...), func(r consume.AckResult) bool {
		return r.Rejection == consume.DeadLetterRefused
	})
}

// anyAccepted reports whether any ack has succeeded.
func anyAccepted(results state.AckResults) bool {
	return slices.ContainsFunc(slices.Concat(results...), func(r consume.AckResult) bool { return r.Rejection == 0 })
}
