package state

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"strings"

	"queen/broker/segment"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// SinkNamespace is the KV namespace of the entries that sinks write (docs/reference/formats.md
// section 8). HTTP clients cannot write there.
const SinkNamespace = "queen-s3"

const sinkPrefix = "s3:"

// maxEscapedName is the longest queue name that fits into one path component of an object key.
// Every sink rejects a longer name with an error, so no sink could ever list the
// losses of such a queue.
const maxEscapedName = 255 - len("queue=")

func canMirrorName(queue string) bool { return len(record.EscapeName(queue)) <= maxEscapedName }

// sinkReader reads the current KV entries and registrations of a tenant's sinks. A registration
// says which queues a sink mirrors. A sink covers a queue if its registration includes that queue,
// unless the queue's option sinkEnabled says otherwise.
type sinkReader struct {
	s      *State
	tx     kv.Reader
	tenant record.TenantID
}

func (tx *transaction) sinkReader(tenant record.TenantID) sinkReader {
	return sinkReader{s: tx.s, tx: tx.documents(), tenant: tenant}
}

func (r *Reader) sinkReader(tenant record.TenantID) sinkReader {
	return sinkReader{s: r.s, tx: dbReader{s: r.s}, tenant: tenant}
}

func (r sinkReader) get(key string) ([]byte, error) {
	doc, ok, err := kv.Find(r.tx, r.tenant, r.s.meta.now, r.s.meta.ttlNow, SinkNamespace, key)
	if !ok || err != nil {
		return nil, err
	}
	return doc.Value, nil
}

// getJSON decodes an entry into value. A missing or invalid entry is no error, because an error in
// apply would stop every node.
func (r sinkReader) getJSON(key string, value any) error {
	text, err := r.get(key)
	if text != nil {
		_ = json.Unmarshal(text, value)
	}
	return err
}

// putJSON writes an entry of SinkNamespace that only apply maintains.
func (tx *transaction) putJSON(tenant record.TenantID, key string, value any) error {
	text, err := sinkapi.MarshalEntry(value)
	if err != nil {
		return err
	}
	_, err = kv.Apply(tx.documents(), tenant, tx.s.meta.now, tx.s.meta.ttlNow, []kv.Op{putSinkEntry(key, text)})
	return err
}

// readCoverage returns the options of a queue, and whether and since when a sink covers the queue.
func (r sinkReader) readCoverage(
	sink, queue string,
) (options sinkstate.QueueOptions, coverage sinkstate.Coverage, covered bool, _ error) {
	registered, err := r.readRegistrations()
	options, optionsErr := r.readOptions(queue)
	registration, _ := registered.sinks.Find(sink)
	coverage, covered = registration.Coverage(queue, options)
	return options, coverage, covered, errors.Join(err, optionsErr)
}

// Coverage returns whether and since when a sink covers a queue.
func (r *Reader) Coverage(tenant record.TenantID, sink, queue string) (_ sinkstate.Coverage, covered bool, _ error) {
	_, coverage, covered, err := r.sinkReader(tenant).readCoverage(sink, queue)
	return coverage, covered, err
}

// sinkNames returns the sinks that are registered or have KV entries. Sink names contain no colon,
// so the scan takes one or two seeks per sink, however many queues the sink has.
func (r sinkReader) sinkNames() (names []string, err error) {
	for from := sinkPrefix; ; {
		key, ok, err := kv.NextKey(r.tx, r.tenant, SinkNamespace, from)
		if err != nil {
			return nil, err
		}
		if !ok || !strings.HasPrefix(key, sinkPrefix) {
			break
		}

		sink, _, ok := strings.Cut(key[len(sinkPrefix):], ":")
		if !ok {
			from = key + "\x00"
			continue
		}
		from = sinkPrefix + sink + ";" // greater than all keys of this sink
		names = append(names, sink)
	}

	registered, err := r.readRegistrations()
	for _, sink := range registered.sinks {
		if !slices.Contains(names, sink.Name) {
			names = append(names, sink.Name)
		}
	}
	return names, err
}

// sinksOf returns the sinks that cover the named queue, have paused it, or have ever started to mirror it.
func (r sinkReader) sinksOf(queue string) (sinks []retention.Sink, err error) {
	if r.s.Recovery().Removal != nil {
		return nil, nil
	}

	names, err := r.sinkNames()
	for _, name := range names {
		s, found, err := r.readSink(name, queue)
		if err != nil {
			return nil, err
		}
		if found {
			sinks = append(sinks, s)
		}
	}
	return sinks, err
}

// readStart returns the state of a sink before its first window. The state comes from the sink's
// start entry, which says where mirroring of the queue began. If the sink has not written that
// entry yet, the state comes from the registration. found is false if the sink neither covers the queue
// nor has begun it. The Relation is only Mirrored or Unregistered.
func (r sinkReader) readStart(name, queue string, o sinkstate.QueueOptions) (s retention.Sink, found bool, err error) {
	value, err := r.get(sinkKeyPrefix(name, queue) + "start")
	if err != nil {
		return s, false, err
	}

	started := value != nil
	s = retention.Sink{Name: name, Relation: sinkstate.Mirrored}
	if started {
		s.Wait = sinkapi.ParseWait(value)
		if s.Position, err = sinkapi.ParseStart(value); err != nil {
			s.Position = record.Beginning
		}
	}

	registered, err := r.readRegistrations()
	registration, _ := registered.sinks.Find(name)
	coverage, covered := registration.Coverage(queue, o)
	covered = covered && (started || canMirrorName(queue))
	// After a loss, the lake has to account for every later offset, even if the sink was paused before
	// it could start.
	pausedAfterLoss := o.IsDisabled() && r.s.losses.bySink[sinkID{tenant: r.tenant, name: name}][queue] != nil

	if !started {
		s.Wait = registration.Wait
	}
	switch {
	case !covered:
		s.Relation = sinkstate.Unregistered
	case !started:
		s.Position = coverage.Start
	}
	return s, started || covered || pausedAfterLoss, err
}

// readSink returns the progress of a sink. found is false unless sinksOf would return the sink.
//
// A sink whose entries are unreadable stops until an operator repairs them. In that case, all records
// since the sink's start count as unread. The records up to the end of the sink's intent count as its
// open window, so they are not removed.
func (r sinkReader) readSink(name, queue string) (s retention.Sink, found bool, err error) {
	options, err := r.readOptions(queue)
	if err != nil {
		return s, false, err
	}
	if s, found, err = r.readStart(name, queue, options); err != nil {
		return s, false, err
	}
	if !found && options.PausedAfter == 0 {
		s.Wait = 0
		s.Relation, err = r.uncoveredRelation(s, queue, options, false)
		return s, false, err
	}

	base := sinkKeyPrefix(name, queue)
	k := uint64(0)
	known := true
	value, err := r.get(base + "committed")
	if err != nil {
		return s, false, err
	}

	var extraWait record.Micros
	if value != nil {
		pointer, err := sinkapi.ParsePointerWithoutColumns(value)
		known = err == nil
		if known {
			k = pointer.K
			s.Position = pointer.End
			s.Rewound = pointer.Paused
		}
		if pointer.Series.Origin == sinkapi.OriginRemirror {
			extraWait = remirrorWait
		}
	}
	s.Wait = max(s.Wait, options.MinWait(s.Position)) + extraWait

	if value, err = r.get(base + "intent"); err != nil {
		return s, false, err
	}
	in, invalid := sinkapi.ParseIntentWithoutColumns(value)
	if invalid == nil && (in.K == k+1 || !known) {
		s.Open = retention.Span{From: s.Position, To: in.End}
	}

	if s.Relation != sinkstate.Mirrored {
		s.Relation, err = r.uncoveredRelation(s, queue, options, found)
	}
	if !r.s.waitsFor(s) {
		s.Wait = 0
	}
	return s, found || s.Relation.Owes(), err
}

// Sinks returns the progress of the sinks that cover the named queue, or have ever mirrored it.
func (r *Reader) Sinks(tenant record.TenantID, queue string) ([]retention.Sink, error) {
	return r.sinkReader(tenant).sinksOf(queue)
}

// OpenWindow returns the span of a sink's open window, which is empty if it has none.
func (r *Reader) OpenWindow(tenant record.TenantID, sink, queue string) (retention.Span, error) {
	s, _, err := r.sinkReader(tenant).readSink(sink, queue)
	return s.Open, err
}

// readPointer returns the end of the window that a sink's commit pointer names. base is the key
// prefix of the sink's entries. known is false if the entry is missing or cannot be read.
func (r sinkReader) readPointer(base string) (end record.Micros, known bool, err error) {
	value, err := r.get(base + "committed")
	if value == nil || err != nil {
		return 0, false, err
	}
	p, err := sinkapi.ParsePointerWithoutColumns(value)
	return p.End, err == nil, nil
}

// sinkKeyPrefix returns the key prefix of the entries of a sink and a queue.
func sinkKeyPrefix(sink, queue string) string {
	return sinkEntryPrefix(sink) + record.EscapeName(queue) + ":"
}

// sinkEntryPrefix returns the key prefix of all entries of a sink.
func sinkEntryPrefix(sink string) string { return sinkPrefix + sink + ":" }

// parsePointerKey returns the sink and the queue of a commit pointer. ok is false for any other key.
func parsePointerKey(key string) (sink, queue string, ok bool) {
	return parseEntryKey(key, ":committed")
}

// parseEntryKey is parsePointerKey for the entry whose key ends in suffix.
func parseEntryKey(key, suffix string) (sink, queue string, ok bool) {
	base, hasSuffix := strings.CutSuffix(key, suffix)
	sink, escaped, hasQueue := strings.Cut(strings.TrimPrefix(base, sinkPrefix), ":")
	queue, err := url.PathUnescape(escaped)
	return sink, queue, hasSuffix && hasQueue && strings.HasPrefix(key, sinkPrefix) && err == nil
}

// ScanPointers calls fn with each commit pointer of a sink, without its columns, and with the
// version of its entry. A pointer that cannot be read is passed as the zero value.
func (s *State) ScanPointers(
	tenant record.TenantID, sink string, fn func(queue string, p sinkapi.Pointer, version uint64) error,
) error {
	return s.ScanDocuments(tenant, SinkNamespace, sinkEntryPrefix(sink), func(_ *Reader, e kv.Entry) error {
		_, queue, ok := parsePointerKey(e.Key)
		if !ok {
			return nil
		}
		p, _ := sinkapi.ParsePointerWithoutColumns(e.Value)
		return fn(queue, p, e.Version)
	})
}

// HasCommitted reports whether a sink has the commit pointer of any queue. If so, the search usually
// ends at the first queue. Otherwise it reads up to three entries per queue.
func (r *Reader) HasCommitted(tenant record.TenantID, sink string) (bool, error) {
	refuse := func(e kv.Entry) error { return refuseCommitted(sink, e) }
	err := r.sinkReader(tenant).scanEntries(sinkEntryPrefix(sink), refuse)
	if _, committed := errors.AsType[sinkstate.Refusal](err); committed {
		return true, nil
	}
	return false, err
}

// RecentlyMirrored returns the sorted names of a tenant's deleted queues of which a sink has
// committed a window within sinkapi.MinObjectLifetime. It scans the sinks' KV entries in pages.
func (s *State) RecentlyMirrored(ctx context.Context, tenant record.TenantID) (names []string, err error) {
	err = s.ScanDocuments(tenant, SinkNamespace, sinkPrefix, func(r *Reader, entry kv.Entry) error {
		_, queue, isPointer := parsePointerKey(entry.Key)
		if _, exists := r.Queue(tenant, queue); isPointer && !exists {
			pointer, _ := sinkapi.ParsePointerWithoutColumns(entry.Value) // the queue's owner reports an error
			if _, recent := pointer.Recent.First(r.SafeTime()); recent {
				names = append(names, queue)
			}
		}
		return ctx.Err()
	})
	slices.Sort(names)
	return slices.Compact(names), err
}

// handleCommits runs after a KV batch. For each commit pointer in the batch, it updates the lost
// ranges and purges any deleted queue that was kept only for the window. It also handles a new start
// entry.
func (tx *transaction) handleCommits(tenant record.TenantID, ops []kv.Op) error {
	for i := range ops {
		if ops[i].NS != SinkNamespace {
			continue
		}

		isPut := ops[i].Kind == kv.Put
		sink, queue, isStart := parseEntryKey(ops[i].Key, ":start")
		if isStart && isPut && ops[i].Expect != nil && *ops[i].Expect == 0 {
			if err := tx.handleStart(sinkID{tenant: tenant, name: sink}, queue); err != nil {
				return err
			}
		}

		sink, queue, ok := parsePointerKey(ops[i].Key)
		if !ok {
			continue
		}
		if err := tx.handlePointer(sinkID{tenant: tenant, name: sink}, queue, isPut); err != nil {
			return err
		}
		if err := tx.dropUnlisted(sinkID{tenant: tenant, name: sink}, queue); err != nil {
			return err
		}
		if err := tx.releaseHidden(tenant, queue); err != nil {
			return err
		}
	}
	return nil
}

// handlePointer updates a sink's lost ranges (lost.go) after an operation on its commit pointer. If
// the pointer commits a window, the ranges that the window has listed are deleted. A pointer that
// was written without an intent comes from a resume or a rewind. These delete no range, because no
// manifest has listed the ranges yet. If the operation has written the pointer, handlePointer also
// notes the losses that have no lost range (completeness.go).
func (tx *transaction) handlePointer(sink sinkID, queue string, written bool) error {
	reader := tx.sinkReader(sink.tenant)
	base := sinkKeyPrefix(sink.name, queue)
	pointerValue, err := reader.get(base + "committed")
	if err != nil {
		return err
	}
	intentValue, err := reader.get(base + "intent")
	if err != nil {
		return err
	}

	pointer, pointerErr := sinkapi.ParsePointerWithoutColumns(pointerValue)
	intent, intentErr := sinkapi.ParseIntentWithoutColumns(intentValue)
	if pointerErr != nil || intentErr != nil || intent.K != pointer.K {
		if written && pointer.Series.Origin == sinkapi.OriginResume {
			// The broker has lost its state, and with it whatever was pushed after the lake's last window.
			return tx.addGaps(sink, queue, sinkstate.Span{From: pointer.End, To: tx.now()})
		}
		return nil
	}

	if written {
		window := retention.Span{From: intent.Start, To: intent.End}
		givenUp := tx.s.givenUpSpans(queueName{tenant: sink.tenant, name: queue}, window)
		if err := tx.addGaps(sink, queue, givenUp...); err != nil {
			return err
		}
	}
	return tx.deleteLostRanges(sink, queue, pointer.End)
}

// releaseHidden removes what is left of deleted queues with this name, unless an open
// window still needs it. It reads no append: the delete has recorded all losses.
func (tx *transaction) releaseHidden(tenant record.TenantID, name string) error {
	for _, q := range tx.s.hiddenQueues(queueName{tenant: tenant, name: name}) {
		if q.deletion != nil { // finishDeletion will release this queue
			continue
		}
		plan, err := q.planHidden(tx.sinkReader(tenant))
		if err == nil && len(q.removed.Removable(plan.before, plan.frozen)) > 0 {
			err = tx.removeRecords(q, plan)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// KeptRecords counts the records of deleted queues that are still kept. A record is kept while a
// registered sink is writing the window that contains it. If name is not empty, only queues of that
// name count.
func (s *State) KeptRecords(
	ctx context.Context, tenant record.TenantID, name string,
) (kept []sinkstate.DeletedQueue, _ error) {
	var registered sinkstate.Registrations
	names := []string{name}
	err := s.Read(func(rd *Reader) (err error) {
		if name == "" {
			names = rd.HiddenQueueNames(tenant)
		}
		registered, err = rd.Registrations(tenant)
		return err
	})
	if err != nil {
		return nil, err
	}

	for _, sink := range registered {
		for _, name := range names {
			k := sinkstate.DeletedQueue{Sink: sink.Name, Queue: name, Kept: true}
			err := s.InTurn(ctx, tenant, func() error { return s.countKept(ctx, tenant, &k) })
			if err != nil {
				return nil, err
			}
			if k.Records > 0 {
				kept = append(kept, k)
			}
		}
	}
	return kept, nil
}

// countKept counts the records that the deleted queue kept.Queue still holds for the open window of
// kept.Sink, and stores the result in kept.
func (s *State) countKept(ctx context.Context, tenant record.TenantID, kept *sinkstate.DeletedQueue) error {
	var view segment.View
	var spans []retention.Span
	err := s.Read(func(rd *Reader) error {
		q, ok, err := rd.HiddenQueue(tenant, kept.Sink, kept.Queue)
		if !ok {
			return err
		}

		open, err := rd.OpenWindow(tenant, kept.Sink, kept.Queue)
		view = rd.Segments(q.ID)
		spans = rd.Removed(q.ID).Live(open.From, open.To)
		return err
	})
	if err != nil {
		return err
	}

	// Count outside the state's lock, because a window may have a million appends.
	for _, span := range spans {
		for h, err := range view.Headers(span.From, span.To) {
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
			kept.Records += int64(h.Count)
			kept.Oldest = cmp.Or(kept.Oldest, h.TS)
		}
	}
	return nil
}
