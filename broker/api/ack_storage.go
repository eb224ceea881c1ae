package api

import (
	"context"
	"errors"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/sinkapi"
)

// refusalDelay delays the response if a dead letter was refused and no ack of the request
// succeeded. The failed message is delivered again at once. Without the delay, its consumer would
// pop and fail the message thousands of times per second.
//
// Keeping the message leased would not be a safe alternative. The consumer could complete the next
// message, and the group's cursor would then pass the failed message without a dead letter.
const refusalDelay = time.Second

// proposeAcks calls propose, which proposes a command with these acks.
//
// A dead letter is a copy of its message, and takes space. No dead letter may be stored if the
// tenant is blocked or the disk is full, but acks that store nothing must still work. Only the
// state machine can tell the two apart, because it knows which messages have reached their retry
// limit. So the acks are then proposed with a flag that forbids dead letters, and refusal is the
// reason for the flag. An ack also gets the flag if its message cannot be read (ack_check.go).
func (s *server) proposeAcks(
	ctx context.Context, call *service.Call, cursors []command.CursorAcks, propose func(context.Context) error,
) (refusal, err error) {
	if !command.MayStoreDeadLetters(cursors) {
		return nil, propose(ctx)
	}

	endTurn, err := call.AwaitDeadLetterTurn(ctx)
	if err != nil {
		return nil, err
	}
	defer endTurn()

	refusal = call.CheckStorage(ctx)
	if refusal == nil {
		unreadable := s.forbidUnreadableLetters(ctx, call, cursors)
		// The broker checks for disk space on this node and on the leader. It reserves space for
		// the dead letters until the proposal ends. A client that disconnects must therefore not
		// end the proposal early.
		refusal = propose(context.WithoutCancel(ctx))
		if !errors.Is(refusal, raftlog.ErrDiskFull) || errors.Is(refusal, sinkapi.ErrOutcomeUnknown) {
			return unreadable, refusal
		}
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
