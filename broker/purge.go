package broker

import (
	"context"
	"errors"
	"strings"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// purgeMaxCommands limits the commands of one call of PurgeTenant.
const purgeMaxCommands = 32

// ErrSinkActive means that a sink of the tenant has not stopped yet, or that the sink's node has
// failed and its sink leases have not expired yet.
var ErrSinkActive = errors.New("a sink still has a lease or a presence entry")

// PurgeTenant removes a bounded part of a tenant's KV entries and queues, and reports whether all
// its entries and queues are gone from this node's state. If there is nothing to remove, no command
// is proposed. Calls may run concurrently on any nodes. PurgeTenant does not prevent new writes.
//
// While a sink may be writing a window, PurgeTenant removes nothing and returns ErrSinkActive. A
// purge at that point would leave objects without a manifest in the lake.
func (b *Broker) PurgeTenant(ctx context.Context, tenant record.TenantID) (done bool, err error) {
	err = b.state.ScanDocuments(tenant, sinkNamespace, "", func(_ *state.Reader, entry kv.Entry) error {
		// Of a sink's entries, only sink leases, presence entries and flush requests expire.
		if entry.Expires != kv.Never {
			return ErrSinkActive
		}
		return nil
	})
	if err != nil {
		return false, err
	}

	var kind command.Kind
	for range purgeMaxCommands {
		var names []kv.Name
		// Queues are deleted after the KV entries. A search after each queue command would step over
		// all the deleted keys again.
		searches := kind != command.KindDelete && kind != command.KindRetain
		if searches {
			if names, err = b.state.DocumentNames(ctx, tenant, kv.MaxOps); err != nil {
				return false, err
			}
		}

		var body []byte
		err = b.state.Read(func(r *state.Reader) (err error) {
			kind, body, err = nextPurgeCommand(r, tenant, names)
			return err
		})
		if err == nil && body == nil && !searches { // the delete of a queue with protections leaves an entry
			continue
		}
		if err != nil || body == nil {
			return err == nil, err
		}

		if _, err := b.Propose(ctx, kind, body); err != nil {
			return false, err
		}
	}
	return false, nil
}

// nextPurgeCommand returns a command that removes some of a tenant's data. body is nil if no data
// is left. names lists the first few of the tenant's remaining KV entries.
//
// Sink registrations and KV entries are removed before the queues. Once the sinks' entries are
// gone, deleting a queue does not keep the queue for an open window, and does not list its records
// as lost.
func nextPurgeCommand(
	r *state.Reader, tenant record.TenantID, names []kv.Name,
) (kind command.Kind, body []byte, err error) {
	unregister, err := r.RegistrationOps(tenant, func(sinkstate.Registrations) sinkstate.Registrations { return nil })
	if err != nil {
		return 0, nil, err
	}
	if len(unregister) > 0 {
		return command.KindKV, command.KV{Tenant: record.ProxyTenant, Ops: unregister}.Append(nil), nil
	}

	if len(names) > 0 {
		// A KV delete ignores expired entries, so an expire command has to remove them.
		expire, err := r.ExpireAmong(tenant, names)
		if err != nil || len(expire.Documents) > 0 {
			return command.KindExpire, expire.Append(nil), err
		}

		ops := make([]kv.Op, len(names))
		for i, name := range names {
			ops[i] = kv.Op{Kind: kv.Delete, NS: name.NS, Key: name.Key}
		}
		return command.KindKV, command.KV{Tenant: tenant, Ops: ops}.Append(nil), nil
	}

	if queues := r.Queues(tenant); len(queues) > 0 {
		return command.KindDelete, command.Delete{Tenant: tenant, Queue: queues[0].Name}.Append(nil), nil
	}
	if hidden := r.HiddenQueueIDs(tenant); len(hidden) > 0 {
		return command.KindRetain, command.NewRetain(hidden[:1]).Append(nil), nil
	}

	tallies, err := r.PurgeTalliesOps(tenant)
	if err != nil || len(tallies) > 0 {
		return command.KindKV, command.KV{Tenant: record.ProxyTenant, Ops: tallies}.Append(nil), err
	}

	// Only the ranges of lost records can be left now, and only the commit of a window removes such
	// ranges. So write an intent and a commit pointer that cover all the ranges. The next command
	// deletes both entries again.
	key := r.PointerWithLosses(tenant)
	if key == "" {
		return 0, nil, nil
	}

	end := r.SafeTime() + 1
	intent, intentErr := sinkapi.MarshalEntry(sinkapi.Intent{K: 1, End: end})
	pointer, pointerErr := sinkapi.Pointer{K: 1, End: end}.Encode()
	if err := errors.Join(intentErr, pointerErr); err != nil {
		return 0, nil, err
	}

	intentKey := strings.TrimSuffix(key, "committed") + "intent"
	ops := []kv.Op{
		{Kind: kv.Put, NS: sinkNamespace, Key: intentKey, Value: intent, Forever: true},
		{Kind: kv.Put, NS: sinkNamespace, Key: key, Value: pointer, Forever: true},
	}
	return command.KindKV, command.KV{Tenant: tenant, Ops: ops}.Append(nil), kv.Validate(ops)
}
