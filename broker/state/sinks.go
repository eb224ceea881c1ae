package state

import (
	"strings"

	"queen/broker/kv"
	"queen/broker/retention"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// SinkNamespace is the KV namespace of the rows that sinks write (docs/formats.md section 8). HTTP
// clients cannot write there.
const SinkNamespace = "queen-s3"

const sinkPrefix = "s3:"

// sinkRows reads the rows of a tenant's sinks, always in their current state. There is no separate
// list of sinks that would have to be updated when one is renamed or removed.
type sinkRows struct {
	tx interface {
		Get(key []byte) ([]byte, error)
		Scan(lower, upper []byte, fn func(key, value []byte) bool) error
	}
	tenant   [16]byte
	now, led record.Micros
}

func (tx *transaction) sinkRows(tenant [16]byte) sinkRows {
	return sinkRows{tx: tx.documents(), tenant: tenant, now: tx.s.meta.now, led: tx.s.meta.led}
}

func (r sinkRows) get(key string) ([]byte, error) {
	doc, ok, err := kv.Find(r.tx, r.tenant, r.now, r.led, SinkNamespace, key)
	if !ok || err != nil {
		return nil, err
	}
	return doc.Value, nil
}

// of returns the sinks that have adopted the queue of this name, which means that they have a start
// row for it, sorted by name. Names of sinks contain no colon, so the scan takes a step or two per
// sink, however many queues the sink has.
func (r sinkRows) of(queue string) (sinks []retention.Sink, err error) {
	for from := sinkPrefix; ; {
		key, ok, err := kv.NextKey(r.tx, r.tenant, SinkNamespace, from)
		if err != nil || !ok || !strings.HasPrefix(key, sinkPrefix) {
			return sinks, err
		}
		sink, _, ok := strings.Cut(key[len(sinkPrefix):], ":")
		if !ok {
			from = key + "\x00"
			continue
		}
		from = sinkPrefix + sink + ";" // greater than all keys of this sink
		if s, adopted, err := r.sink(sink, queue); err != nil {
			return nil, err
		} else if adopted {
			sinks = append(sinks, s)
		}
	}
}

// sink reads how far a sink is. If the sink cannot read its own rows, it stops until somebody
// restores them. Then everything from its start on counts as not mirrored, and everything up to the
// end of an intent as frozen.
func (r sinkRows) sink(name, queue string) (s retention.Sink, adopted bool, err error) {
	base := baseOf(name, queue)
	row, err := r.get(base + "start")
	if row == nil || err != nil {
		return s, false, err
	}
	s = retention.Sink{Name: name, Wait: sinkapi.ParseWait(row)}
	if s.Position, err = sinkapi.ParseStart(row); err != nil {
		s.Position = record.Beginning
	}
	k := uint64(0)
	known := true
	if row, err = r.get(base + "committed"); err != nil {
		return s, false, err
	}
	if row != nil {
		pointer, err := sinkapi.ParsePointer(row)
		if known = err == nil; known {
			k = pointer.K
			s.Position = pointer.End
		}
	}
	if row, err = r.get(base + "intent"); err != nil {
		return s, false, err
	}
	if in, err := sinkapi.ParseIntent(row); row != nil && err == nil && (in.K == k+1 || !known) {
		s.Open = retention.Span{From: s.Position, To: in.End}
	}
	return s, true, nil
}

// pointer returns the tEnd of a sink's pointer. base is the key prefix of the sink's rows. known is
// false if the row is missing or cannot be read.
func (r sinkRows) pointer(base string) (end record.Micros, known bool, err error) {
	row, err := r.get(base + "committed")
	if row == nil || err != nil {
		return 0, false, err
	}
	p, err := sinkapi.ParsePointer(row)
	return p.End, err == nil, nil
}

// baseOf returns the key prefix of the rows of a sink and a queue.
func baseOf(sink, queue string) string {
	return sinkPrefix + sink + ":" + record.EscapeName(queue) + ":"
}

// pointersMoved runs after documents have changed. If a window was committed, it forgets the losses
// that the window reported, and removes a deleted queue that was kept only for it.
func (tx *transaction) pointersMoved(tenant [16]byte, ops []kv.Op) error {
	for i := range ops {
		if ops[i].NS != SinkNamespace {
			continue
		}
		base, ok := strings.CutSuffix(ops[i].Key, "committed")
		sink, rest, is := strings.Cut(strings.TrimPrefix(base, sinkPrefix), ":")
		queue, colon := strings.CutSuffix(rest, ":")
		if !ok || !is || !colon {
			continue
		}
		if end, known, err := tx.sinkRows(tenant).pointer(base); err != nil {
			return err
		} else if known {
			if err := tx.forgetLost(lostPrefix(tenant, sink, queue), end); err != nil {
				return err
			}
		}
		if err := tx.release(tenant, queue); err != nil {
			return err
		}
	}
	return nil
}

// release removes what is left of deleted queues with this escaped name, unless an open window
// still needs it.
func (tx *transaction) release(tenant [16]byte, escaped string) error {
	t := tx.s.tenants[tenant]
	if t == nil || len(t.hidden) == 0 {
		return nil
	}
	var same []*queue
	for _, q := range t.hidden {
		if record.EscapeName(q.row.Name) == escaped {
			same = append(same, q)
		}
	}
	for _, q := range same {
		most := Unbounded
		if _, err := tx.retain(q, &most); err != nil {
			return err
		}
	}
	return nil
}
