package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A registration says which queues a sink mirrors, and where to. All registrations of a tenant are
// one KV entry, whose key is the tenant's UUID. These entries belong to the control plane's tenant,
// which no client can reach. The control plane keeps its sink settings under the same tenant, so it
// can change a sink and its registration in one batch.
const registrationNamespace = "sinks"

// registrationEntry is the parsed KV entry of a tenant. version is 0 if the tenant has no entry.
type registrationEntry struct {
	version uint64
	sinks   sinkstate.Registrations
}

// readRegistrations returns a tenant's entry. Retention reads the entry for every queue, and the
// entry may name thousands of queues, so each version is parsed only once.
func (r sinkReader) readRegistrations() (registrationEntry, error) {
	key := r.tenant.String()
	doc, ok, err := kv.Find(r.tx, record.ProxyTenant, r.s.meta.now, r.s.meta.ttlNow, registrationNamespace, key)
	if !ok || err != nil {
		r.s.registrations.Delete(r.tenant)
		return registrationEntry{}, err
	}

	cached, ok := r.s.registrations.Load(r.tenant)
	if ok && cached.(registrationEntry).version == doc.Version {
		return cached.(registrationEntry), nil
	}

	entry := registrationEntry{version: doc.Version}
	if json.Unmarshal(doc.Value, &entry.sinks) != nil {
		// Treat a damaged entry as empty, because returning an error would stop every node. The
		// next registration replaces the entry.
		entry.sinks = nil
	}
	r.s.registrations.Store(r.tenant, entry)
	return entry, nil
}

// Registrations returns the registered sinks of a tenant. The caller must not modify them.
func (r *Reader) Registrations(tenant record.TenantID) (sinkstate.Registrations, error) {
	entry, err := r.sinkReader(tenant).readRegistrations()
	return entry.sinks, err
}

// Registrations is like Reader.Registrations, but takes the read lock itself.
func (s *State) Registrations(tenant record.TenantID) (registered sinkstate.Registrations, err error) {
	err = s.Read(func(r *Reader) error {
		registered, err = r.Registrations(tenant)
		return err
	})
	return registered, err
}

// ScanRegisteredTenants calls fn for every tenant that has a registered sink.
func (s *State) ScanRegisteredTenants(fn func(tenant record.TenantID)) error {
	return s.ScanDocuments(record.ProxyTenant, registrationNamespace, "", func(_ *Reader, entry kv.Entry) error {
		tenant, err := record.ParseTenantID(entry.Key)
		if err == nil {
			fn(tenant)
		}
		return err
	})
}

// RegistrationOps returns the KV operation that replaces a tenant's registrations with the result
// of change. It returns no operation if the result is the same as before. The operation fails its
// batch if the registrations have changed since r read them.
// The operation belongs in a batch of record.ProxyTenant.
func (r *Reader) RegistrationOps(
	tenant record.TenantID, change func(sinkstate.Registrations) sinkstate.Registrations,
) ([]kv.Op, error) {
	return r.sinkReader(tenant).registrationOps(change)
}

func (r sinkReader) registrationOps(change func(sinkstate.Registrations) sinkstate.Registrations) ([]kv.Op, error) {
	current, err := r.readRegistrations()
	if err != nil {
		return nil, err
	}
	next := change(current.sinks)
	if r.s.meta.clusterVersion < command.Version11 {
		next, _ = next.WithoutDefaults()
	}
	if reflect.DeepEqual(next, current.sinks) || len(next)+len(current.sinks) == 0 {
		return nil, nil
	}

	op := kv.Op{
		Kind:     kv.Delete,
		NS:       registrationNamespace,
		Key:      r.tenant.String(),
		Expect:   &current.version,
		Required: true,
	}
	if len(next) == 0 {
		return []kv.Op{op}, nil
	}

	op.Kind = kv.Put
	op.Forever = true
	if op.Value, err = sinkapi.MarshalEntry(next); err != nil {
		return nil, err
	}
	if len(op.Value) > kv.MaxValue {
		return nil, fmt.Errorf("%w: their names take %d bytes, and the limit is %d",
			ErrTooManyNames, len(op.Value), kv.MaxValue)
	}
	return []kv.Op{op}, nil
}

// ErrTooManyNames means that the registrations of a tenant do not fit into their KV entry.
var ErrTooManyNames = errors.New("too many queues are selected by name")
