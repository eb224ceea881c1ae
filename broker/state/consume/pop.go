package consume

import (
	"cmp"
	"slices"

	"queen/stages/record"
)

// Limits of a pop.
const (
	MaxBatch      = 10_000
	MaxPartitions = 64
	MaxPopBytes   = 1 << 30
	// MaxDuration is the longest lease or delay: a hundred years.
	MaxDuration = record.Micros(100 * 366 * 24 * 3600 * 1_000_000)

	// maxVisits limits the partitions that one pop examines. The limit is needed because a delayed
	// partition yields no messages.
	maxVisits = 256
)

// Pop asks for messages.
type Pop struct {
	Group string
	// Start and Conflation are used only if the pop creates the group. Start may be FromNow.
	Start      record.Micros
	Conflation bool

	Batch      int // messages in total, 1 to MaxBatch
	Partitions int // 1 to MaxPartitions
	// MaxBytes limits the size of the pop. The pop ends with the message that reaches the limit
	// (see pop_bytes.go). MaxBytes is at most MaxPopBytes, and 0 means no limit.
	MaxBytes int64
	// Lease is the ID for the new lease. If Lease is zero, the messages are completed at once. If a
	// lease with this ID already exists, the pop is a retry, and gets the same messages again.
	Lease     LeaseID
	LeaseTime record.Micros // 0 means Rules.LeaseTime
}

// Claim is a range of records that a pop delivers.
type Claim struct {
	Partition Partition
	From, End int64         // offsets; End is exclusive
	TS        record.Micros // at or before the timestamp of the first record
	Attempt   int           // 1 for the first delivery
	// Exhausted means that the claim is one message that has reached Rules.DeliveryLimit, and that
	// the pop has no other claim. The caller must give the message up instead of delivering it.
	Exhausted bool
}

// Subscribe returns the group of a pop, and creates it if necessary. It returns nil if the queue
// has MaxGroups other groups.
func (q *Queue) Subscribe(tx Tx, pop *Pop) (*Group, error) {
	g := q.Group(pop.Group)
	if g != nil {
		return g, g.KeepAlive(tx, 0)
	}
	if len(q.groups) == MaxGroups {
		return nil, nil
	}

	g = q.addGroup(Subscription{
		Name:       pop.Group,
		Created:    tx.Now(),
		Start:      resolveStart(tx, pop.Start),
		Conflation: pop.Conflation,
	}, tx.Now())
	g.activeUntil = q.activeUntil(tx.TTLNow())
	g.findUnclaimed()
	return g, g.save(tx)
}

// Pop claims messages from the next ready partitions. The result may be empty although some
// partitions are still ready, because a pop visits at most maxVisits partitions.
func (g *Group) Pop(tx Tx, pop *Pop) (claims []Claim, err error) {
	if claims, err = g.repeatPop(tx, pop); len(claims) > 0 || err != nil || g.ready.count == 0 {
		return claims, err
	}

	wanted := int64(pop.Batch)
	bytesLeft := pop.byteLimit()
	for range maxVisits {
		if wanted == 0 || bytesLeft <= 0 || len(claims) == pop.Partitions || g.ready.count == 0 {
			break
		}

		index := g.nextReady()
		alone := g.needsOwnPop(pop, index)
		if alone && len(claims) > 0 {
			g.position = index // the next pop begins with this partition
			break
		}

		claim, err := g.claim(tx, pop, index, wanted, &bytesLeft)
		if err != nil {
			return nil, err
		}
		if claim.End > claim.From {
			claims = append(claims, claim)
			wanted -= claim.End - claim.From
			if alone {
				break
			}
		}
	}

	return claims, g.save(tx)
}

// PopPartition claims messages from one partition.
func (g *Group) PopPartition(tx Tx, pop *Pop, id record.PartitionID) ([]Claim, error) {
	index, _ := g.queue.source.PartitionIndex(id)
	if claims, err := g.repeatPop(tx, pop); len(claims) > 0 || err != nil || !g.ready.has(index) {
		return claims, err
	}
	claim, err := g.claim(tx, pop, index, int64(pop.Batch), new(pop.byteLimit()))
	if err != nil || claim.End == claim.From {
		return nil, err
	}
	return []Claim{claim}, nil
}

// repeatPop returns the claims of an earlier pop with the same lease, and restarts the lease.
func (g *Group) repeatPop(tx Tx, pop *Pop) (claims []Claim, err error) {
	held := slices.Clone(g.queue.coordinator.leases[pop.Lease])
	slices.SortFunc(held, func(a, b *cursor) int { return cmp.Compare(a.partitionID, b.partitionID) })
	for _, c := range held {
		if c.group != g || c.isDropped() {
			continue
		}

		next := c.cursorState
		next.lease.deadline = g.deadline(tx, pop)
		if err := c.update(tx, next); err != nil {
			return nil, err
		}

		p := g.queue.source.PartitionAt(c.partitionIndex())
		from := max(c.lease.from, p.Start)
		end := min(c.lease.end, g.queue.source.GivenUp().Next(p.ID, from).Base)
		if from < end {
			claims = append(claims, Claim{
				Partition: p, From: from, End: end, TS: c.head, Attempt: int(c.attempts),
				Exhausted: c.lease.kind == leaseExhausted,
			})
		}
	}
	return claims, nil
}

func (g *Group) deadline(tx Tx, pop *Pop) record.Micros {
	return tx.TTLNow() + cmp.Or(pop.LeaseTime, g.queue.source.Rules().LeaseTime)
}

// nextReady returns the next ready partition of the round. Some partition must be ready.
func (g *Group) nextReady() int {
	index := g.ready.next(g.position)
	if index < 0 || index >= g.roundEnd {
		g.roundEnd = g.queue.source.NumPartitions()
		index = g.ready.next(0)
	}
	g.position = index + 1
	return index
}

// claim claims up to limit messages of a ready partition. An empty claim means that the partition
// is no longer ready: either the partition is delayed, or its records are removed or given up.
func (g *Group) claim(tx Tx, pop *Pop, index int, limit int64, bytesLeft *int64) (Claim, error) {
	q := g.queue
	p := q.source.PartitionAt(index)
	c := g.cursorAt(index)
	s := c.cursorState
	if s.head == 0 || s.next < p.Start { // the cursor is new, or retention has removed its record
		// With conflation, the attempts belong to the last delivered message, which may still exist.
		keepsAttempts := g.Conflation && q.source.Rules().DeliveryLimit > 0 && s.lease.from >= p.Start
		if !keepsAttempts {
			s.attempts = 0
		}
		if err := g.locate(tx, &s, p, cmp.Or(s.head, max(g.Start, p.Created)), s.next); err != nil {
			return Claim{}, err
		}
	}

	if err := g.skipGivenUp(tx, &s, p); err != nil {
		return Claim{}, err
	}
	end, err := q.visibleEnd(tx, &s, p)
	if err != nil {
		return Claim{}, err
	}
	if end == s.next {
		return Claim{}, c.update(tx, s)
	}

	claim := Claim{Partition: p, From: s.next, End: min(end, s.next+limit), TS: s.head}
	if g.Conflation {
		claim.From = end - 1
		claim.End = end
	}
	if err := g.excludeUnavailable(tx, &claim, s.next); err != nil {
		return Claim{}, err
	}
	kind := g.countDelivery(pop, &s, &claim, limit == int64(pop.Batch))
	if err := q.limitBytes(tx, pop, &claim, bytesLeft); err != nil {
		return Claim{}, err
	}

	s.lease = lease{id: pop.Lease, from: claim.From, end: claim.End, kind: kind}
	if pop.Lease != (LeaseID{}) {
		s.lease.deadline = g.deadline(tx, pop)
		return claim, c.update(tx, s)
	}

	s.attempts = 0
	g.noteCompleted(tx, claim.End-claim.From)
	if err := g.advance(tx, &s, p, claim.End); err != nil {
		return Claim{}, err
	}
	return claim, c.update(tx, s)
}

// visibleEnd returns the offset after the last record that may be delivered now. If there are
// records but none may be delivered yet, it sets s.wakeAt to the end of the delay.
func (q *Queue) visibleEnd(tx Tx, s *cursorState, p Partition) (int64, error) {
	if s.head == 0 {
		return s.next, nil
	}
	rules := q.source.Rules()
	if at := max(s.head+rules.Delay, p.Last+rules.Quiet, s.retryAt(rules, s.next)); at > tx.Now() {
		s.wakeAt = at
		return s.next, nil
	}
	var firstDelayed cursorState
	err := q.locate(tx, &firstDelayed, p, tx.Now()-rules.Delay+1, s.next)
	return firstDelayed.next, err
}
