package state

import (
	"errors"

	"queen/broker/command"
	"queen/broker/kv"
)

// kvEffect is a batch of operations on documents.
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
				// A lower bound: the operation may have failed, or the document may live longer.
				tx.s.nextExpiry = min(tx.s.nextExpiry, m.ttlNow+op.TTL)
			}
		}
	}
	return &out, nil
}

// sweepExpired removes expired documents in clusters below command.BoundedWorkVersion; later ones
// have a command for that (expiry.go). It does nothing before State.nextExpiry.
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
