package state

import (
	"slices"

	"queen/broker/command"
	"queen/broker/state/kv"
)

// LocalScan runs the getMany and getPrefix operations of one KV batch on this node only.
//
// A getPrefix has to stop after a limited number of deleted keys, and that point differs between
// nodes (limitedReader). So a getPrefix cannot be part of the command's replicated result. But the
// read must see exactly what the batch has written, and nothing later. The command therefore
// carries an ID, and the node that registered the ID (StartLocalScan) runs the reads while it
// applies the command. Other nodes skip the reads, and so does a replay of the raft log.
type LocalScan struct {
	state   *State
	id      uint64
	results []kv.Result // set by Apply; indexed like the batch's operations
}

// StartLocalScan prepares a batch that is about to be proposed. random becomes the scan's ID, and
// must differ in each call. The caller must call Complete once this node has applied the batch, and
// Close in any case. The result is nil if the batch needs no local scan. The methods of a nil
// LocalScan do nothing.
func (s *State) StartLocalScan(batch *command.KV, random uint64) *LocalScan {
	isScan := func(op kv.Op) bool { return op.Kind == kv.GetPrefix }
	if !slices.ContainsFunc(batch.Ops, isScan) {
		return nil
	}
	batch.Scan = random | 1 // never 0
	scan := &LocalScan{state: s, id: batch.Scan}
	s.localScans.Store(scan.id, scan)
	return scan
}

// Complete adds the results of the reads to the outcome of the batch.
func (l *LocalScan) Complete(out *kv.Outcome) {
	if l == nil {
		return
	}
	for i, r := range l.results {
		if r.Kind.MultiKey() {
			out.Results[i] = r
		}
	}
}

// Close unregisters the scan's ID.
func (l *LocalScan) Close() {
	if l != nil {
		l.state.localScans.Delete(l.id)
	}
}

// replicatedOps returns the operations that every node runs. The reads of a LocalScan are replaced
// by empty reads, so that the other operations keep their indexes.
func replicatedOps(batch command.KV) []kv.Op {
	if batch.Scan == 0 {
		return batch.Ops
	}
	ops := slices.Clone(batch.Ops)
	for i := range ops {
		if ops[i].Kind.MultiKey() {
			ops[i] = kv.Op{Kind: kv.GetMany, NS: ops[i].NS}
		}
	}
	return ops
}

// runLocalScan runs the reads of a batch right after its writes, if a request on this node waits
// for the results.
func (tx *transaction) runLocalScan(batch command.KV) (err error) {
	waiting, _ := tx.s.localScans.LoadAndDelete(batch.Scan)
	scan, ok := waiting.(*LocalScan)
	if !ok {
		return nil
	}
	store := &limitedReader{from: tx.docs, steps: maxScanSteps}
	scan.results, err = kv.ReadMultiKey(store, batch.Tenant, tx.s.meta.now, tx.s.meta.ttlNow, batch.Ops)
	return err
}
