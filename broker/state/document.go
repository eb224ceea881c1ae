package state

import (
	"errors"

	"queen/broker/command"
	"queen/broker/kv"
)

// kvEffect is a batch of operations on documents, which are the entries of the KV store.
type kvEffect struct{ command.KV }

// apply returns a *kv.Outcome.
func (d kvEffect) apply(tx *transaction) (any, error) { return d.run(tx) }

func (d kvEffect) run(tx *transaction) (*kv.Outcome, error) {
	m := &tx.s.meta
	renames, err := tx.findRenames(d.KV)
	if err != nil {
		return nil, err
	}
	docs := tx.documents()
	docs.ordered = true
	out, err := kv.Apply(docs, d.Tenant, m.now, m.ttlNow, replicatedOps(d.KV))
	if err := errors.Join(err, docs.closeIter()); err != nil {
		return nil, err
	}
	if out.Conflict == nil {
		if err := tx.runLocalScan(d.KV); err != nil {
			return nil, err
		}
		if err := tx.handleCommits(d.Tenant, d.Ops); err != nil {
			return nil, err
		}
		for _, r := range renames {
			if err := tx.inheritAtRename(r); err != nil {
				return nil, err
			}
		}
		for i := range d.Ops {
			if op := &d.Ops[i]; op.Kind.Expires() && !op.Forever && op.TTL < kv.Never-m.ttlNow {
				// nextExpiry is only a lower bound, because the operation may have failed, or the
				// document may live longer.
				tx.s.nextExpiry = min(tx.s.nextExpiry, m.ttlNow+op.TTL)
			}
		}
	}
	return &out, nil
}

// sweepExpired removes expired documents if the cluster version is below
// command.BoundedWorkVersion. Later versions use the expire command instead (expiry.go).
// sweepExpired does nothing until the TTL clock reaches State.nextExpiry.
func (tx *transaction) sweepExpired() error {
	s := tx.s
	if s.meta.ttlNow < s.nextExpiry || s.meta.clusterVersion >= command.BoundedWorkVersion {
		return nil
	}
	if err := kv.Sweep(tx.documents(), s.meta.ttlNow); err != nil {
		return err
	}
	next, err := kv.NextExpiry(tx.documents())
	s.nextExpiry = next
	return err
}
