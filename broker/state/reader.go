package state

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// Reader is a consistent view of the state: exactly what was applied up to SafeTime. It is valid
// only inside the Read callback, but the values that it returns remain valid afterwards. An unknown
// queue has no partitions and empty segments.
type Reader struct{ s *State }

// SafeTime returns the log clock of the view.
func (r *Reader) SafeTime() record.Micros { return r.s.meta.now }

// ClusterID returns the cluster ID.
func (r *Reader) ClusterID() [16]byte { return r.s.meta.clusterID }

// TTLClock returns the TTL clock of the view.
func (r *Reader) TTLClock() record.Micros { return r.s.meta.ttlNow }

// Counts is a number of queues and of partitions. The partitions are counted by CountPartitions.
type Counts struct{ Queues, Partitions int }

// CountPartitions returns how much a queue counts against the limit on partitions. Each consumer
// group may keep a cursor for each partition, so a partition counts once per group, and at least
// once. For example, 100 partitions with 3 groups count as 300. A group needs memory even if the
// queue has no partition, so each group then counts as one partition.
func CountPartitions(partitions, groups int) int { return max(partitions*groups, partitions, groups) }

// Share returns how much of the limits c a tenant may use: half of what the other tenants leave.
func (c Counts) Share(total, own Counts) Counts {
	return Counts{
		Queues:     max(c.Queues-total.Queues+own.Queues, 0) / 2,
		Partitions: max(c.Partitions-total.Partitions+own.Partitions, 0) / 2,
	}
}

func (c *Counts) add(t *tenant) {
	c.Queues += len(t.queues)
	for _, queues := range [][]*queue{t.queues, t.hidden} {
		for _, q := range queues {
			c.Partitions += CountPartitions(len(q.partitions), len(q.consumers.Groups()))
		}
	}
}

// Counts returns the totals of all tenants. They include the partitions of deleted queues that a
// sink still needs. Counts.Queues leaves out the deleted queues, because KeptNames counts them.
func (r *Reader) Counts() (counts Counts) {
	for _, t := range r.s.tenants {
		counts.add(t)
	}
	return counts
}

// Tenants returns the tenants that have or had queues, in any order.
func (r *Reader) Tenants() []record.TenantID { return slices.Collect(maps.Keys(r.s.tenants)) }

// Producers returns what counts against MaxProducers.
func (r *Reader) Producers(tenant record.TenantID) int {
	if t := r.s.tenants[tenant]; t != nil {
		return int(t.producers)
	}
	return 0
}

// TenantCounts is Counts for one tenant.
func (r *Reader) TenantCounts(tenant record.TenantID) (counts Counts) {
	if t := r.s.tenants[tenant]; t != nil {
		counts.add(t)
	}
	return counts
}

// Queue returns a queue by name.
func (r *Reader) Queue(tenant record.TenantID, name string) (*QueueConfig, bool) {
	if q := r.s.findQueue(tenant, name); q != nil {
		return q.config, true
	}
	return nil, false
}

// QueueByID returns a queue by ID.
func (r *Reader) QueueByID(id record.QueueID) (*QueueConfig, bool) {
	if q := r.s.queues[id]; q != nil {
		return q.config, true
	}
	return nil, false
}

// Queues returns the queues of a tenant in creation order.
func (r *Reader) Queues(tenant record.TenantID) []*QueueConfig { return r.QueuesAfter(tenant, 0) }

// QueuesAfter is like Queues, but returns only the queues with a higher ID than id. These were created later.
func (r *Reader) QueuesAfter(tenant record.TenantID, id record.QueueID) []*QueueConfig {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil
	}
	first := sort.Search(len(t.queues), func(i int) bool { return t.queues[i].config.ID > id })
	configs := make([]*QueueConfig, len(t.queues)-first)
	for i, q := range t.queues[first:] {
		configs[i] = q.config
	}
	return configs
}

// ChangedQueues returns the queues of a tenant that have an append with a timestamp at or after
// since, in creation order.
func (r *Reader) ChangedQueues(tenant record.TenantID, since record.Micros) []record.QueueID {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil
	}
	var moved []record.QueueID
	for _, q := range t.queues {
		if q.last != 0 && q.last >= since {
			moved = append(moved, q.config.ID)
		}
	}
	return moved
}

// LastTimestamp returns the timestamp of the newest append of a queue; ok is false if nothing was
// ever pushed to it.
func (r *Reader) LastTimestamp(id record.QueueID) (ts record.Micros, ok bool) {
	if q := r.s.queues[id]; q != nil {
		return q.last, q.last != 0
	}
	return 0, false
}

// Partition returns a partition of a queue by name. If the queue has no such partition, ok is false, and the result
// contains only the offsets with which it would be created. They are 0 unless the queue continues from a lake.
func (r *Reader) Partition(id record.QueueID, name string) (empty Partition, ok bool) {
	if q := r.s.queues[id]; q != nil {
		if p := q.byName[name]; p != nil {
			return p.Partition, true
		}
		empty.skipTo(q.config.FirstOffset)
	}
	return empty, false
}

// PartitionByID returns a partition of a queue by ID.
func (r *Reader) PartitionByID(id record.QueueID, p record.PartitionID) (Partition, bool) {
	if q := r.s.queues[id]; q != nil {
		if p := q.partitionByID(p); p != nil {
			return p.Partition, true
		}
	}
	return Partition{}, false
}

// PartitionName returns the name of a partition of a queue.
func (r *Reader) PartitionName(id record.QueueID, p record.PartitionID) (string, bool) {
	found, ok := r.PartitionByID(id, p)
	return found.Name, ok
}

// PartitionCount returns the number of partitions of a queue.
func (r *Reader) PartitionCount(id record.QueueID) int {
	if q := r.s.queues[id]; q != nil {
		return len(q.partitions)
	}
	return 0
}

// Partitions returns up to limit partitions of a queue, in creation order. A partition is included
// if its ID is greater than the argument after, and it was written at or after the timestamp since.
// With since = record.Beginning, partitions that were never written are included too. more reports
// whether the result was truncated.
func (r *Reader) Partitions(
	id record.QueueID, after record.PartitionID, since record.Micros, limit int,
) (page []Partition, more bool) {
	q := r.s.queues[id]
	if q == nil {
		return nil, false
	}

	for _, p := range q.partitions[q.searchPartition(after+1):] {
		if !p.WrittenSince(since) {
			continue
		}
		if len(page) == limit {
			return page, true
		}
		page = append(page, p.Partition)
	}
	return page, false
}

// Lag returns the number of records from an offset to the end of the partition.
func (p *Partition) Lag(offset int64) int64 { return p.Gaps.Records(offset, p.Next) }

// HasRemovedRecords reports whether the partition has had records below the start of its log, and not just a gap.
func (p *Partition) HasRemovedRecords() bool { return p.Gaps.Records(0, p.Start) > 0 }

// WrittenSince reports whether the partition has an append with a timestamp at or after since. For
// record.Beginning it is true even if the partition was never written. It is always true if only a lost cluster
// has written the partition, because the state does not know when.
func (p *Partition) WrittenSince(since record.Micros) bool {
	isInherited := p.Last == 0 && p.Gaps.Records(0, p.Next) > 0
	return since == record.Beginning || isInherited || (p.Last != 0 && p.Last >= since)
}

// Document returns a document (an entry of the KV store), unless it has expired.
func (r *Reader) Document(tenant record.TenantID, ns, key string) (kv.Entry, bool, error) {
	return kv.Find(dbReader{s: r.s}, tenant, r.s.meta.now, r.s.meta.ttlNow, ns, key)
}

// Documents returns up to limit (at most kv.MaxLimit) live documents whose keys have this prefix,
// in byte order of the keys. more reports whether the result was truncated.
func (r *Reader) Documents(
	tenant record.TenantID, ns, prefix string, limit int,
) (entries []kv.Entry, more bool, err error) {
	entries, more, err = kv.List(dbReader{s: r.s}, tenant, r.s.meta.now, r.s.meta.ttlNow, ns, prefix, limit)
	return entries, more, err
}

// Pushed returns how many records were appended to a queue since this process loaded it. The queue
// must exist.
func (r *Reader) Pushed(id record.QueueID) int64 { return r.s.queues[id].pushed }

// Segments returns the log of a queue as of this view. It may be used after the Reader has become
// invalid.
func (r *Reader) Segments(id record.QueueID) segment.View { return r.s.segments.View(id) }

// SegmentFile describes a segment that the state refers to, even with Options.WithoutSegments.
func (r *Reader) SegmentFile(id segment.ID) (_ segment.File, ok bool) {
	q := r.s.queues[id.Queue]
	if q == nil || !r.s.opts.WithoutSegments {
		return r.Segments(id.Queue).File(id.Seg)
	}
	return r.s.segments.UnattachedFile(id, q.tail, q.sealedLengths)
}

// QueueIDs returns the IDs of all queues of all tenants, in creation order.
func (r *Reader) QueueIDs() []record.QueueID {
	ids := make([]record.QueueID, 0, len(r.s.queues))
	for id := range r.s.queues {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// dbReader reads committed entries.
type dbReader struct{ s *State }

func (r dbReader) Get(key []byte) ([]byte, error) { return get(dbOf(r.s), key) }

func (r dbReader) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	return scan(dbOf(r.s), lower, upper, fn)
}

// HiddenQueue returns the deleted queue with this name that is kept for the sink's open window. The
// window was open when the queue was deleted, and the window's records exist nowhere else.
func (r *Reader) HiddenQueue(tenant record.TenantID, sink, name string) (*QueueConfig, bool, error) {
	t := r.s.tenants[tenant]
	if t == nil || len(t.hiddenByName[name]) == 0 {
		return nil, false, nil
	}

	s, _, err := r.sinkReader(tenant).readSink(sink, name)
	if err != nil {
		return nil, false, err
	}
	for _, q := range t.hiddenByName[name] {
		if slices.Contains(q.keptWindows, keptWindow{sink: sink, window: s.Open}) {
			return q.config, true, nil
		}
	}
	return nil, false, nil
}

// HiddenQueues returns all queues that HiddenQueue finds for a sink, one per name.
func (r *Reader) HiddenQueues(tenant record.TenantID, sink string) (configs []*QueueConfig, err error) {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil, nil
	}

	for _, q := range t.hidden {
		config, ok, err := r.HiddenQueue(tenant, sink, q.config.Name)
		if err != nil {
			return nil, err
		}
		if ok && config == q.config {
			configs = append(configs, config)
		}
	}
	return configs, nil
}

// IsHidden reports whether a queue was deleted but is still kept.
func (r *Reader) IsHidden(id record.QueueID) bool {
	q := r.s.queues[id]
	return q != nil && q.hidden
}

// ErrLossesPending means that the lost ranges of a window are not final yet, because later commands
// still have to finish a delete, a commit, a rename or a resume. The caller should wait for later
// raft entries.
var ErrLossesPending = errors.New("lost ranges are still being recorded")

// LostListing lists the records of a queue that a sink has lost and not reported yet. There may be
// a million ranges, so they are read in pages, and the state's lock is released between pages. The
// pages are consistent as long as the window stays open, because the ranges of an open window do
// not change.
type LostListing struct {
	ranges []lostRange
	next   lostPosition
	// ReadPage starts the listing over if either of these values changes between pages.
	before      record.Micros
	placeholder record.QueueID
}

// ReadPage reads the next page of lost ranges, and reports whether there are more. It keeps the
// ranges whose first timestamp ts satisfies from <= ts < before.
func (p *LostListing) ReadPage(
	r *Reader, tenant record.TenantID, sink, queue string, from, before record.Micros,
) (more bool, err error) {
	id := sinkID{tenant: tenant, name: sink}
	if r.s.lossesPending(id, queue, before) {
		*p = LostListing{}
		return false, ErrLossesPending
	}

	losses := r.Losses(tenant, sink, queue)
	if before != p.before || losses.Placeholder != p.placeholder {
		*p = LostListing{before: before, placeholder: losses.Placeholder}
	}
	if losses.Records == 0 || losses.First >= before {
		return false, nil
	}

	p.next, err = scanLost(dbReader{s: r.s}, lostPrefix(id, queue), p.next, maxSweep, func(l lostRange) {
		if l.first >= from && l.first < before {
			p.ranges = append(p.ranges, l)
		}
	})
	return err == nil && p.next != lostPosition{}, err
}

// Ranges returns what was read, sorted by partition name, then by time. It needs no lock.
func (p *LostListing) Ranges() (lost []record.Range) {
	slices.SortFunc(p.ranges, func(a, b lostRange) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.first, b.first), cmp.Compare(a.id, b.id))
	})
	for _, l := range p.ranges {
		lost = append(lost, record.Range{Partition: l.name, From: l.from, To: l.to})
	}
	return lost
}

// Removed returns what was removed from a queue. Such records must not be served, even if the
// segments still contain them.
func (r *Reader) Removed(id record.QueueID) retention.Removed {
	if q := r.s.queues[id]; q != nil {
		return q.removed
	}
	return retention.Removed{}
}

// RemovedSince returns the timestamp below which retention has removed the records of a queue, if a
// reader that starts at from may miss records because of that. Otherwise it returns 0. It also
// returns 0 if from is 0, which asks for whatever the queue has.
func (r *Reader) RemovedSince(id record.QueueID, from record.Micros) record.Micros {
	if q := r.s.queues[id]; q != nil && from > 0 && max(from, q.config.Created) < q.removed.Below {
		return q.removed.Below
	}
	return 0
}

// maxDueChecks limits the queues that one DueForRetention call checks in full. Each check reads the
// KV entries of sinks while blocking Apply.
const maxDueChecks = 64

// maxDuePrechecks limits the queues that one DueForRetention call looks at. Each queue may need a
// read of an index file.
const maxDuePrechecks = 1024

// DueForRetention returns up to limit queues from which a retain command would remove something
// now. It examines the queues in ID order, starting at the ID from. next is the ID to continue
// with, or 0 if all queues were examined.
func (r *Reader) DueForRetention(
	from record.QueueID, limit int,
) (due []record.QueueID, next record.QueueID, err error) {
	checked := 0
	ids := r.QueueIDs()
	first, _ := slices.BinarySearch(ids, from)
	for i, id := range ids[first:] {
		if i == maxDuePrechecks {
			return due, id, nil
		}

		q := r.s.queues[id]
		maybe, err := r.mayBeDue(q)
		isDue := false
		if err == nil && maybe {
			if len(due) == limit || checked == maxDueChecks {
				return due, id, nil
			}
			checked++
			isDue, err = r.isDue(q)
		}
		if err != nil {
			return nil, 0, fmt.Errorf("retention of queue %d: %w", id, err)
		}
		if isDue {
			due = append(due, id)
		}
	}
	return due, 0, nil
}

// mayBeDue is a cheap precheck, which runs for every queue every few seconds. It can ignore sinks,
// because a sink only ever makes retention remove less.
func (r *Reader) mayBeDue(q *queue) (bool, error) {
	if q.mayHaveEmptyPartitions() {
		return true, nil
	}
	if q.hidden || len(q.removed.Kept) > 0 || r.s.hasExpiredIDs(q) || r.s.hasExpiredProducers(q) {
		return true, nil
	}

	if q.last < q.removed.Below {
		return false, nil
	}
	if erased, err := r.sinkReader(q.config.Tenant).erasedBefore(q); erased > q.removed.Below || err != nil {
		return err == nil, err
	}

	rules := q.retentionRules()
	if !rules.Enabled() {
		return false, nil
	}

	if err := r.s.measureExcess(q, &rules, nil); err != nil {
		return false, err
	}
	oldest, ok, err := r.s.segments.View(q.config.ID).OldestTimestamp(q.removed.Below)
	return ok && oldest < rules.Cutoff(r.s.retentionClock(), nil, nil), err
}

func (r *Reader) isDue(q *queue) (bool, error) {
	if q.deletion != nil || r.s.hasExpiredIDs(q) || r.s.hasExpiredProducers(q) {
		return true, nil
	}
	empty, err := q.findEmptyPartitions(r.sinkReader(q.config.Tenant), 1)
	if err != nil || len(empty) > 0 {
		return err == nil, err
	}

	p, err := q.planRemoval(r.sinkReader(q.config.Tenant), command.AllRetainFlags)
	if err != nil {
		return false, err
	}
	if len(q.removed.Removable(q.removed.Below, p.frozen)) > 0 {
		return true, nil
	}
	if q.last < q.removed.Below || !r.s.hasEffect(q, p) {
		return false, nil
	}

	// The oldest record may be in an open window. It then stays on disk, but consumers must not get it.
	oldest, ok, err := r.s.segments.View(q.config.ID).OldestTimestamp(q.removed.Below)
	return ok && oldest < p.before, err
}
