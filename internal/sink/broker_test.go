package sink

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/commit"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/internal/testutil/committest"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// fakeBroker is an in-memory broker. Its log clock is the clock of the test, and it applies every
// push at once.
type fakeBroker struct {
	options sync.Map // sinkstate.QueueOptions by queue
	kv      *committest.KV

	mu     sync.Mutex
	clock  record.Micros
	queues []*memQueue
	sinks  sinkstate.Registrations
	nextID record.QueueID
	parts  record.PartitionID
	behind bool // this node has not applied the intents yet
	// hidden makes all queues look deleted: Headers returns nothing, and only the listing of an
	// open window still has the appends.
	hidden   bool
	readErr  error                  // error of every read of bodies
	panics   bool                   // reading bodies panics
	pollErr  error                  // error of ChangedQueues
	hooks    hooks                  // called with "poll" by ChangedQueues, and with "list" by List
	polls    int                    // number of calls of ChangedQueues
	stuck    chan struct{}          // if not nil, reads of bodies wait until it is closed
	reads    map[record.QueueID]int // number of reads that had to wait, by queue
	failFrom int64                  // if not 0, the appends from this offset on are corrupt
	pad      int                    // minimum length of the text field in payloads
	noise    bool                   // the text field is hard to compress
}

type memQueue struct {
	info    sinkapi.QueueInfo
	parts   map[string]record.PartitionID
	names   map[record.PartitionID]string
	next    map[record.PartitionID]int64
	appends []memAppend
	lost    []memLost
}

// currentInfo returns the queue's info with its present number of partitions.
func (q *memQueue) currentInfo() sinkapi.QueueInfo {
	info := q.info
	info.Partitions = len(q.parts)
	return info
}

type memAppend struct {
	h       record.Header
	records []record.Record
}

type memLost struct {
	r     record.Range
	first record.Micros
}

var (
	_ sinkapi.Log      = (*fakeBroker)(nil)
	_ sinkstate.Queues = (*fakeBroker)(nil)
)

func newFakeBroker() *fakeBroker { return &fakeBroker{kv: committest.New(time.Now)} }

func (m *fakeBroker) SafeTime() record.Micros {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.safe()
}

func (m *fakeBroker) safe() record.Micros {
	m.clock = max(m.clock, record.MicrosOf(time.Now()))
	return m.clock
}

// advanceClock moves the log clock forward, as happens when the leader's wall clock is set forward.
// The TTLs in the KV store are not affected.
func (m *fakeBroker) advanceClock(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clock = m.safe().Add(d)
}

// push puts n records into a partition, in one append.
func (m *fakeBroker) push(queue, partition string, n int) {
	m.mu.Lock()
	defer m.mu.Unlock()

	q := m.queue(queue)
	if q == nil {
		m.nextID++
		q = &memQueue{
			info:  sinkapi.QueueInfo{ID: m.nextID, Name: queue, CreatedAt: m.safe() + 1},
			parts: map[string]record.PartitionID{},
			names: map[record.PartitionID]string{}, next: map[record.PartitionID]int64{},
		}
		m.queues = append(m.queues, q)
	}

	id, ok := q.parts[partition]
	if !ok {
		m.parts++
		id = m.parts
		q.parts[partition], q.names[id] = id, partition
	}

	m.clock = max(m.safe(), m.clock+1) + 1
	a := memAppend{h: record.Header{TS: m.clock, Partition: id, Base: q.next[id], Count: int32(n)}}
	padding := strings.Repeat("0", max(0, m.pad-32))
	random := rand.NewChaCha8([32]byte{})

	for i := range n {
		if m.noise {
			noise := make([]byte, len(padding)/2)
			_, _ = random.Read(noise) // never fails
			padding = hex.EncodeToString(noise)
		}
		offset := q.next[id] + int64(i)
		r := record.Record{Offset: offset, TxID: fmt.Appendf(nil, "tx-%d-%d", id, offset),
			Payload: fmt.Appendf(nil, `{"queue":%q,"n":%d.50,"text":"%s%032d"}`, queue, offset, padding, offset)}
		a.h.Weight += int32(record.Weight(len(r.TxID), len(partition), len(r.Payload)))
		a.records = append(a.records, r)
	}

	q.next[id] += int64(n)
	q.appends = append(q.appends, a)
}

// trim removes all stored records of a queue, as retention does when it overtakes the sink.
func (m *fakeBroker) trim(queue string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	q := m.queue(queue)
	for _, a := range q.appends {
		q.lost = append(q.lost, memLost{
			record.Range{
				Partition: q.names[a.h.Partition], From: a.h.Base, To: a.h.Base + int64(a.h.Count) - 1,
			}, a.h.TS,
		})
	}
	q.appends = nil
}

// encrypt marks a queue's payloads as encrypted with a key.
func (m *fakeBroker) encrypt(queue, key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.queue(queue).info.Key = key
}

func (m *fakeBroker) drop(queue string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.queues = slices.DeleteFunc(m.queues, func(q *memQueue) bool { return q.info.Name == queue })
}

func (m *fakeBroker) queue(name string) *memQueue {
	for _, q := range m.queues {
		if q.info.Name == name {
			return q
		}
	}
	return nil
}

func (m *fakeBroker) byID(id record.QueueID) *memQueue {
	for _, q := range m.queues {
		if q.info.ID == id {
			return q
		}
	}
	return &memQueue{}
}

func (m *fakeBroker) Find(name string) (sinkapi.QueueInfo, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if q := m.queue(name); q != nil {
		return q.currentInfo(), true
	}
	return sinkapi.QueueInfo{}, false
}

func (m *fakeBroker) List() (all []sinkapi.QueueInfo) {
	m.hooks.at("list")
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, q := range m.queues {
		all = append(all, q.currentInfo())
	}
	return all
}

func (m *fakeBroker) CreatedAfter(id record.QueueID) (created []sinkapi.QueueInfo) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, q := range m.queues {
		if q.info.ID > id {
			created = append(created, q.currentInfo())
		}
	}
	return created
}

// register registers a sink with the broker, as a node does at startup.
func (m *fakeBroker) register(cfg *config.Sink) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clock = m.safe() + 1
	m.sinks = m.sinks.Add(cfg.Spec(), m.clock)
}

func (m *fakeBroker) unregisterAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sinks = nil
}

func (m *fakeBroker) Start(name string) (record.Micros, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, sink := range m.sinks {
		coverage, covered := sink.Coverage(name, sinkstate.QueueOptions{})
		if q := m.queue(name); covered && q != nil && q.info.CreatedAt <= coverage.Start {
			return coverage.Start, nil
		}
	}
	return record.Beginning, nil
}

func (m *fakeBroker) Created(name string) (record.Micros, bool) {
	info, exists := m.Find(name)
	return info.CreatedAt, exists
}

func (m *fakeBroker) Urgent() []sinkstate.UrgentQueue { return nil }

func (m *fakeBroker) Paused() []string { return nil }

func (m *fakeBroker) HasOpenIntent(string) bool { return false }

// configure sets the options of a queue. Most tests of options are in package node, which has the real broker.
func (m *fakeBroker) configure(queue string, o sinkstate.QueueOptions) {
	o.Changed = m.SafeTime()
	m.options.Store(queue, o)
}

func (m *fakeBroker) Options(queue string) sinkstate.QueueOptions {
	o, _ := m.options.LoadOrStore(queue, sinkstate.QueueOptions{})
	return o.(sinkstate.QueueOptions)
}

func (m *fakeBroker) Completeness(name string) (sinkstate.Completeness, error) {
	pointer, _ := sinkapi.ParsePointer(m.kv.Get(commit.NewKeys("default", name).Committed()).Value)
	m.mu.Lock()
	defer m.mu.Unlock()
	q := cmp.Or(m.queue(name), &memQueue{})
	c := sinkstate.Completeness{
		Sink: "default", Queue: name, Through: m.safe(), Pointer: pointer, Created: q.info.CreatedAt,
	}
	for _, a := range q.appends {
		if a.h.TS >= pointer.End {
			c.Through = min(c.Through, a.h.TS)
		}
	}
	return c, nil
}

func (m *fakeBroker) UnreportedLosses(name string) (losses sinkstate.Losses) {
	m.mu.Lock()
	lost := cmp.Or(m.queue(name), &memQueue{}).lost
	m.mu.Unlock()
	if len(lost) == 0 { // tests poll the status, so this must be cheap
		return losses
	}
	pointer, _ := sinkapi.ParsePointer(m.kv.Get(commit.NewKeys("default", name).Committed()).Value)
	for _, l := range lost {
		if l.first >= pointer.End {
			losses.Records += l.r.To - l.r.From + 1
			losses.Since = cmp.Or(losses.Since, l.first)
		}
	}
	return losses
}

func (m *fakeBroker) ChangedQueues(
	_ context.Context, since record.Micros,
) (moved []record.QueueID, safe record.Micros, err error) {
	m.hooks.at("poll")
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.pollErr != nil {
		return nil, 0, m.pollErr
	}
	m.polls++
	safe = m.safe()
	for _, q := range m.queues {
		if n := len(q.appends); n > 0 && q.appends[n-1].h.TS >= since {
			moved = append(moved, q.info.ID)
		}
	}
	return moved, safe, nil
}

func (m *fakeBroker) between(id record.QueueID, from, before record.Micros) []memAppend {
	q := m.byID(id)
	at := func(t record.Micros) int {
		i, _ := slices.BinarySearchFunc(q.appends, t, func(a memAppend, t record.Micros) int {
			return cmp.Compare(a.h.TS, t)
		})
		return i
	}
	return slices.Clone(q.appends[at(from):max(at(from), at(before))])
}

func (m *fakeBroker) Headers(
	_ context.Context, id record.QueueID, from, before record.Micros,
) iter.Seq2[record.Header, error] {
	m.mu.Lock()
	appends := m.between(id, from, before)
	if m.hidden {
		appends = nil
	}
	isDeleted := m.byID(id).info.ID != id
	m.mu.Unlock()
	return func(yield func(record.Header, error) bool) {
		if isDeleted {
			yield(record.Header{}, sinkapi.ErrUnknownQueue)
		}
		for _, a := range appends {
			if !yield(a.h, nil) {
				return
			}
		}
	}
}

// Positions returns the next offset of each partition at a timestamp.
func (m *fakeBroker) Positions(
	_ context.Context, id record.QueueID, at record.Micros,
) (out []sinkapi.Position, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	q := m.byID(id)
	next := map[record.PartitionID]int64{}
	for _, a := range q.appends {
		if a.h.TS < at {
			next[a.h.Partition] = a.h.Base + int64(a.h.Count)
		}
	}
	for part, n := range next {
		out = append(out, sinkapi.Position{Name: q.names[part], Offset: n, ID: [16]byte{15: byte(part)}})
	}
	slices.SortFunc(out, func(a, b sinkapi.Position) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

func (m *fakeBroker) Listing(_ context.Context, id record.QueueID, sink string, k uint64) (record.Listing, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	q := m.byID(id)
	keys := commit.NewKeys(sink, record.EscapeName(q.info.Name))
	in, err := sinkapi.ParseIntent(m.kv.Get(keys.Intent()).Value)
	if err != nil || in.K != k || m.behind {
		return record.Listing{}, sinkapi.ErrNoIntent
	}

	start := record.Beginning
	if in.From != nil {
		start = *in.From
	}
	if entry := m.kv.Get(keys.Committed()); entry.Version != 0 {
		p, err := sinkapi.ParsePointer(entry.Value)
		if err != nil || p.K+1 != k || p.End != start {
			return record.Listing{}, sinkapi.ErrNoIntent
		}
	}
	return m.listLocked(id, k, start, in.End), nil
}

func (m *fakeBroker) Preview(
	_ context.Context, id record.QueueID, _ string, k uint64, start, end record.Micros,
) (record.Listing, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.listLocked(id, k, start, end), nil
}

func (m *fakeBroker) listLocked(id record.QueueID, k uint64, start, end record.Micros) record.Listing {
	q := m.byID(id)
	l := record.Listing{K: k, Start: start, End: end, Queue: id}
	places := map[record.PartitionID]uint32{}

	for _, a := range m.between(id, start, end) {
		part, ok := places[a.h.Partition]
		if !ok {
			part = uint32(len(l.Partitions))
			places[a.h.Partition] = part
			l.Partitions = append(l.Partitions, record.Partition{ID: a.h.Partition, Name: q.names[a.h.Partition]})
		}

		if len(l.Appends) == 0 {
			l.MinTS = a.h.TS
		}
		l.MaxTS = a.h.TS
		l.Records += int64(a.h.Count)
		l.Weight += int64(a.h.Weight)

		// The fake has no segment files, so Seg and Off hold the two halves of the timestamp.
		l.Appends = append(l.Appends, record.Append{
			Partition: part, Seg: uint32(uint64(a.h.TS) >> 32), Off: uint32(a.h.TS), Weight: a.h.Weight,
		})
	}

	for _, lost := range q.lost {
		if start <= lost.first && lost.first < end {
			l.Lost = append(l.Lost, lost.r)
		}
	}
	return l
}

// waitUntilReadable blocks while reads of bodies are stuck, and counts each read that has to wait.
func (m *fakeBroker) waitUntilReadable(ctx context.Context, id record.QueueID) error {
	m.mu.Lock()
	stuck := m.stuck
	if stuck != nil {
		m.reads[id]++
	}
	m.mu.Unlock()
	if stuck == nil {
		return nil
	}
	select {
	case <-stuck:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (m *fakeBroker) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
) error {
	if err := m.waitUntilReadable(ctx, list.Queue); err != nil {
		return err
	}

	for i, a := range appends {
		ts := record.Micros(uint64(a.Seg)<<32 | uint64(a.Off))
		m.mu.Lock()
		found := m.between(list.Queue, ts, ts+1)
		err, panics := m.readErr, m.panics
		m.mu.Unlock()

		if panics {
			panic("in the log")
		}
		if err != nil {
			return err
		}
		if len(found) != 1 {
			return record.ErrStaleRef
		}
		if m.failFrom > 0 && found[0].h.Base >= m.failFrom {
			return record.ErrCorrupt
		}

		if err := into(i, memBody(found[0])); err != nil {
			return err
		}
	}
	return ctx.Err()
}

type memBody memAppend

func (b memBody) Header() record.Header { return b.h }

func (b memBody) Records() iter.Seq2[record.Record, error] {
	return func(yield func(record.Record, error) bool) {
		for _, r := range b.records {
			if !yield(r, nil) {
				return
			}
		}
	}
}

// fixedBinder accepts all settings. Package broker tests the real Binder.
type fixedBinder struct{ kv sinkapi.KV }

func (b fixedBinder) KV(sinkstate.Binding) sinkapi.KV { return b.kv }

func (fixedBinder) IsNew(sinkstate.Binding) (bool, error) { return false, nil }

func (fixedBinder) Unconfirm(context.Context, sinkstate.Binding, string) error { return nil }

func (fixedBinder) Bind(_ context.Context, req sinkstate.BindRequest) (sinkstate.Binding, error) {
	return sinkstate.Binding{Name: req.Spec.Name, Location: req.Spec.Location()}, nil
}
