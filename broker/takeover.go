package broker

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file stores the state of a sink that has found windows in its lake (sinkstate.Takeover).

// IsNew implements sinkstate.Binder.
func (b *binder) IsNew(binding sinkstate.Binding) (isNew bool, _ error) {
	err := b.broker.state.Read(func(r *state.Reader) error {
		t, err := r.Takeover(b.tenant, binding.Name, binding.Location)
		// A backup has the options of all tenants, but a roster has only those of the default tenant.
		recovery := b.broker.state.Recovery()
		isRestored := recovery.Answer != "" && (recovery.Cause == "" || b.tenant == record.DefaultTenant)
		if err != nil || t.Lake != "" || isRestored {
			return cmp.Or(err, t.Check(b.tenant))
		}
		hasBegun, err := r.HasBegun(b.tenant, binding.Name)
		isNew = !hasBegun
		return err
	})
	return isNew, err
}

// Unconfirm implements sinkstate.Binder.
func (b *binder) Unconfirm(ctx context.Context, binding sinkstate.Binding, queue string) error {
	// Another node may have written the windows, and this node may not have applied their intent yet.
	if err := b.broker.barrier(ctx); err != nil {
		return err
	}
	if isNew, err := b.IsNew(binding); !isNew || err != nil {
		return err
	}

	t := sinkstate.Takeover{Location: binding.Location, Queue: queue}
	put, err := putTakeover(binding.Name, t)
	if err != nil {
		return err
	}
	// Only one node gets past the fence, so a slow node cannot undo a confirmation.
	fence := sinkapi.Op{
		Kind:     sinkapi.OpPut,
		Key:      state.FenceKey(binding.Name),
		Value:    []byte("{}"),
		Forever:  true,
		Expect:   &binding.Fence,
		Required: true,
	}
	_, conflict, err := b.broker.KV(b.tenant).Batch(ctx, []sinkapi.Op{fence, put})
	switch {
	case err != nil:
		return err
	case conflict == nil:
		return t.Check(b.tenant)
	}

	if isNew, err := b.IsNew(binding); !isNew || err != nil { // usually, another node has been faster
		return err
	}
	return errFenced
}

func putTakeover(sink string, t sinkstate.Takeover) (sinkapi.Op, error) {
	value, err := sinkapi.MarshalEntry(t)
	return sinkapi.Op{Kind: sinkapi.OpPut, Key: sinkstate.TakeoverKey(sink), Value: value, Forever: true}, err
}

// CheckSinksConfirmed returns a *sinkstate.UnconfirmedSinkError if a sink of a tenant is unconfirmed in this
// node's state.
func (b *Broker) CheckSinksConfirmed(tenant record.TenantID) error {
	takeovers, err := b.state.Takeovers(tenant)
	for _, sink := range slices.Sorted(maps.Keys(takeovers)) {
		if err := takeovers[sink].Check(tenant); err != nil {
			return err
		}
	}
	return err
}

// ConfirmSinks lets the unconfirmed sinks of a tenant begin. found is false if no sink of the tenant is or was
// unconfirmed. The caller must have caught up with the leader.
func (b *Broker) ConfirmSinks(
	ctx context.Context, tenant record.TenantID,
) (resp protocol.ConfirmResponse, found bool, _ error) {
	takeovers, err := b.state.Takeovers(tenant)
	if err != nil {
		return resp, false, err
	}

	resp = protocol.ConfirmResponse{Answer: protocol.AnswerOriginalStopped, Repeated: true, Tenant: tenant.String()}
	for _, sink := range slices.Sorted(maps.Keys(takeovers)) {
		t := takeovers[sink]
		if t.Confirmed {
			continue
		}

		t.Confirmed = true
		put, err := putTakeover(sink, t)
		if err == nil {
			_, _, err = b.KV(tenant).Batch(ctx, []sinkapi.Op{put})
		}
		if err != nil {
			return protocol.ConfirmResponse{}, true, err
		}
		resp.Repeated = false
	}
	return resp, len(takeovers) > 0, nil
}
