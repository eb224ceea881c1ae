package state

import (
	"strings"

	"queen/broker/kv"
	"queen/broker/retention"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// SinkNamespace is the KV namespace of the entries that sinks write (docs/reference/formats.md
// section 8). HTTP clients cannot write there.
const SinkNamespace = "queen-s3"

const sinkPrefix = "s3:"

// sinkReader reads the entries of a tenant's sinks, always in their current state. There is no
// separate list of sinks that would have to be updated when one is renamed or removed.
type sinkReader struct {
	tx interface {
		Get(key []byte) ([]byte, error)
		Scan(lower, upper []byte, fn func(key, value []byte) bool) error
	}
	tenant      [16]byte
	now, ttlNow record.Micros
}

func (tx *transaction) sinkReader(tenant [16]byte) sinkReader {
	return sinkReader{tx: tx.documents(), tenant: tenant, now: tx.s.meta.now, ttlNow: tx.s.meta.ttlNow}
}

func (r sinkReader) get(key string) ([]byte, error) {
	doc, ok, err := kv.Find(r.tx, r.tenant, r.now, r.ttlNow, SinkNamespace, key)
	if !ok || err != nil {
		return nil, err
	}
	return doc.Value, nil
}

// sinksOf returns the sinks that have a start entry for the named queue, sorted by name.
func (r sinkReader) sinksOf(queue string) ([]retention.Sink, error) {
	sinks, _, err := r.scanSinks(queue)
	return sinks, err
}

// scanSinks is sinksOf, and also reports whether the tenant has other sinks. Sink names contain no
// colon, so the scan takes one or two seeks per sink, however many queues it has.
func (r sinkReader) scanSinks(queue string) (sinks []retention.Sink, others bool, err error) {
	for from := sinkPrefix; ; {
		key, ok, err := kv.NextKey(r.tx, r.tenant, SinkNamespace, from)
		if err != nil || !ok || !strings.HasPrefix(key, sinkPrefix) {
			return sinks, others, err
		}
		sink, _, ok := strings.Cut(key[len(sinkPrefix):], ":")
		if !ok {
			from = key + "\x00"
			continue
		}
		from = sinkPrefix + sink + ";" // greater than all keys of this sink
		if s, registered, err := r.readSink(sink, queue); err != nil {
			return nil, false, err
		} else if registered {
			sinks = append(sinks, s)
		} else {
			others = true
		}
	}
}

// readSink returns the progress of a sink. A sink whose entries are unreadable stops until an
// operator repairs them. In that case everything from its start counts as unread, and everything up
// to the end of its intent as frozen.
func (r sinkReader) readSink(name, queue string) (s retention.Sink, registered bool, err error) {
	base := sinkKeyPrefix(name, queue)
	value, err := r.get(base + "start")
	if value == nil || err != nil {
		return s, false, err
	}
	s = retention.Sink{Name: name, Wait: sinkapi.ParseWait(value)}
	if s.Position, err = sinkapi.ParseStart(value); err != nil {
		s.Position = record.Beginning
	}
	k := uint64(0)
	known := true
	if value, err = r.get(base + "committed"); err != nil {
		return s, false, err
	}
	if value != nil {
		pointer, err := sinkapi.ParsePointer(value)
		if known = err == nil; known {
			k = pointer.K
			s.Position = pointer.End
		}
	}
	if value, err = r.get(base + "intent"); err != nil {
		return s, false, err
	}
	if in, err := sinkapi.ParseIntent(value); value != nil && err == nil && (in.K == k+1 || !known) {
		s.Open = retention.Span{From: s.Position, To: in.End}
	}
	return s, true, nil
}

// readPointer returns the tEnd of a sink's pointer. base is the key prefix of the sink's entries.
// known is false if the entry is missing or cannot be read.
func (r sinkReader) readPointer(base string) (end record.Micros, known bool, err error) {
	value, err := r.get(base + "committed")
	if value == nil || err != nil {
		return 0, false, err
	}
	p, err := sinkapi.ParsePointer(value)
	return p.End, err == nil, nil
}

// committedWindowEnd returns the tEnd of a sink's pointer if it commits the window of the intent.
// The pointer of a resume does not, so no manifest lists the losses below it yet.
func (r sinkReader) committedWindowEnd(base string) (end record.Micros, ok bool, err error) {
	pointerValue, err := r.get(base + "committed")
	if err != nil {
		return 0, false, err
	}
	intentValue, err := r.get(base + "intent")
	if err != nil {
		return 0, false, err
	}
	pointer, pointerErr := sinkapi.ParsePointer(pointerValue)
	intent, intentErr := sinkapi.ParseIntent(intentValue)
	return pointer.End, pointerErr == nil && intentErr == nil && intent.K == pointer.K, nil
}

// sinkKeyPrefix returns the key prefix of the entries of a sink and a queue.
func sinkKeyPrefix(sink, queue string) string {
	return sinkPrefix + sink + ":" + record.EscapeName(queue) + ":"
}

// handleCommits runs after a KV batch. For each committed window, it deletes the lost ranges that
// the window reported and purges any deleted queue that was kept only for it.
func (tx *transaction) handleCommits(tenant [16]byte, ops []kv.Op) error {
	for i := range ops {
		if ops[i].NS != SinkNamespace {
			continue
		}
		base, ok := strings.CutSuffix(ops[i].Key, "committed")
		sink, rest, hasSink := strings.Cut(strings.TrimPrefix(base, sinkPrefix), ":")
		queue, hasQueue := strings.CutSuffix(rest, ":")
		if !ok || !hasSink || !hasQueue {
			continue
		}
		if end, ok, err := tx.sinkReader(tenant).committedWindowEnd(base); err != nil {
			return err
		} else if ok {
			if err := tx.deleteLostRanges(lostPrefix(tenant, sink, queue), end); err != nil {
				return err
			}
		}
		if err := tx.releaseHidden(tenant, queue); err != nil {
			return err
		}
	}
	return nil
}

// releaseHidden removes what is left of deleted queues with this escaped name, unless an open
// window still needs it.
func (tx *transaction) releaseHidden(tenant [16]byte, escaped string) error {
	t := tx.s.tenants[tenant]
	if t == nil || len(t.hidden) == 0 {
		return nil
	}
	var same []*queue
	for _, q := range t.hidden {
		if record.EscapeName(q.config.Name) == escaped {
			same = append(same, q)
		}
	}
	for _, q := range same {
		budget := Unbounded
		if _, err := tx.applyRetention(q, &budget); err != nil {
			return err
		}
	}
	return nil
}
