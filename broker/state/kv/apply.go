package kv

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"queen/stages/record"
)

// MaxRead limits the total size of the keys and values returned by the multi-key reads of a batch.
// A read that reaches the limit stops and sets Truncated, but the first entry of the batch is
// always returned. A getPrefix counts everything that it scans, because the state machine waits
// during the scan. That includes expired documents, and the values in a keys-only read.
const MaxRead = 4 << 20

// Reader reads the ordered entries of the state.
type Reader interface {
	// Get returns an entry, or nil if there is none. The caller may keep the value but must not
	// change it.
	Get(key []byte) ([]byte, error)
	// Scan calls fn for each entry with lower <= key < upper, in byte order, until fn returns
	// false. fn must copy what it keeps, and must not change entries.
	Scan(lower, upper []byte, fn func(key, value []byte) bool) error
}

// ScanLimitError means that a Scan stopped because the Reader limits its work. Stepping over
// deleted entries counts as work. A Tx never returns this error: nodes differ in how many deleted
// entries they still hold, so the nodes would get different results.
type ScanLimitError struct {
	// Last is the last key that the scan has passed, and may belong to a deleted entry. Last is nil
	// if the scan has not begun.
	Last []byte
}

func (*ScanLimitError) Error() string { return "scan limit reached" }

// Tx is the part of the state that Apply needs: the ordered entries and the version counter. Reads
// see the earlier writes of the same Tx.
type Tx interface {
	Reader
	Set(key, value []byte) error
	Delete(key []byte) error
	// NextVersion returns the version for the next write. Versions are never reused.
	NextVersion() uint64
	SetNextVersion(version uint64)
}

// batch is one run of Apply.
//
// Invariants:
//   - Nothing is written before all single-key operations are decided. So a failed required
//     operation changes nothing, not even the version counter.
//   - The staged map has at most one write per key.
//   - Versions are assigned in the order of evaluation.
//
// Outline:
//  1. Decide the single-key operations in the order of (namespace, key, index in the batch): read
//     the document, including staged changes, decide, and stage the write. A required operation
//     that fails ends the run.
//  2. Write the staged changes to the Tx and move the version counter.
//  3. Run getMany and getPrefix in batch order. They see all writes.
type batch struct {
	tx          Tx
	tenant      record.TenantID
	now, ttlNow record.Micros
	results     []Result
	nextVersion uint64             // version of the next write
	order       []string           // keys of staged, in the order of evaluation
	staged      map[string]*change // decided writes, by document key
	absent      map[string]bool    // document keys that are not stored
	readBudget  int                // bytes that multi-key reads may still return
	returnedAny bool               // some multi-key read has returned an entry
}

// change is a write that has been decided. old is the stored document, which may have expired, and
// next is its replacement. Either is nil if there is no such document.
type change struct{ old, next *document }

// Apply runs one tenant's batch at the given log clock and TTL clock times. An error indicates a
// storage failure or corruption; failed operations are reported in the Outcome.
func Apply(tx Tx, tenant record.TenantID, now, ttlNow record.Micros, ops []Op) (Outcome, error) {
	b := &batch{
		tx:          tx,
		tenant:      tenant,
		now:         now,
		ttlNow:      ttlNow,
		readBudget:  MaxRead,
		results:     make([]Result, len(ops)),
		nextVersion: tx.NextVersion(),
		staged:      make(map[string]*change),
	}

	for _, i := range evaluationOrder(ops) {
		conflict, err := b.evalSingleKey(i, &ops[i])
		if err != nil {
			return Outcome{}, fmt.Errorf("operation %d: %w", i, err)
		}
		if conflict {
			r := b.results[i]
			return Outcome{
				Conflict: &Conflict{FailedIndex: i, Reason: r.Reason, Version: r.Version, Value: r.Value},
			}, nil
		}
	}

	if err := b.writeStaged(); err != nil {
		return Outcome{}, err
	}
	if err := b.evalMultiKey(tx, ops); err != nil {
		return Outcome{}, err
	}
	return Outcome{Results: b.results}, nil
}

// ReadMultiKey runs only the getMany and getPrefix operations of a batch, as the last step of Apply
// does. The results of the other operations are empty.
func ReadMultiKey(tx Reader, tenant record.TenantID, now, ttlNow record.Micros, ops []Op) ([]Result, error) {
	b := batch{tenant: tenant, now: now, ttlNow: ttlNow, readBudget: MaxRead, results: make([]Result, len(ops))}
	return b.results, b.evalMultiKey(tx, ops)
}

// evaluationOrder returns the indexes of the single-key operations, sorted by (namespace, key,
// index).
func evaluationOrder(ops []Op) []int {
	var order []int
	for i := range ops {
		if !ops[i].Kind.MultiKey() {
			order = append(order, i)
		}
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Or(cmp.Compare(ops[i].NS, ops[j].NS), cmp.Compare(ops[i].Key, ops[j].Key))
	})
	return order
}

// evalSingleKey evaluates a single-key operation. conflict is true if the operation is required and
// was not applied.
func (b *batch) evalSingleKey(i int, op *Op) (conflict bool, err error) {
	key := string(documentKey(b.tenant, op.NS, op.Key))
	stored, err := b.lookup(key)
	if err != nil {
		return false, err
	}
	live := stored
	if live != nil && !live.isLive(b.ttlNow) {
		live = nil
	}

	r := &b.results[i]
	r.Kind = op.Kind
	r.Key = op.Key
	if op.Kind == Get {
		if live != nil {
			r.Found = true
			r.Entry = live.toEntry(op.Key, b.now, b.ttlNow)
		}
		return false, nil
	}

	if live != nil {
		r.Value = live.value
		r.Version = live.version
	}
	next, reason := b.decide(op, live)
	if reason != "" {
		r.Reason = reason
		return op.Required, nil
	}

	r.Applied = true
	switch op.Kind {
	case Check:
	case Delete:
		if live != nil {
			b.stage(key, stored, nil)
		}
	default:
		next.version = b.nextVersion
		next.updated = b.now
		b.nextVersion++
		b.stage(key, stored, &next)
		r.Value = next.value
		r.Version = next.version
	}
	return false, nil
}

// decide returns the document that the operation writes, or the reason why the operation fails. The
// caller sets the document's version and update time.
func (b *batch) decide(op *Op, live *document) (next document, reason string) {
	if reason := checkPrecondition(op, live); reason != "" {
		return document{}, reason
	}
	switch op.Kind {
	case Put, PutIfAbsent:
		return document{expires: b.expiry(op), value: op.Value}, ""
	case Incr:
		return b.incr(op, live)
	}
	return document{}, ""
}

// checkPrecondition returns why an operation must not be applied to the live document, or "".
func checkPrecondition(op *Op, live *document) string {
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

// incr adds to an integer document, or creates the document. The expiry is set only on creation.
func (b *batch) incr(op *Op, live *document) (next document, reason string) {
	old := int64(0)
	expires := b.expiry(op)
	if live != nil {
		var err error
		if old, err = strconv.ParseInt(string(live.value), 10, 64); err != nil {
			return document{}, ReasonType
		}
		expires = live.expires
	}

	sum := old + op.Delta
	overflow := (op.Delta > 0) != (sum > old) && op.Delta != 0
	if overflow || (op.Min != nil && sum < *op.Min) || (op.Max != nil && sum > *op.Max) {
		return document{}, ReasonLimit
	}
	return document{expires: expires, value: strconv.AppendInt(nil, sum, 10)}, ""
}

// expiry returns the time on the TTL clock at which a document written by this operation expires.
func (b *batch) expiry(op *Op) record.Micros {
	if op.Forever {
		return Never
	}
	return saturatingAdd(b.ttlNow, op.TTL)
}

// lookup returns the document with this key, including staged changes. The document may be live or
// expired; nil means that there is no document.
func (b *batch) lookup(key string) (*document, error) {
	if c := b.staged[key]; c != nil {
		return c.next, nil
	}
	return b.load(b.tx, key)
}

// load returns a stored document, or nil. Looking up a deleted key is slow, because pebble steps
// over all versions of the key in memory. A batch may name that key a thousand times, so load
// remembers which keys are absent.
func (b *batch) load(tx Reader, key string) (*document, error) {
	if b.absent[key] {
		return nil, nil
	}
	d, err := loadDocument(tx, []byte(key))
	if d == nil {
		if b.absent == nil {
			b.absent = make(map[string]bool)
		}
		b.absent[key] = true
	}
	return d, err
}

// stage records that next replaces stored, the document that lookup returned. If next is nil, the
// document is deleted.
func (b *batch) stage(key string, stored, next *document) {
	if c := b.staged[key]; c != nil {
		c.next = next
		return
	}
	b.order = append(b.order, key)
	b.staged[key] = &change{old: stored, next: next}
}

// writeStaged writes the staged changes, and updates the index of expiry times.
func (b *batch) writeStaged() error {
	for _, key := range b.order {
		if err := writeChange(b.tx, []byte(key), *b.staged[key]); err != nil {
			return fmt.Errorf("write %q: %w", key, err)
		}
	}
	if b.nextVersion != b.tx.NextVersion() {
		b.tx.SetNextVersion(b.nextVersion)
	}
	return nil
}

// evalMultiKey runs the operations that read several documents.
func (b *batch) evalMultiKey(tx Reader, ops []Op) (err error) {
	clear(b.absent) // the batch may have created some of these documents
	for i := range ops {
		op := &ops[i]
		r := &b.results[i]
		switch op.Kind {
		case GetMany:
			err = b.getMany(tx, op, r)
		case GetPrefix:
			err = b.getPrefix(tx, op, r)
		default:
			continue
		}
		if err != nil {
			return fmt.Errorf("operation %d: %w", i, err)
		}
		r.Kind = op.Kind
	}
	return nil
}

// getPrefix runs a getPrefix.
func (b *batch) getPrefix(tx Reader, op *Op, r *Result) error {
	lower := documentKey(b.tenant, op.NS, op.Key)
	upper := PrefixEnd(lower)
	if op.After != nil {
		after := append(documentKey(b.tenant, op.NS, *op.After), 0)
		if bytes.Compare(after, lower) > 0 {
			lower = after
		}
	}

	var decodeErr error
	keyStart := len(documentKey(b.tenant, op.NS, ""))
	err := tx.Scan(lower, upper, func(key, value []byte) bool {
		d, err := decodeDocument(value)
		if err != nil {
			decodeErr = fmt.Errorf("entry %q: %w", key, err)
			return false
		}

		// Skip an expired document that has not been removed yet. There may be millions of them, so
		// they count against the read budget.
		if !d.isLive(b.ttlNow) {
			b.readBudget -= len(key) + len(value)
			if b.readBudget <= 0 {
				r.Truncated = true
				r.lastScanned = string(key[keyStart:])
			}
			return !r.Truncated
		}

		r.Truncated = len(r.Entries) == op.Limit || !b.tryAppend(d.toEntry(string(key[keyStart:]), b.now, b.ttlNow), r)
		if n := len(r.Entries); !r.Truncated && op.KeysOnly {
			r.Entries[n-1].Value = nil
		} else if !r.Truncated {
			r.Entries[n-1].Value = bytes.Clone(d.value)
		}
		return !r.Truncated
	})

	var limit *ScanLimitError
	if !errors.As(err, &limit) {
		return cmp.Or(err, decodeErr)
	}
	r.Truncated = true
	if limit.Last != nil {
		r.lastScanned = string(limit.Last[keyStart:])
	} else if op.After != nil {
		r.lastScanned = *op.After
	}
	return nil
}

// getMany runs a getMany. It returns each key once, in byte order.
func (b *batch) getMany(tx Reader, op *Op, r *Result) error {
	keys := slices.Clone(op.Keys)
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		d, err := b.load(tx, string(documentKey(b.tenant, op.NS, key)))
		if err != nil {
			return err
		}
		if d == nil || !d.isLive(b.ttlNow) {
			r.Missing = append(r.Missing, key)
			continue
		}
		if !b.tryAppend(d.toEntry(key, b.now, b.ttlNow), r) {
			r.Truncated = true
			return nil
		}
	}
	return nil
}

// tryAppend adds an entry to a result, unless the batch has reached its read limit. The first entry
// always fits.
func (b *batch) tryAppend(entry Entry, r *Result) bool {
	size := len(entry.Key) + len(entry.Value)
	if size > b.readBudget && b.returnedAny {
		return false
	}
	b.readBudget -= size
	b.returnedAny = true
	r.Entries = append(r.Entries, entry)
	return true
}
