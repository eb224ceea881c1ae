package api

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"sync"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// A client names a message by its transaction ID, but a command names the message by its offset.
// The node that receives an ack translates the ID to the offset. The translation needs no lock,
// because the record at an offset never changes. Whether the ack is still valid is decided when the
// command is applied.

// resolveAcks finds the offsets of acks and groups them for a command. If the offset of an ack is
// not found, the ack is left out and its failure field says why.
func (s *server) resolveAcks(r *Request, items []ackItem) ([]command.CursorAcks, error) {
	type cursorKey struct {
		group     string
		partition record.PartitionID
	}

	var byCursor [][]*ackItem
	indexes := make(map[cursorKey]int)
	for i := range items {
		key := cursorKey{group: items[i].group, partition: items[i].partition}
		index, ok := indexes[key]
		if !ok {
			index = len(byCursor)
			indexes[key] = index
			byCursor = append(byCursor, nil)
		}
		byCursor[index] = append(byCursor[index], &items[i])
	}
	if len(byCursor) > maxAckCursors {
		return nil, service.Errorf(protocol.CodeTooLarge,
			"a request may acknowledge at most %d partitions: split it", maxAckCursors)
	}

	var cursors []command.CursorAcks
	caughtUp := false
	for _, items := range byCursor {
		inLease, err := s.resolveCursor(r, items)
		// The pop may have gone to a node that is ahead of this node. Catch up once, and retry.
		if err == nil && !inLease && !caughtUp {
			caughtUp = true
			if err = s.catchUp(r.Context()); err == nil {
				_, err = s.resolveCursor(r, items)
			}
		}
		if err != nil {
			return nil, err
		}

		c := command.CursorAcks{Group: items[0].group, Partition: items[0].partition}
		c.Acks = make([]consume.Ack, 0, len(items))
		for _, it := range items {
			if it.failure == "" {
				it.cursor = len(cursors)
				it.index = len(c.Acks)
				c.Acks = append(c.Acks, it.ack)
			}
		}
		if len(c.Acks) > 0 {
			cursors = append(cursors, c)
		}
	}
	return cursors, nil
}

const unresolvable = "unresolvable transaction: no such message is leased or was pushed to this partition recently"

// resolveCursor resolves acks for one group and partition. inLease reports whether all the acks are
// for the group's last delivery from that partition, as far as this node knows.
func (s *server) resolveCursor(r *Request, items []*ackItem) (inLease bool, err error) {
	tenant := r.Call.Tenant()
	var at state.Location
	var exists bool
	var progress consume.Progress
	var view segment.View
	var givenUp retention.GivenUp
	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		at, exists = rd.Locate(tenant, items[0].partition)
		if exists {
			view = rd.Segments(at.Queue.ID)
			givenUp = rd.Removed(at.Queue.ID).GivenUp
			if g := rd.Consumers(at.Queue.ID).Group(items[0].group); g != nil {
				progress = g.Progress(at.Index)
			}
		}
		return nil
	})
	if exists && !r.Call.Queues().Has(at.Queue.Name) {
		return false, otherQueueError(fmt.Sprintf("partition %d", items[0].partition))
	}

	failure := unresolvable
	switch {
	case items[0].partition == 0:
		failure = "partitionId is not a partition id"
	case !exists:
		failure = fmt.Sprintf("no partition %d", items[0].partition)
	}
	for _, it := range items {
		it.failure = failure
	}
	if err != nil || !exists {
		return false, err
	}

	hashes, from, err := s.leasedIDs(r, view, givenUp, at.Partition, progress)
	if err != nil {
		return false, err
	}
	s.matchIDs(items, hashes, from)

	inLease = true
	var outside []*ackItem
	for _, it := range items {
		inLease = inLease && it.failure == "" && cmp.Or(it.ack.Lease, progress.Lease) == progress.Lease
		inLease = inLease && it.offsetHint < progress.LeaseEnd
		if it.failure != "" {
			outside = append(outside, it)
		}
	}
	err = r.Call.InPages(len(outside), func(i int) error {
		return s.resolveOutsideLease(tenant, outside[i])
	})
	if err != nil {
		return false, err
	}

	s.applyOffsetHints(items, progress, hashes, from)
	return inLease, nil
}

// otherQueueError denies the use of a partition or a lease, without revealing the name of its queue.
func otherQueueError(what string) error {
	return service.NewError(protocol.CodeForbidden,
		what+" belongs to a queue that the token's list of queues does not include")
}

// authorizeLeases fails if a lease is in a queue that the caller may not use.
func (s *server) authorizeLeases(r *Request, leases ...consume.LeaseID) error {
	if r.Call.Queues() == nil || len(leases) == 0 {
		return nil
	}

	if err := s.catchUp(r.Context()); err != nil { // the pop may have gone to a node that is ahead
		return err
	}
	return r.Call.LookUp(len(leases), func(rd *state.Reader, i int) error {
		queue, leased := rd.LeasedQueue(leases[i])
		if leased && !r.Call.Queues().Has(queue.Name) {
			return otherQueueError("the lease")
		}
		return nil
	})
}

// matchIDs resolves acks by their transaction IDs. hashes[n] is the hashed ID of the record at
// offset from+n. If an ID repeats, the nth ack with that ID means the nth record with that ID. So a
// repeated call completes no more records than the first call did.
func (s *server) matchIDs(items []*ackItem, hashes []uint64, from int64) {
	first := make(map[uint64]int, len(items)) // by hash: the first item that has no record yet
	following := make([]int, len(items))      // by item: the next item with the same ID, or -1
	for i := len(items) - 1; i >= 0; i-- {
		hash := s.leased.hash(items[i].txID)
		following[i] = -1
		if next, ok := first[hash]; ok {
			following[i] = next
		}
		first[hash] = i
	}

	for n, hash := range hashes {
		if i, ok := first[hash]; ok && i >= 0 {
			items[i].ack.Offset = from + int64(n)
			items[i].failure = ""
			first[hash] = following[i]
		}
	}

	// If an ID has more acks than records, the extra acks refer to the last record with that ID.
	for i, next := range following {
		if next >= 0 && items[next].failure != "" {
			items[next].ack.Offset = items[i].ack.Offset
			items[next].failure = items[i].failure
		}
	}
}

// applyOffsetHints lets the offset of an ack choose among leased records with the same transaction
// ID. An offset outside the last delivery, or of a record with another ID, is ignored. The delivery
// includes the records that are already acked, so a repeated ack chooses the same record again.
func (s *server) applyOffsetHints(items []*ackItem, progress consume.Progress, hashes []uint64, from int64) {
	for _, it := range items {
		if it.failure != "" || it.offsetHint < progress.LeaseFrom || it.offsetHint >= progress.LeaseEnd {
			continue
		}

		// This node may not know the ID of a record that is removed or given up. Trust the offset then,
		// or the ack would settle another record with the ID, which the client may not have handled.
		n := it.offsetHint - from
		unknown := n < 0 || n >= int64(len(hashes)) || hashes[n] == 0
		if unknown || hashes[n] == s.leased.hash(it.txID) {
			it.ack.Offset = it.offsetHint
		}
	}
}

// resolveOutsideLease looks an ack up in the deduplication index. An ack outside the current lease
// is either repeated or stale.
func (s *server) resolveOutsideLease(tenant record.TenantID, it *ackItem) error {
	return s.opts.Broker.State().Read(func(rd *state.Reader) error {
		at, ok := rd.Locate(tenant, it.partition)
		if !ok {
			return nil
		}
		found, ok, err := rd.FindMessage(at, it.txID)
		if ok {
			it.ack.Offset = found.Offset
			it.failure = ""
		}
		return err
	})
}

// leasedIDs returns the hashes of the transaction IDs in a group's last delivery. The first hash
// belongs to the record at offset from. If some of the records are removed or given up, only the
// node that delivered them still has their hashes. On other nodes, a given-up record has the hash 0.
func (s *server) leasedIDs(
	r *Request, view segment.View, givenUp retention.GivenUp, p state.Partition, progress consume.Progress,
) (hashes []uint64, from int64, err error) {
	rng := recordRange{partition: p.ID, from: progress.LeaseFrom, end: progress.LeaseEnd}
	hashes = s.leased.get(rng)
	if hashes != nil {
		return hashes, rng.from, nil
	}

	rng.from = max(rng.from, p.Start)
	hashes = s.leased.get(rng)
	if hashes != nil || rng.from >= rng.end {
		return hashes, rng.from, nil
	}

	ts := progress.Head
	if progress.Next > rng.from {
		ts = 0
	}

	var text [36]byte
	hashes = make([]uint64, rng.end-rng.from)
	visit := func(_ *record.Header, offset int64, m segment.Message) error {
		hashes[offset-rng.from] = s.leased.hash(segment.TxText(m, text[:]))
		return nil
	}

	for next := givenUp.Skip(p.ID, rng.from); next < rng.end && err == nil; {
		part := recordRange{partition: p.ID, from: next, end: min(rng.end, givenUp.Next(p.ID, next).Base)}
		err = s.readRange(r, view, part, ts, visit)
		next = givenUp.Skip(p.ID, part.end)
	}
	r.Call.ShrinkResponse(0)

	if errors.Is(err, record.ErrStaleRef) {
		return nil, 0, nil
	}
	if err == nil {
		s.leased.put(rng, hashes)
	}
	return hashes, rng.from, err
}

// leaseCacheBytes limits each of the two generations of a leaseCache.
const leaseCacheBytes = 4 << 20

// leaseCache has the hashed transaction IDs of recent deliveries, so that an ack need not read the
// leased records again. The cache has two generations. When the current generation is full, it
// replaces the previous one.
type leaseCache struct {
	seed maphash.Seed // random, so a producer cannot make two IDs collide

	mu                sync.Mutex
	current, previous map[recordRange][]uint64
	size              int // bytes in the current generation
}

func newLeaseCache() *leaseCache {
	return &leaseCache{seed: maphash.MakeSeed(), current: make(map[recordRange][]uint64)}
}

func (c *leaseCache) hash(txID []byte) uint64 { return maphash.Bytes(c.seed, txID) }

func (c *leaseCache) get(rng recordRange) []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hashes := c.current[rng]; hashes != nil {
		return hashes
	}
	return c.previous[rng]
}

func (c *leaseCache) put(rng recordRange, hashes []uint64) {
	const entryBytes = 96
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.size > leaseCacheBytes {
		c.previous = c.current
		c.current = make(map[recordRange][]uint64)
		c.size = 0
	}
	c.current[rng] = hashes
	c.size += entryBytes + 8*cap(hashes)
}
