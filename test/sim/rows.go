package sim

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/internal/sinkapi"
)

// rows is the KV of one node's sink. Now and then a batch is delayed before it is sent, for longer
// than the TTL of a lease, as if its process stood still. Or the batch is lost, or its answer. All
// writes are recorded.
type rows struct {
	sinkapi.KV
	l *life
}

func (r rows) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	w := r.l.m.w
	odds := w.pick(120)
	if odds < 3 {
		w.count("KV batch lost")
		return nil, nil, fmt.Errorf("the batch was lost: %w", sinkapi.ErrOutcomeUnknown)
	}
	if odds < 5 {
		w.count("KV batch held up")
		if err := wait(ctx, time.After(w.between(0, 9*time.Second))); err != nil {
			return nil, nil, err
		}
	}
	if err := wait(ctx, r.l.stalled()); err != nil {
		return nil, nil, err
	}
	results, lost, err := r.KV.Batch(ctx, ops)
	if err == nil && lost == nil {
		w.owners.note(w, r.l.m.id, ops, results)
	}
	if err == nil && odds < 8 && odds >= 5 {
		w.count("KV answer lost")
		return nil, nil, fmt.Errorf("the answer was lost: %w", sinkapi.ErrOutcomeUnknown)
	}
	return results, lost, err
}

func wait[T any](ctx context.Context, over <-chan T) error {
	select {
	case <-over:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stall delays the sink's batches for a while. After that they are sent, whatever has become of
// their leases.
func (l *life) stall(during time.Duration) {
	over := make(chan struct{})
	l.mu.Lock()
	l.still = over
	l.mu.Unlock()
	time.Sleep(during)
	close(over)
	l.m.w.count("sink stood still")
}

// stalled is closed while the sink goes on.
func (l *life) stalled() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.still == nil {
		l.still = make(chan struct{})
		close(l.still)
	}
	return l.still
}

// owners records who wrote the lease row of each queue, and what was written with it. Versions come
// from the log, so they give the order of the writes, no matter when the answers came.
//
// A batch that moves a row of a queue also rewrites the lease row; a refresh rewrites only lease
// rows. If the write of the lease row right before was another owner's, the queue belonged to that
// owner by then, and nobody else may move it (contract S4). Writes whose answers never came are
// missing here. That excuses nothing, since an owner has had an answer to its claim.
type owners struct {
	mu     sync.Mutex
	writes map[string][]leaseWrite // by lease key
}

// leaseWrite is one write of a lease row.
type leaseWrite struct {
	version uint64
	owner   string // node and incarnation
	// key of the row that the same batch wrote, or of the lease that it refreshed; "" = it may be a
	// claim
	moved string
}

// note records what a batch wrote.
func (o *owners) note(w *world, id int, ops []sinkapi.Op, results []sinkapi.Result) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, op := range ops {
		if op.Kind != sinkapi.OpPut && op.Kind != sinkapi.OpPutIfAbsent || !results[i].Applied {
			continue
		}
		base := op.Key[:strings.LastIndex(op.Key, ":")+1]
		name := op.Key[strings.LastIndex(op.Key, ":")+1:]
		switch name {
		case "lease":
			var doc struct{ Instance, Incarnation string }
			if err := json.Unmarshal(op.Value, &doc); err != nil {
				w.fail("node %d wrote %s: %v", id, op.Key, err)
			}
			one := leaseWrite{version: results[i].Entry.Version, owner: doc.Instance + "/" + doc.Incarnation}
			if len(ops) > 1 { // a claim is alone; this is a refresh, or moves a row of the queue
				one.moved = op.Key
			}
			if len(ops) == 2 && i == 0 && strings.HasPrefix(ops[1].Key, base) {
				one.moved = ops[1].Key
			}
			o.writes[op.Key] = append(o.writes[op.Key], one)
		case "start", "intent", "committed":
			if i != 1 || ops[0].Key != base+"lease" || !results[0].Applied {
				w.fail("node %d moved %s in a batch that does not write the lease", id, op.Key)
			}
		}
	}
}

// check reports the rows that were moved by somebody who did not own their queue.
func (o *owners) check(w *world) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, writes := range o.writes {
		slices.SortFunc(writes, func(a, b leaseWrite) int { return cmp.Compare(a.version, b.version) })
		for i, one := range writes {
			switch {
			case one.moved == "":
			case i == 0:
				w.fail("%s was moved by %s, who never claimed it", one.moved, one.owner)
			case writes[i-1].owner != one.owner:
				w.fail("%s was moved by %s, and the queue was %s's", one.moved, one.owner, writes[i-1].owner)
			}
		}
	}
}
