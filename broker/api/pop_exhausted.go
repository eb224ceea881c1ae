package api

import (
	"context"
	"fmt"

	"queen/broker/command"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
)

// giveUp acks a message that has reached its queue's deliveryLimit, instead of delivering it. The
// result is that of p.cmd, and has one claim (consume.Claim.Exhausted).
//
// If there is no room for the dead letter, the message stays leased. Pops then serve the other
// partitions, and come back to the message only once per lease time.
func (s *server) giveUp(ctx context.Context, r *Request, p *popRequest, result *state.PopResult) error {
	claim := &result.Claims[0]
	ack := consume.Ack{Offset: claim.From, Lease: p.cmd.Lease, Status: consume.Completed}
	if result.Queue.KeepsDeadLetters() {
		ack.Status = consume.DeadLetter
		ack.Error = fmt.Sprintf("deliveryLimit reached: delivered %d time(s) without being completed; "+
			"the message may crash its consumer, or take longer than its lease", claim.Attempt)
	}
	cmd := command.Ack{Tenant: p.cmd.Tenant, Cursors: []command.CursorAcks{
		{Group: p.cmd.Group, Partition: claim.Partition.ID, Acks: []consume.Ack{ack}},
	}}

	// One pop may give up many messages. Each dead letter has to pass the storage quota.
	r.Call.ReleaseStorage()
	var results state.AckResults
	// The proposal keeps the deadline of the pop. A client that disconnects does not cancel ctx.
	refusal, err := s.proposeAcks(ctx, r.Call, cmd.Cursors, func(context.Context) (err error) {
		if !command.ForbidsDeadLetters(cmd.Cursors) { // a rejected ack would end the lease
			results, err = service.Propose[state.AckResults](ctx, r.Call, command.KindAck, cmd.Append(nil))
		}
		return err
	})
	if err != nil {
		s.release(r, p)
		return err
	}

	if refusal == nil && (!anyAccepted(results) || results[0][0].Noop) {
		return nil // a late ack or a seek came first, or the raft entry had too many dead letters
	}
	line := r.Logger().Warn().Str("queue", p.cmd.Queue).Str("group", p.cmd.Group).
		Str("partition", claim.Partition.Name).Int64("offset", claim.From).Int("deliveries", claim.Attempt)
	if refusal != nil {
		line.Err(refusal).Msg("delivery limit reached, but no dead letter can be stored: the partition waits")
		return nil
	}
	line.Bool("dead_letter", results[0][0].DeadLettered).Msg("delivery limit reached, message given up")
	return nil
}
