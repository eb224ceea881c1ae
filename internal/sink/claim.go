package sink

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"time"

	"queen/commit"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/source"
	"queen/stages"
	"queen/upload"
	"queen/window"
)

// maxKVKey is the longest key that the store takes, in bytes.
const maxKVKey = 512

// newQueue makes the row of a queue.
func (s *Sink) newQueue(name string) (*queueRunner, error) {
	q := &queueRunner{
		s:     s,
		name:  name,
		woken: true,
		status: status{state: stateClaiming, end: record.Beginning, through: record.Beginning,
			done: s.o.former.done[name], fault: s.o.former.faults[name]},
	}
	incarnation := make([]byte, 8)
	if _, err := io.ReadFull(s.o.Rand, incarnation); err != nil {
		return nil, fmt.Errorf("incarnation of queue %q: %w", name, err)
	}
	q.lease = commit.NewLease(s.store, q.keys(), hex.EncodeToString(incarnation))
	s.names.add(name)
	return q, nil
}

func (q *queueRunner) keys() commit.Keys {
	return commit.NewKeys(q.s.cfg.Name, record.EscapeName(q.name))
}

// client is the bucket as this queue uses it: permitted by its lease.
func (q *queueRunner) client() *upload.Client { return q.s.client.Permitted(q.lease.Check) }

// prepare makes the queue ready for a pass: it checks that the queue exists and that its keys fit,
// acquires the lease and reads the rows. fresh reports whether it has read the rows now. If
// everything is in place already, it does nothing.
func (q *queueRunner) prepare(ctx context.Context) (a *adopted, fresh bool, err error) {
	q.mu.Lock()
	last := q.adopted
	if q.current() != nil && q.lease.Check() != nil {
		q.invalidate() // the lease was lost since the last attempt
	}
	current := q.current()
	q.mu.Unlock()
	if current != nil {
		return current, false, nil
	}
	info, ok := q.s.o.Queues.Find(q.name)
	if !ok {
		return nil, false, q.releaseMissing(ctx)
	}
	if err := q.checkKeys(); err != nil {
		return nil, false, err
	}
	if err := q.checkSeal(info); err != nil {
		return nil, false, err
	}
	if err := q.claim(ctx); err != nil {
		return nil, false, err
	}
	a, err = q.adopt(ctx, info, last)
	return a, true, err
}

// adopt reads the rows of a queue whose lease is held.
func (q *queueRunner) adopt(ctx context.Context, info sinkapi.QueueInfo, last *adopted) (*adopted, error) {
	q.s.emit(q, entered{state: stateRestoring})
	a := &adopted{q: q, info: info}
	if last != nil && last.info.ID == info.ID {
		a.ledger = last.ledger // this adoption may be the one that finds out what became of the last pointer
	} else {
		a.ledger = commit.NewLedger(q.lease, info, listener{q: q})
	}
	at, err := a.ledger.Recover(ctx, q.s.latest(info))
	if err != nil {
		return nil, fmt.Errorf("adopt queue %q: %w", q.name, err)
	}
	a.moveTo(at)
	a.unread = at.K == 0 && at.Redo == nil
	if a.cutter, err = window.New(q.s.rules(info.Partitions), a.at.At, a.at.K+1, a.at.Redo); err != nil {
		return nil, &commit.Error{Kind: commit.Fatal, Err: err}
	}
	q.s.emit(q, restored{at: at, due: at.K - at.K%uint64(max(1, q.s.cfg.CheckpointEvery))})
	q.noteName()
	a.feed = q.s.discovery.Watch(info.ID, a, q.wake)
	q.mu.Lock()
	q.adopted = a
	q.partitions = info.Partitions
	q.mu.Unlock()
	return a, nil
}

// latest reports whether a queue that no sink has adopted yet starts at the present time. One that
// was created while the sink runs does not: it has no backlog, only the records of the few seconds
// until it was found, and those belong in the lake.
func (s *Sink) latest(info sinkapi.QueueInfo) bool {
	s.mu.Lock()
	since := s.since
	s.mu.Unlock()
	// A node that was away starts its sink before it has applied what it missed, so that safe time
	// may be old. By now this node has caught up: the claim of the queue went through the log. So
	// count back from the present safe time.
	began := max(since.safe, s.o.Log.SafeTime().Add(-s.o.Now().Sub(since.at)))
	s.place.mu.Lock()
	defer s.place.mu.Unlock()
	if s.place.book.NodeCount() > 1 { // the sink runs on other nodes, too, and they may not have found the queue yet
		began = began.Add(-2 * s.listPeriod())
	}
	return s.cfg.Start == "latest" && info.CreatedAt <= began
}

var _ source.Filler = (*adopted)(nil)

// From, Fill and Open implement source.Filler: the row's window as discovery fills it.
func (a *adopted) From() record.Micros { return a.cutter.From() }
func (a *adopted) Open() bool          { return a.cutter.Open() }
func (a *adopted) Fill(b stages.Batch) (due bool, err error) {
	a.reading(b)
	return a.cutter.Fill(b)
}

// reading notes the first record of a queue that starts at its beginning: the lake is complete up
// to there. Only the goroutine that fills the window, of discovery or of the pass, calls it.
func (a *adopted) reading(b stages.Batch) {
	if a.unread && len(b.Appends) > 0 {
		a.q.s.emit(a.q, firstSeen{ts: b.Appends[0].TS})
		a.unread = false
	}
}

// moveTo notes where the last committed window ends. Of the manifest's key it keeps only whether it
// is under the present prefix (entering).
func (a *adopted) moveTo(at commit.Position) {
	cfg := a.q.s.cfg
	a.entering = at.K == 0 || at.Manifest != upload.ManifestKey(cfg.Prefix, cfg.Tenant, a.q.name, at.K)
	at.Manifest = ""
	a.at = at
}

// releaseMissing releases the lease of a queue that does not exist. The queue's rows stay, so that
// k continues if it comes back.
func (q *queueRunner) releaseMissing(ctx context.Context) error {
	if q.lease.Held() {
		q.s.tryRelease(ctx, []*queueRunner{q})
	}
	return &blockedError{event: queueMissing{}, wait: missingWait, err: errors.New("the queue does not exist")}
}

// checkKeys refuses names that no store would take (contract B9).
func (q *queueRunner) checkKeys() error {
	if err := upload.CheckNames(q.s.cfg.Prefix, q.s.cfg.Tenant, q.name, q.s.cfg.Layout); err != nil {
		return refuse(err)
	}
	if n := q.keys().Longest(); n > maxKVKey {
		return refuse(fmt.Errorf("queue %q: its name is too long: its rows in KV would have keys of %d bytes, the store takes %d", q.name, n, maxKVKey))
	}
	return nil
}

// checkSeal refuses a queue whose payloads this node cannot open (contract B1): it would write the
// sealed envelopes where a node with the key writes their content. The lease is released.
func (q *queueRunner) checkSeal(info sinkapi.QueueInfo) error {
	if info.Key == "" || info.Key == q.s.o.Key {
		return nil
	}
	return &commit.Error{
		Kind: commit.Fatal,
		Err: fmt.Errorf("the payloads of queue %q are sealed with the encryption key %s and %s: "+
			"start this node with that QUEEN_ENCRYPTION_KEY", q.name, info.Key, q.s.ownKey()),
	}
}

// ownKey says in words which key this node has.
func (s *Sink) ownKey() string {
	if s.o.Key == "" {
		return "this node has none"
	}
	return "this node has another, " + s.o.Key
}

// checkFresh refuses a queue when the bucket already has a window with its next number, from an
// earlier life of the queue. That window would be overwritten, and its records would be in the lake
// twice or in no manifest. The check runs at the start of a pass, so that a refusal shows early. It
// also runs before a redo, whose intent may have been written while the bucket did not answer.
func (q *queueRunner) checkFresh(ctx context.Context, a *adopted) error {
	q.mu.Lock()
	at := a.at
	entering := a.entering
	q.mu.Unlock()
	if !entering {
		return nil
	}
	return q.checkPlace(ctx, at.K, at.Redo)
}

// checkBegin repeats the check right before the intent is written, since the pass may have waited
// long for its records or for memory. It returns the queue as it is now, with the key of its sealed
// payloads: everything in the window has been applied here, and the first sealed payload sets the
// key.
func (q *queueRunner) checkBegin(ctx context.Context, w stages.Window) (sinkapi.QueueInfo, error) {
	q.mu.Lock()
	at := q.adopted.at
	entering := q.adopted.entering
	info := q.adopted.info
	q.mu.Unlock()
	if now, ok := q.s.o.Queues.Find(q.name); ok && now.ID == info.ID { // otherwise the listing reports it
		info = now
	}
	if err := q.checkSeal(info); err != nil {
		return info, err
	}
	if w.K != at.K+1 || !entering {
		return info, nil
	}
	return info, q.checkPlace(ctx, at.K, nil)
}

// checkPlace looks for a manifest of window k+1 from another life of the queue; redo is the intent
// of that window if it is open.
func (q *queueRunner) checkPlace(ctx context.Context, k uint64, redo *sinkapi.Intent) error {
	cfg := q.s.cfg
	prefix := cfg.Prefix
	if redo != nil {
		prefix = redo.Prefix
	}
	id := upload.Identity{Sink: cfg.Name, Tenant: cfg.Tenant, Queue: q.name}
	key, other, err := q.client().FindConflictingManifest(ctx, id, prefix, k+1, redo)
	if err != nil || !other {
		return err
	}
	how := "its rows in KV are gone"
	if k > 0 {
		how = fmt.Sprintf("its last window here, %d, went to another prefix", k)
	}
	return refuse(fmt.Errorf("the bucket holds windows of an earlier life of queue %q (%s) and %s: "+
		"use another QUEEN_S3_PREFIX, or move the old objects away", q.name, key, how))
}

// claim acquires the lease unless it is held. A queue that this process held, and that no other
// node is known to have taken, is claimed at once; any other when placement says so. A lease row of
// an earlier incarnation of this node is taken over only at the first claim, soon after the start.
func (q *queueRunner) claim(ctx context.Context) error {
	if q.lease.Held() && q.lease.Check() == nil {
		return nil
	}
	if err := q.turn(); err != nil {
		return err
	}
	q.s.emit(q, entered{state: stateClaiming})
	if err := q.s.claims.take(ctx); err != nil {
		return err
	}
	defer q.s.claims.give()
	q.mu.Lock()
	owned := q.owned
	atStart := !q.looked && q.s.age() <= commit.WholeTTL(q.s.cfg.LeaseTTL)
	q.mu.Unlock()
	c, err := q.lease.Acquire(ctx, atStart)
	if err != nil {
		return fmt.Errorf("claim queue %q: %w", q.name, err)
	}
	q.mu.Lock()
	q.looked = true
	q.owned = c.Held
	q.called = false
	q.mu.Unlock()
	switch {
	case !c.Held && c.Twin:
		return &commit.Error{
			Kind:   commit.Fenced,
			Holder: c.Holder,
			Twin:   true,
			Err:    fmt.Errorf("lease of queue %q: held by %s", q.name, c.Holder),
		}
	case !c.Held && owned:
		return &commit.Error{
			Kind:   commit.Fenced,
			Holder: c.Holder,
			Err:    fmt.Errorf("lease of queue %q: held by %s", q.name, c.Holder),
		}
	case !c.Held:
		q.s.claimLost(q.name, c.Holder)
		return &blockedError{
			event: heldElsewhere{holder: c.Holder},
			wait:  never,
			err:   fmt.Errorf("held by %s", c.Holder),
		}
	}
	q.s.unwant(q.name)
	q.s.emit(q, claimed{})
	return nil
}

// turn returns nil when this node may claim the queue now. Otherwise it returns the reason: another
// node has taken the queue from this one, which has to be shown first; or placement has not called
// for it yet, and will.
func (q *queueRunner) turn() error {
	q.mu.Lock()
	owned := q.owned
	called := q.called
	q.mu.Unlock()
	if owned {
		if err := q.lease.Lost(); commit.KindOf(err) == commit.Fenced {
			return err
		}
		return nil
	}
	if called {
		return nil
	}
	q.s.want(q.name)
	return &blockedError{event: parked{}, wait: never, err: errors.New("not claimed here yet")}
}

// call starts the claim of a queue: placement says that it is this node's turn.
func (q *queueRunner) call() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.called = true
	q.start()
}

// show puts the holder of a queue that waits to be claimed here into status and log; "" = nobody
// holds it. It returns false when the row is busy with something else, and shows nothing then.
func (q *queueRunner) show(holder string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.activity != sleeping || q.timer != nil || q.owned {
		return false
	}
	if holder != "" {
		q.s.emit(q, heldElsewhere{holder: holder})
	} else if q.status.now() != stateReleased { // stays until another node has it, or this one claims it
		q.s.emit(q, entered{state: stateClaiming})
	}
	return true
}

// list keeps the rows in step with the queues of the log. Under `*`, new queues get a row and
// deleted ones lose theirs. The pass of a queue that was deleted, or deleted and recreated, ends in
// any case.
func (s *Sink) list(ctx context.Context) {
	tick := time.NewTicker(s.listPeriod())
	defer tick.Stop()
	for {
		s.listOnce(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (s *Sink) listPeriod() time.Duration { return max(time.Second, 10*s.cfg.DiscoveryInterval) }

func (s *Sink) listOnce(ctx context.Context) {
	if s.cfg.All {
		var fresh []*queueRunner // long-lived rows are allocated together, apart from the garbage of claims
		for _, info := range s.o.Queues.List() {
			q, err := s.add(info.Name)
			if err != nil {
				s.emit(nil, waiting{step: "list", err: err})
			}
			if q != nil {
				fresh = append(fresh, q)
			}
		}
		for _, q := range fresh {
			q.wake()
		}
	}
	for _, q := range s.all() {
		info, ok := s.o.Queues.Find(q.name)
		q.compare(info, ok)
		if !ok && s.cfg.All && q.forget() {
			s.remove(q)
		}
	}
}

// compare notes how many partitions the queue has now. If it was deleted, or recreated under the
// same name, its pass ends and the row looks again.
func (q *queueRunner) compare(info sinkapi.QueueInfo, exists bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	a := q.current()
	if exists {
		q.partitions = info.Partitions
	}
	if a != nil && exists && info.ID == a.info.ID {
		a.cutter.Limit(q.s.rules(info.Partitions).MaxAppends) // each partition of a list takes memory, too
		return
	}
	if a == nil {
		return
	}
	q.invalidate()
	if q.pass != nil {
		q.pass.drain()
		return
	}
	q.start()
}

// forget ends the row of a queue. It returns false when something of the queue is still held or
// running here.
func (q *queueRunner) forget() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.activity == live || q.activity == inLine || q.current() != nil || q.lease.Held() {
		return false
	}
	q.activity = forgotten
	q.stopTimer()
	q.s.unwant(q.name)
	return true
}
