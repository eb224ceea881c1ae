package sim

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// faultyKV wraps the KV store of one node's sink. It occasionally drops a batch or its response, or
// delays a batch beyond the lease TTL as if the process had paused. It records all writes for the
// checks.
type faultyKV struct {
	sinkapi.KV
	sim  *simulation
	proc *process
}

func (r faultyKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	sim := r.sim
	roll := rand.IntN(120) // not from the seed: the scheduler decides the order of batches
	if sim.link.measuring.Load() {
		roll = math.MaxInt
	}

	if roll < 3 {
		sim.count("KV batch lost")
		return nil, nil, fmt.Errorf("the batch was lost: %w", sinkapi.ErrOutcomeUnknown)
	}
	if roll < 5 {
		sim.count("KV batch delayed")
		if err := wait(ctx, time.After(rand.N(9*time.Second))); err != nil {
			return nil, nil, err
		}
	}

	if err := wait(ctx, r.proc.resumed()); err != nil {
		return nil, nil, err
	}
	results, conflict, err := r.KV.Batch(ctx, ops)
	if err == nil && conflict == nil {
		sim.owners.record(sim, r.proc.machine.id, ops, results)
		sim.intents.observe(sim, r.proc, ops)
	}

	if err == nil && roll < 8 && roll >= 5 {
		sim.count("KV response lost")
		return nil, nil, fmt.Errorf("the response was lost: %w", sinkapi.ErrOutcomeUnknown)
	}
	return results, conflict, err
}

func wait[T any](ctx context.Context, done <-chan T) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// ownershipChecker checks that only the holder of a queue's sink lease writes the queue's KV
// entries. It records every write of a lease entry, and what else the same batch
// wrote. Versions come from the log, so they give the true order of the writes, even if the
// responses arrived in another order.
//
// A node gets a lease with a claim, a batch that writes only the lease. Two other kinds of batch
// rewrite the lease: a refresh, and a batch that writes the queue's start, intent or commit
// pointer. These two kinds are valid only if the same owner made the preceding write of the lease.
//
// Writes without a response are not recorded. That causes no false alarms, because a node acts as
// the owner only after it has received the response to its claim.
type ownershipChecker struct {
	mu     sync.Mutex
	writes map[string][]leaseWrite // by lease key
}

// leaseWrite is one write of a lease entry.
type leaseWrite struct {
	version uint64
	owner   string // node and incarnation
	// fencedKey is the other key written by the batch, or the lease key for a refresh. It is empty
	// if the write may be a claim.
	fencedKey string
}

// record records what a batch wrote.
func (o *ownershipChecker) record(sim *simulation, id int, ops []sinkapi.Op, results []sinkapi.Result) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, op := range ops {
		if (op.Kind != sinkapi.OpPut && op.Kind != sinkapi.OpPutIfAbsent) || !results[i].Applied {
			continue
		}

		base := op.Key[:strings.LastIndex(op.Key, ":")+1]
		name := op.Key[strings.LastIndex(op.Key, ":")+1:]
		switch name {
		case "lease":
			var doc struct{ Instance, Incarnation string }
			if err := json.Unmarshal(op.Value, &doc); err != nil {
				sim.fail("node %d wrote %s: %v", id, op.Key, err)
			}

			write := leaseWrite{version: results[i].Entry.Version, owner: doc.Instance + "/" + doc.Incarnation}
			if len(ops) > 1 { // a claim is a single operation, so this is a refresh or a fenced write
				write.fencedKey = op.Key
			}
			if len(ops) == 2 && i == 0 && strings.HasPrefix(ops[1].Key, base) {
				write.fencedKey = ops[1].Key
			}
			o.writes[op.Key] = append(o.writes[op.Key], write)
		case "start", "intent", "committed":
			if i != 1 || ops[0].Key != base+"lease" || !results[0].Applied {
				sim.fail("node %d wrote %s in a batch that does not write the lease", id, op.Key)
			}
		}
	}
}

// check reports writes by a node that did not hold the queue's lease.
func (o *ownershipChecker) check(sim *simulation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, writes := range o.writes {
		slices.SortFunc(writes, func(a, b leaseWrite) int { return cmp.Compare(a.version, b.version) })
		for i, write := range writes {
			switch {
			case write.fencedKey == "":
			case i == 0:
				sim.fail("%s was written by %s, which never claimed the lease", write.fencedKey, write.owner)
			case writes[i-1].owner != write.owner:
				sim.fail("%s was written by %s while the lease was held by %s",
					write.fencedKey, write.owner, writes[i-1].owner)
			}
		}
	}
}

// faultyBinder gives a sink a faultyKV.
type faultyBinder struct {
	sinkstate.Binder
	sim  *simulation
	proc *process
}

func (b faultyBinder) KV(binding sinkstate.Binding) sinkapi.KV {
	return faultyKV{KV: b.Binder.KV(binding), sim: b.sim, proc: b.proc}
}
