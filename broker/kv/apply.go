package kv

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"queen/internal/record"
)

// MaxRead is the maximum size of the keys and values that all multi-key reads of a batch return
// together. Anything above it is left out, and Truncated says so; but the first row is always
// returned. In a getPrefix, expired documents and values that were not requested count too, because
// nothing else is applied while they are read.
const MaxRead = 4 << 20

// Tx is the part of the state that Apply needs: ordered rows, in which reads see earlier writes,
// and the version counter.
type Tx interface {
	// Get returns a row, or nil if there is none. The caller may keep it but must not change it.
	Get(key []byte) ([]byte, error)
	Set(key, value []byte) error
	Delete(key []byte) error
	// Scan calls fn for each row with lower <= key < upper, in byte order, until fn returns false.
	// fn must copy what it keeps, and must not change rows.
	Scan(lower, upper []byte, fn func(key, value []byte) bool) error
	// NextVersion returns the version for the next write. Versions are never reused.
	NextVersion() uint64
	SetNextVersion(version uint64)
}

// batch is one run of Apply.
//
// Invariants:
//   - Nothing is written before all single-key operations are decided. So a failed required
//     operation leaves no trace, not even a used version.
//   - staged has at most one write per key.
//   - Versions are assigned in the order of evaluation.
//
// Outline:
//  1. Decide the single-key operations in the order of (namespace, key, index in the batch): read
//     the document, including staged changes, decide, and stage the write. A required operation
//     that fails ends the run.
//  2. Write the staged changes to the Tx and move the version counter.
//  3. Run getMany and getPrefix in batch order. They see all writes.
type batch struct {
	tx       Tx
	tenant   [16]byte
	now, led record.Micros
	results  []Result
	next     uint64             // version of the next write
	order    []string           // keys of staged, in the order of evaluation
	staged   map[string]*change // decided writes, by document key
	budget   int                // bytes that multi-key reads may still return
	begun    bool               // some multi-key read has returned a row
}

// change is a decided write: the stored document, live or expired, and its replacement; nil: none.
type change struct{ old, next *document }

// Apply runs a batch of operations of one tenant at these times of the log clock and the led clock.
// An error means that the store or a stored row is at fault, never an operation.
func Apply(tx Tx, tenant [16]byte, now, led record.Micros, ops []Op) (Outcome, error) {
	b := &batch{
		tx: tx, tenant: tenant, now: now, led: led, budget: MaxRead,
		results: make([]Result, len(ops)), next: tx.NextVersion(), staged: make(map[string]*change),
	}
	for _, i := range evaluationOrder(ops) {
		lost, err := b.single(i, &ops[i])
		if err != nil {
			return Outcome{}, fmt.Errorf("operation %d: %w", i, err)
		}
		if lost {
			r := b.results[i]
			return Outcome{Lost: &Lost{FailedIndex: i, Reason: r.Reason, Version: r.Version, Value: r.Value}}, nil
		}
	}
	if err := b.write(); err != nil {
		return Outcome{}, err
	}
	for i := range ops {
		if !ops[i].Kind.Multi() {
			continue
		}
		if err := b.multi(i, &ops[i]); err != nil {
			return Outcome{}, fmt.Errorf("operation %d: %w", i, err)
		}
	}
	return Outcome{Results: b.results}, nil
}

// evaluationOrder returns the indexes of the single-key operations, sorted by (namespace, key,
// index).
func evaluationOrder(ops []Op) []int {
	var order []int
	for i := range ops {
		if !ops[i].Kind.Multi() {
			order = append(order, i)
		}
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Or(cmp.Compare(ops[i].NS, ops[j].NS), cmp.Compare(ops[i].Key, ops[j].Key))
	})
	return order
}

// single decides one single-key operation. lost is true if it is required and was not applied.
func (b *batch) single(i int, op *Op) (lost bool, err error) {
	key := string(documentKey(b.tenant, op.NS, op.Key))
	stored, err := b.stored(key)
	if err != nil {
		return false, err
	}
	live := stored
	if live != nil && !live.live(b.led) {
		live = nil
	}
	r := &b.results[i]
	r.Kind = op.Kind
	r.Key = op.Key
	if op.Kind == Get {
		if live != nil {
			r.Found, r.Row = true, live.shown(op.Key, b.now, b.led)
		}
		return false, nil
	}
	if live != nil {
		r.Value = live.text
		r.Version = live.version
	}
	next, reason := b.decide(op, live)
	if reason != "" {
		r.Reason = reason
		return op.Required, nil
	}
	r.Applied = true
	switch {
	case op.Kind == Check:
	case op.Kind == Delete:
		if live != nil {
			b.stage(key, stored, nil)
		}
	default:
		next.version = b.next
		next.updated = b.now
		b.next++
		b.stage(key, stored, &next)
		r.Value = next.text
		r.Version = next.version
	}
	return false, nil
}

// decide returns the document that the operation writes (version and time are set later), or the
// reason why it fails.
func (b *batch) decide(op *Op, live *document) (next document, reason string) {
	if reason := precondition(op, live); reason != "" {
		return document{}, reason
	}
	switch op.Kind {
	case Put, PutIfAbsent:
		return document{expires: b.expiry(op), text: op.Value}, ""
	case Incr:
		return b.incr(op, live)
	}
	return document{}, ""
}

// precondition returns the reason why an operation must not be applied to the live document, or "".
func precondition(op *Op, live *document) string {
	expect := op.Expect
	if op.Kind == PutIfAbsent {
		expect = new(uint64)
	}
	switch {
	case expect == nil && op.Kind == Delete && live == nil:
		return ReasonAbsent
	case expect == nil:
		return ""
	case *expect == 0 && live != nil:
		return ReasonExists
	case *expect == 0:
		return ""
	case live == nil:
		return ReasonAbsent
	case live.version != *expect:
		return ReasonVersion
	}
	return ""
}

// incr adds to an integer, or creates it. Only creating it sets the expiry.
func (b *batch) incr(op *Op, live *document) (next document, reason string) {
	old := int64(0)
	expires := b.expiry(op)
	if live != nil {
		var err error
		if old, err = strconv.ParseInt(string(live.text), 10, 64); err != nil {
			return document{}, ReasonType
		}
		expires = live.expires
	}
	sum := old + op.Delta
	overflow := (op.Delta > 0) != (sum > old) && op.Delta != 0
	if overflow || op.Min != nil && sum < *op.Min || op.Max != nil && sum > *op.Max {
		return document{}, ReasonLimit
	}
	return document{expires: expires, text: strconv.AppendInt(nil, sum, 10)}, ""
}

// expiry returns the time on the led clock at which a document written by this operation expires.
func (b *batch) expiry(op *Op) record.Micros {
	if op.Forever {
		return Never
	}
	return saturate(b.led, op.TTL)
}

// stored returns the document with this key, including staged changes. It may be live or expired;
// nil: none.
func (b *batch) stored(key string) (*document, error) {
	if c := b.staged[key]; c != nil {
		return c.next, nil
	}
	return load(b.tx, []byte(key))
}

// stage records a write that replaces the result of stored. A nil next deletes the document.
func (b *batch) stage(key string, stored, next *document) {
	if c := b.staged[key]; c != nil {
		c.next = next
		return
	}
	b.order = append(b.order, key)
	b.staged[key] = &change{old: stored, next: next}
}

// write writes the staged changes, each with its expiry row.
func (b *batch) write() error {
	for _, key := range b.order {
		if err := replace(b.tx, []byte(key), *b.staged[key]); err != nil {
			return fmt.Errorf("write %q: %w", key, err)
		}
	}
	if b.next != b.tx.NextVersion() {
		b.tx.SetNextVersion(b.next)
	}
	return nil
}
