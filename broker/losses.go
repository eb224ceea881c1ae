package broker

import (
	"context"
	"slices"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkadmin"
	"queen/stages/record"
)

// AcknowledgeLosses acknowledges a sink's losses from each queue whose last loss happened at or
// before the time through, on the log clock. It returns the losses that are left, so with a time of
// 0 it only lists the losses. After an error, some losses may have been acknowledged.
func (b *Broker) AcknowledgeLosses(
	ctx context.Context, tenant [16]byte, sink string, through record.Micros,
) (resp sinkadmin.AcknowledgeResponse, _ error) {
	if err := b.barrier(ctx); err != nil {
		return resp, err
	}
	tallies, err := b.state.SinkLossTallies(tenant, sink)
	if err != nil {
		return resp, err
	}
	tallies = slices.DeleteFunc(tallies, func(t state.LossTally) bool { return t.Last > through })
	for batch := range slices.Chunk(tallies, kv.MaxOps) {
		deletes := command.KV{Tenant: state.RegistrationTenant}
		for _, t := range batch {
			deletes.Ops = append(deletes.Ops, t.AcknowledgeOp())
		}
		result, err := b.Propose(ctx, command.KindKV, deletes.Append(nil))
		if err != nil {
			return resp, err
		}
		for i, r := range result.(*kv.Outcome).Results {
			if r.Applied {
				resp.AcknowledgedRecords += batch[i].Records
			}
		}
	}

	// The scan sees every loss up to this time, but perhaps not every later one.
	seen := b.state.Now()
	if tallies, err = b.state.SinkLossTallies(tenant, sink); err != nil {
		return resp, err
	}
	resp.Remaining = []sinkadmin.Loss{}
	var last record.Micros
	for _, t := range tallies {
		resp.RemainingRecords += t.Records
		last = max(last, t.Last)
		if len(resp.Remaining) < sinkadmin.MaxListedLosses {
			loss := sinkadmin.Loss{Queue: t.Queue, Records: t.Records, Last: t.Last.ISO(), TableOnly: t.TableOnly}
			resp.Remaining = append(resp.Remaining, loss)
		}
	}
	if len(tallies) > 0 {
		resp.Through = min(last, seen).ISO()
	}
	return resp, nil
}
