package broker

import (
	"cmp"
	"context"
	"slices"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// Acknowledgement selects losses of a sink. protocol.AcknowledgeRequest documents the fields.
type Acknowledgement struct {
	Tenant  record.TenantID
	Sink    string
	Problem protocol.LossProblem
	Queue   string
	Through record.Micros
}

// AcknowledgeLosses acknowledges the losses of one problem, in each queue whose last loss happened at or
// before a.Through. It returns the selected losses that are left, so with a time of 0 it only lists the
// losses. After an error, some losses may have been acknowledged.
//
// No call ends two problems. An operator who accepts that one queue has lost records has not agreed to
// give up the only copy of another queue.
func (b *Broker) AcknowledgeLosses(
	ctx context.Context, a Acknowledgement,
) (resp protocol.AcknowledgeResponse, _ error) {
	if err := b.barrier(ctx); err != nil {
		return resp, err
	}
	tallies, err := b.selectLosses(a)
	if err != nil {
		return resp, err
	}

	tallies = slices.DeleteFunc(tallies, func(t state.LossTally) bool {
		return t.Last > a.Through || lossProblem(t) != cmp.Or(a.Problem, protocol.LossRecords)
	})
	for _, owner := range []record.TenantID{record.ProxyTenant, a.Tenant} {
		if err := b.endTallies(ctx, owner, tallies, &resp); err != nil {
			return resp, err
		}
	}

	// The scan sees every loss up to this time, but perhaps not every later one.
	seen := b.state.Now()
	if tallies, err = b.selectLosses(a); err != nil {
		return resp, err
	}

	resp.Remaining = []protocol.Loss{}
	var last record.Micros
	for _, t := range tallies {
		resp.RemainingRecords += t.Records
		resp.RemainingWindows += t.Windows
		last = max(last, t.Last)
		if len(resp.Remaining) < protocol.MaxListedLosses {
			resp.Remaining = append(resp.Remaining, protocol.Loss{
				Queue:     t.Queue,
				Records:   t.Records,
				Problem:   lossProblem(t),
				Last:      t.Last.ISO(),
				Windows:   t.Windows,
				TableOnly: t.TableOnly,
			})
		}
	}
	if len(tallies) > 0 {
		resp.Through = min(last, seen).ISO()
	}
	return resp, nil
}

// selectLosses returns the sink's tallies of a.Problem and a.Queue, where those are set.
func (b *Broker) selectLosses(a Acknowledgement) ([]state.LossTally, error) {
	tallies, err := b.state.SinkLossTallies(a.Tenant, a.Sink)
	return slices.DeleteFunc(tallies, func(t state.LossTally) bool {
		return (a.Problem != "" && lossProblem(t) != a.Problem) || (a.Queue != "" && t.Queue != a.Queue)
	}), err
}

func lossProblem(t state.LossTally) protocol.LossProblem {
	switch {
	case t.Emptied:
		return protocol.LossEmptied
	case t.TableOnly:
		return protocol.LossTable
	}
	return protocol.LossRecords
}

// endTallies acknowledges those tallies whose KV entries belong to owner, and counts them in resp.
func (b *Broker) endTallies(
	ctx context.Context, owner record.TenantID, tallies []state.LossTally, resp *protocol.AcknowledgeResponse,
) error {
	for chunk := range slices.Chunk(tallies, kv.MaxOps) {
		batch := command.KV{Tenant: owner}
		var ended []state.LossTally
		for _, t := range chunk {
			if tenant, op := t.AcknowledgeOp(); tenant == owner {
				batch.Ops = append(batch.Ops, op)
				ended = append(ended, t)
			}
		}
		if len(ended) == 0 {
			continue
		}

		result, err := b.Propose(ctx, command.KindKV, batch.Append(nil))
		if err != nil {
			return err
		}
		for i, r := range result.(*kv.Outcome).Results {
			if r.Applied {
				resp.AcknowledgedRecords += ended[i].Records
				resp.AcknowledgedWindows += ended[i].Windows
			}
		}
	}
	return nil
}
