package kafkastore

import (
	"context"
	"strconv"
	"strings"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// pageSize is how many offsets or subscriptions are read in one turn.
const pageSize = 64

// Reader reads many offsets of one tenant from a node's applied state. It works in pages, and each
// page waits for a turn (state.State.InTurn).
type Reader struct {
	State  *state.State
	Tenant record.TenantID
	// Turns is the tenant whose turns are used. That is usually Tenant.
	Turns record.TenantID
	// History says where the history of a queue with sinkHistoryDays starts. It may be nil.
	History sinkstate.History
}

// Scan passes the offsets whose keys have a prefix to visit, until visit returns an error. A page
// has 1 to 64 offsets. No turn is held while visit runs.
func (r Reader) Scan(ctx context.Context, prefix string, visit func(page []Offset) error) error {
	after := ""
	for more := true; more; {
		var page []Offset
		err := r.State.ReadEntries(ctx, r.Turns, func(entries kv.Reader) error {
			op := kv.Op{NS: Namespace, Key: prefix, After: &after, Limit: pageSize}
			result, err := kv.Page(entries, r.Tenant, 0, 0, op) // offsets never expire, so no clock is needed
			for _, entry := range result.Entries {
				o, ok := parseEntry(entry)
				if ok {
					page = append(page, o)
				}
			}
			after, more = result.NextAfter()
			return err
		})

		if err == nil && len(page) > 0 {
			err = visit(page)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// scanSubscriptions visits the subscriptions whose keys have a prefix. It takes one search for each
// subscription, however many offsets the subscription has.
func (r Reader) scanSubscriptions(ctx context.Context, prefix string, visit func(Subscription) error) error {
	return r.scanSubscriptionsFrom(ctx, prefix, prefix, visit)
}

// end returns a key that sorts right after the keys of the subscription's offsets.
func (s Subscription) end() string { return s.Prefix() + ":" } // sorts after every digit

// scanSubscriptionsFrom is like scanSubscriptions, but begins at the key from.
func (r Reader) scanSubscriptionsFrom(
	ctx context.Context, prefix, from string, visit func(Subscription) error,
) (err error) {
	for more := true; more && err == nil; {
		var page []Subscription
		err = r.State.ReadEntries(ctx, r.Turns, func(entries kv.Reader) error {
			for range pageSize {
				key, _, err := kv.NextKey(entries, r.Tenant, Namespace, from)
				more = strings.HasPrefix(key, prefix)
				if err != nil || !more {
					return err
				}

				from = key + "\x01"
				p, ok := parseKey(key)
				if ok {
					page = append(page, p.Subscription)
					from = p.end()
				}
			}
			return nil
		})

		for i := 0; i < len(page) && err == nil; i++ {
			err = visit(page[i])
		}
	}
	return err
}

// Subscriptions visits all subscriptions, queue by queue, until visit returns an error. topic is
// the name of the queue. It is empty if the queue has been deleted, but its offsets have not.
func (r Reader) Subscriptions(ctx context.Context, visit func(s Subscription, topic string) error) error {
	return r.scanSubscriptions(ctx, offsetPrefix, func(s Subscription) error {
		topic := ""
		err := r.State.Read(func(rd *state.Reader) error {
			q, exists := rd.QueueByID(s.Queue)
			if exists && !rd.IsHidden(q.ID) && q.Tenant == r.Tenant {
				topic = q.Name
			}
			return nil
		})
		if err != nil {
			return err
		}
		return visit(s, topic)
	})
}

// SubscriptionsAfter visits the subscriptions that follow last, queue by queue, until visit returns
// an error. It includes those of deleted queues. All subscriptions follow the zero Subscription.
func (r Reader) SubscriptionsAfter(ctx context.Context, last Subscription, visit func(Subscription) error) error {
	return r.scanSubscriptionsFrom(ctx, offsetPrefix, last.end(), visit)
}

// EachGroup visits the groups of a queue by name, until visit returns an error.
func (r Reader) EachGroup(ctx context.Context, queue record.QueueID, visit func(group string) error) error {
	return r.scanSubscriptions(ctx, QueuePrefix(queue), func(s Subscription) error { return visit(s.Group) })
}

// Groups returns the first limit groups of a queue by name, and the number of all its groups.
func (r Reader) Groups(ctx context.Context, queue record.QueueID, limit int) (first []string, total int, err error) {
	err = r.scanSubscriptions(ctx, QueuePrefix(queue), func(s Subscription) error {
		total++
		if total <= limit {
			first = append(first, s.Group)
		}
		return nil
	})
	return first, total, err
}

// Has reports whether a group has committed an offset in a queue.
func (r Reader) Has(ctx context.Context, s Subscription) (has bool, err error) {
	err = r.scanSubscriptions(ctx, s.Prefix(), func(Subscription) error {
		has = true
		return nil
	})
	return has, err
}

// Summarize sums up the offsets of a subscription, without reading the log.
func (r Reader) Summarize(ctx context.Context, s Subscription) (summary Summary, err error) {
	err = r.Scan(ctx, s.Prefix(), func(page []Offset) error {
		places := make([]place, len(page))
		err := r.State.Read(func(rd *state.Reader) error {
			for i, o := range page {
				places[i] = o.locate(rd)
			}
			return nil
		})
		for i := 0; i < len(page) && err == nil; i++ {
			summary.add(page[i], places[i].Partition, r.start(places[i]), r.State.Now())
		}
		return err
	})
	return summary, err
}

// EachPartition visits the partitions of a queue that have been written, and that Kafka clients can
// see. It looks at no more than MaxPartitions names.
func EachPartition(rd *state.Reader, queue record.QueueID, visit func(number int32, p state.Partition)) {
	if rd.PartitionCount(queue) > MaxPartitions {
		for n := range MaxPartitions {
			p, exists := rd.Partition(queue, strconv.Itoa(n))
			if exists {
				visit(int32(n), p)
			}
		}
		return
	}

	for i := range rd.PartitionCount(queue) {
		p := rd.PartitionAt(queue, i)
		n, visible := PartitionNumber(p.Name)
		if visible {
			visit(n, p)
		}
	}
}

// PartitionCounts describes the partitions of a queue as Kafka clients see them.
type PartitionCounts struct {
	// Visible is at least one, and covers the number that clients have asked for and every numbered
	// partition.
	Visible  int32
	Numbered int // the visible partitions that have been written
	Hidden   int // the partitions that clients cannot see, such as "Default"
}

// AllHidden reports whether a consumer would get an empty topic although the queue has partitions.
func (c PartitionCounts) AllHidden() bool { return c.Hidden > 0 && c.Numbered == 0 }

// CountPartitions counts the partitions of a queue. It looks at no more than MaxPartitions names.
func CountPartitions(rd *state.Reader, q *state.QueueConfig) PartitionCounts {
	c := PartitionCounts{Visible: max(q.Topic.Partitions, 1)}
	EachPartition(rd, q.ID, func(number int32, _ state.Partition) {
		c.Numbered++
		c.Visible = max(c.Visible, number+1)
	})

	c.Hidden = rd.PartitionCount(q.ID) - c.Numbered
	_, hasDefault := rd.Partition(q.ID, protocol.DefaultPartition)
	if hasDefault && rd.DefaultPartition(q.ID) != protocol.DefaultPartition {
		c.Hidden-- // a timer has created it, but no record will go there
	}
	return c
}

// ScanProgress is like state.State.ScanProgress, for a Kafka group, and also returns what Summarize
// would. A Progress has no lease, and its StalledSince ignores Summary.LastProgress, which is known
// only at the end. A partition without a committed offset has no Progress. It is not visited, but
// returned in uncommitted, if it has been written.
func (r Reader) ScanProgress(
	ctx context.Context, s Subscription, visit func(state.Partition, consume.Progress) error,
) (summary Summary, uncommitted []state.Partition, err error) {
	committed := map[int32]bool{}
	err = r.Scan(ctx, s.Prefix(), func(page []Offset) error {
		for i := range page {
			page[i].Metadata = "" // may be large, and no budget covers the wait for a turn
		}

		partitions := make([]state.Partition, len(page))
		starts := make([]int64, len(page))
		progress := make([]consume.Progress, len(page))
		err := r.State.InTurn(ctx, r.Turns, func() (err error) {
			for i := 0; i < len(page) && err == nil; i++ {
				partitions[i], starts[i], progress[i], err = r.measure(page[i])
			}
			return err
		})

		for i := 0; i < len(page) && err == nil; i++ {
			summary.add(page[i], partitions[i], starts[i], r.State.Now())
			if page[i].IsSet() {
				committed[page[i].Partition] = true
				err = visit(partitions[i], progress[i])
			}
		}
		return err
	})
	if err != nil {
		return summary, nil, err
	}

	err = r.State.Read(func(rd *state.Reader) error {
		if _, exists := rd.QueueByID(s.Queue); !exists {
			return nil
		}
		EachPartition(rd, s.Queue, func(number int32, p state.Partition) {
			if !committed[number] {
				uncommitted = append(uncommitted, p)
			}
		})
		return nil
	})
	return summary, uncommitted, err
}

// measure compares an offset with its partition. start is the result of Reader.start.
func (r Reader) measure(o Offset) (p state.Partition, start int64, progress consume.Progress, err error) {
	var at place
	var log segment.View
	var logBegins record.Micros
	err = r.State.Read(func(rd *state.Reader) error {
		at = o.locate(rd)
		if at.Start > 0 { // so the queue exists
			logBegins = rd.Removed(o.Queue).Below
		}
		log = rd.Segments(o.Queue)
		return nil
	})

	p = at.Partition
	start = r.start(at)
	progress.Next = o.next(p, start)
	if err != nil || progress.Next == p.Next {
		return p, start, progress, err
	}

	if progress.Next < p.Start {
		// Only the bucket has the time of this record. The lag in seconds gets the latest possible time.
		// The stall gets the earliest, so that the group's last progress alone says whether it is stuck.
		progress.Head = max(logBegins, p.Created)
		progress.StalledSince = p.Created
		progress.Ready = true
		return p, start, progress, nil
	}

	header, _, err := log.Find(p.ID, progress.Next)
	progress.Head = header.TS
	progress.StalledSince = header.TS
	progress.Ready = header.TS != 0
	return p, start, progress, err
}
