package state

import (
	"errors"

	"queen/broker/command"
	"queen/broker/state/kv"
)

// kvEffect is a batch of operations on documents, which are the entries of the KV store.
type kvEffect struct{ command.KV }

// apply returns a *kv.Outcome.
func (d kvEffect) apply(tx *transaction) (any, error) { return d.run(tx) }

func (d kvEffect) run(tx *transaction) (*kv.Outcome, error) {
	m := &tx.s.meta
	exclusions, err := tx.findExclusions(d.KV)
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
		if err := tx.tallyExclusions(exclusions, out.Results); err != nil {
			return nil, err
		}
		if err := tx.handleCommits(d.Tenant, d.Ops); err != nil {
			return nil, err
		}
	}
	return &out, nil
}
