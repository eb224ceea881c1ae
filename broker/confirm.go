package broker

import (
	"context"

	"queen/broker/command"
	"queen/internal/sinkadmin"
	"queen/internal/sinkstate"
)

// Confirm gives the operator's answer to a cluster that is unconfirmed after a restore or a forced
// recovery (state.Recovery). For a copy, Confirm returns once the inherited sinks are removed; the leader
// finishes that work even if ctx ends first. The same answer may be repeated. Any other request to a
// cluster that is not unconfirmed fails with a sinkstate.Refusal, and changes nothing.
func (b *Broker) Confirm(ctx context.Context, answer sinkadmin.Answer) (resp sinkadmin.ConfirmResponse, _ error) {
	if answer != sinkadmin.AnswerOriginalStopped && answer != sinkadmin.AnswerCopy {
		return resp, sinkstate.Refusef("answer %.64q is neither %q nor %q",
			answer, sinkadmin.AnswerOriginalStopped, sinkadmin.AnswerCopy)
	}
	confirm := command.Confirm{Copy: answer == sinkadmin.AnswerCopy}
	result, err := b.Propose(ctx, command.KindConfirm, confirm.Append(nil))
	if err := refusalOf(result, err); err != nil {
		return resp, err
	}
	resp, _ = result.(sinkadmin.ConfirmResponse)
	for {
		changed := b.state.Changed()
		if b.state.Recovery().Removal == nil {
			return resp, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return resp, context.Cause(ctx)
		}
	}
}
