package kafkastore

import (
	"context"
	"strconv"
	"strings"

	"queen/broker/consume"
	"queen/broker/kv"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/stages/record"
)

// pageSize is how many offsets or subscriptions are read in one turn.
const pageSize = 64

// Reader reads many offsets of one tenant from a node's applied state. It works in pages, and each
// page waits for a turn (state.State.InTurn).
type Reader struct {
	State  *state.State
	Tenant [16]byte
	// Turns is the tenant whose turns are used. That is usually Tenant.
	Turns [16]byte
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
func (r Reader) scanSubscriptions(ctx context.Context, prefix string, visit func(Subscription) error) (err error) {
	from := prefix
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
					from = p.Prefix() + ":" // sorts after every digit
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

// ScanProgress is like state.State.ScanProgress, for a Kafka group. It sets only Next and Head of
// each Progress. As in Kafka's tools, a partition without a committed offset is left out, because
// the group may not want to read that partition.
func (r Reader) ScanProgress(
	ctx context.Context, queue record.QueueID, group string, visit func(state.Partition, consume.Progress) error,
) error {
	return r.Scan(ctx, Subscription{Queue: queue, Group: group}.Prefix(), func(page []Offset) error {
		for i := range page {
			page[i].Metadata = "" // may be large, and no budget covers the wait for a turn
		}
		partitions := make([]state.Partition, len(page))
		progress := make([]consume.Progress, len(page))
		err := r.State.InTurn(ctx, r.Turns, func() (err error) {
			for i := 0; i < len(page) && err == nil; i++ {
				partitions[i], progress[i], err = r.measure(page[i])
			}
			return err
		})
		for i := 0; i < len(page) && err == nil; i++ {
			err = visit(partitions[i], progress[i])
		}
		return err
	})
}

// measure compares an offset with its partition, which may never have been written.
func (r Reader) measure(o Offset) (p state.Partition, progress consume.Progress, err error) {
	name := strconv.Itoa(int(o.Partition))
	var log segment.View
	err = r.State.Read(func(rd *state.Reader) error {
		p, _ = rd.Partition(o.Queue, name)
		log = rd.Segments(o.Queue)
		return nil
	})
	p.Name = name
	progress.Next = min(max(o.Offset, p.Start), p.Next) // a client may commit any number
	if err != nil || progress.Next == p.Next {
		return p, progress, err
	}
	header, _, err := log.Find(p.ID, progress.Next)
	progress.Head = header.TS
	return p, progress, err
}
