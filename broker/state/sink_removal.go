package state

import (
	"errors"
	"slices"
	"strings"

	"queen/broker/state/kv"
	"queen/stages/record"
)

// A copy removes all that it has inherited from the sinks of the original: registrations, the settings
// and secrets of tenants' sinks, commit pointers, intents, tables and losses. A new sink then starts as
// in a cluster that never had one, even under the same name. There may be a million entries, so sweep
// commands delete them, tenant by tenant.
//
// Nothing writes such entries meanwhile: no sink runs or is registered (Recovery), and deletes record no
// losses (sinksOf).

// TenantSinkNamespace is the KV namespace of record.ProxyTenant in which the control plane keeps the
// settings of the tenants' sinks.
const TenantSinkNamespace = "px.s3sinks"

// removalPages is how many pages of scanPageSize entries one sweep command deletes at most.
const removalPages = 16

// sinkRemoval is the position up to which the entries of sinks are deleted.
type sinkRemoval struct {
	Tenant    record.TenantID `json:"tenant"`
	Namespace int             `json:"namespace"` // an index in namespaces()
	After     string          `json:"after"`     // a key
}

func (at sinkRemoval) namespaces() []string {
	if at.Tenant == record.ProxyTenant {
		return []string{TenantSinkNamespace, registrationNamespace, tallyNamespace}
	}
	return []string{SinkNamespace}
}

// keeps reports whether an entry stays. The options of a queue, and the operator's overrides, belong to
// no particular sink.
func (at sinkRemoval) keeps(key string) bool {
	prefixes := []string{sinkOptionsPrefix, protectionsPrefix, version9Prefix, "override:"}
	isOption := slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	return isOption && at.Tenant != record.ProxyTenant
}

// forgetLosses is the first step of a removal. It deletes the lost ranges of all sinks, and the gap that
// the recovery has left: the original has those records, so a lake of the copy does not lack them.
func (tx *transaction) forgetLosses() error {
	for sink := range tx.s.losses.bySink {
		tx.countDeleteRange(lostPrefix(sink, ""))
	}
	tx.s.losses = lossIndex{placeholders: tx.s.losses.placeholders}
	err := tx.documents().docs.DeleteRange([]byte{tableLost}, []byte{tableLost + 1}, nil)
	for id, q := range tx.s.deleting {
		q.deletion.sinks = nil
		err = errors.Join(err, tx.set(deletionKey(id), q.deletion.append()))
	}
	gaps, gapsErr := tx.sinkReader(recoveries.tenant).readGaps(recoveries.name, "")
	gaps.Losses = gaps.Losses[:max(len(gaps.Losses)-1, 0)]
	return errors.Join(err, gapsErr, tx.putJSON(recoveries.tenant, gapsKey(recoveries.name, ""), gaps))
}

// continueSinkRemoval deletes some entries of sinks, if a removal is unfinished.
func (tx *transaction) continueSinkRemoval() (err error) {
	r := tx.s.Recovery()
	if r.Removal == nil {
		return nil
	}
	for page := 0; page < removalPages && r.Removal != nil; page++ {
		if r.Removal, err = tx.removeSinkEntries(*r.Removal); err != nil {
			return err
		}
	}
	r.RetentionFrom = tx.s.meta.ttlNow + copyGrace
	return tx.setRecovery(r)
}

// removeSinkEntries deletes one page of entries, and returns the next position, or nil at the end.
func (tx *transaction) removeSinkEntries(at sinkRemoval) (*sinkRemoval, error) {
	m := &tx.s.meta
	namespace := at.namespaces()[at.Namespace]
	list := kv.Op{NS: namespace, After: &at.After, Limit: scanPageSize, KeysOnly: true}
	page, err := kv.Page(tx.documents(), at.Tenant, m.now, m.ttlNow, list)
	if err != nil {
		return nil, err
	}

	var ops []kv.Op
	for _, e := range page.Entries {
		if !at.keeps(e.Key) {
			ops = append(ops, kv.Op{Kind: kv.Delete, NS: namespace, Key: e.Key})
		}
	}
	if _, err := kv.Apply(tx.documents(), at.Tenant, m.now, m.ttlNow, ops); err != nil {
		return nil, err
	}

	if after, more := page.NextAfter(); more {
		return &sinkRemoval{Tenant: at.Tenant, Namespace: at.Namespace, After: after}, nil
	}
	if at.Namespace+1 < len(at.namespaces()) {
		return &sinkRemoval{Tenant: at.Tenant, Namespace: at.Namespace + 1}, nil
	}
	tenant, found, err := kv.NextTenant(tx.documents(), at.Tenant)
	if !found {
		return nil, err
	}
	return &sinkRemoval{Tenant: tenant}, err
}
