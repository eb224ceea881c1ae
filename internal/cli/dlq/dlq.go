// Package dlq lists, replays and deletes dead letters in bulk, for queen dlq.
//
// The dead letters change while a command runs. Each replay removes one, and a replayed message
// that fails again adds a new one. So a command first takes a Selection, which is a complete list,
// and then works through that list. The command skips no dead letter, never sees those that it has
// caused, and changes only those that the user has confirmed.
package dlq

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	"queen/broker/api"
	"queen/internal/cli/client"
)

// List calls each for the newest limit dead letters that match, newest first. It returns how many
// matched in all when it started.
func List(
	ctx context.Context, broker *client.Client, f client.LetterFilter, limit int, each func(api.DeadLetterInfo),
) (total int64, _ error) {
	for limit > 0 {
		page, err := broker.DeadLetters(ctx, f, limit)
		if err != nil {
			return 0, err
		}
		total = max(total, page.Total) // only the first page counts them all
		for _, letter := range page.Letters {
			each(letter)
		}
		if page.Next == "" {
			break
		}
		f.UpTo = page.Next
		limit -= len(page.Letters)
	}
	return total, nil
}

// letter is what a Selection keeps of a dead letter, in about 200 bytes.
type letter struct {
	id, queue, group       string // within a queue, a newer dead letter has a larger id
	partition, partitionID string
	offset                 int64
	failedAt               string // as record.Micros.ISO
}

// Selection is a fixed set of dead letters.
type Selection struct {
	broker  *client.Client
	filter  *client.LetterFilter // nil if the dead letters were selected by ID
	letters []letter             // by queue, partition and offset
}

// Select returns the dead letters that match a filter now.
func Select(ctx context.Context, broker *client.Client, f client.LetterFilter) (*Selection, error) {
	s := &Selection{broker: broker, filter: &f}
	if _, err := List(ctx, broker, f, math.MaxInt, s.add); err != nil {
		return nil, err
	}
	s.sort()
	return s, nil
}

// SelectIDs returns the dead letters with these IDs. It fails unless all of them exist.
func SelectIDs(ctx context.Context, broker *client.Client, ids []string) (*Selection, error) {
	s := &Selection{broker: broker}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		info, err := broker.DeadLetter(ctx, id)
		if err != nil {
			return nil, err
		}
		s.add(info)
	}
	s.sort()
	return s, nil
}

func (s *Selection) add(info api.DeadLetterInfo) {
	s.letters = append(s.letters, letter{
		id:          info.ID,
		queue:       string(info.Queue),
		group:       string(info.ConsumerGroup),
		partition:   string(info.Partition),
		partitionID: info.PartitionID,
		offset:      info.Offset,
		failedAt:    info.FailedAt,
	})
}

// sort orders each partition by offset. The order of the failures may differ: one group can give up
// on offset 5 before a slower group gives up on offset 3.
func (s *Selection) sort() {
	slices.SortFunc(s.letters, func(a, b letter) int {
		return cmp.Or(cmp.Compare(a.queue, b.queue), cmp.Compare(a.partitionID, b.partitionID),
			cmp.Compare(a.offset, b.offset), cmp.Compare(a.id, b.id))
	})
}

// Len returns the number of dead letters.
func (s *Selection) Len() int { return len(s.letters) }

// Copies returns how many dead letters have the same record as another dead letter, not counting
// the first of each record. A record that two groups gave up on counts as 1.
func (s *Selection) Copies() (n int) {
	for i := 1; i < len(s.letters); i++ {
		a, b := s.letters[i-1], s.letters[i]
		if a.partitionID == b.partitionID && a.offset == b.offset {
			n++
		}
	}
	return n
}

// Group counts the selected dead letters of one consumer group in one queue.
type Group struct {
	Queue  string `json:"queue"`
	Name   string `json:"consumerGroup"`
	Count  int    `json:"count"`
	Oldest string `json:"oldest"` // time of the failure
	Newest string `json:"newest"`
}

// Groups returns the counts, sorted by queue and group.
func (s *Selection) Groups() []Group {
	groups := map[[2]string]Group{}
	for _, l := range s.letters {
		key := [2]string{l.queue, l.group}
		g := groups[key]
		groups[key] = Group{
			Queue:  l.queue,
			Name:   l.group,
			Count:  g.Count + 1,
			Oldest: min(cmp.Or(g.Oldest, l.failedAt), l.failedAt),
			Newest: max(g.Newest, l.failedAt),
		}
	}
	return slices.SortedFunc(maps.Values(groups), func(a, b Group) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Name, b.Name))
	})
}

// Delete deletes the dead letters, and returns how many the broker has confirmed. After an error,
// more may have been deleted.
func (s *Selection) Delete(ctx context.Context) (deleted int, _ error) {
	for _, f := range s.deleteFilters() {
		n, err := s.broker.DeleteDeadLetters(ctx, f)
		if err != nil {
			return deleted, fmt.Errorf("delete dead letters of queue %q: %w", f.Queue, err)
		}
		deleted += n
	}
	return deleted, nil
}

// deleteFilters returns filters that together match the selected dead letters, and no newer ones.
func (s *Selection) deleteFilters() (filters []client.LetterFilter) {
	for i, l := range s.letters {
		if s.filter == nil {
			filters = append(filters, client.LetterFilter{Queue: l.queue, ID: l.id})
			continue
		}
		if i == 0 || l.queue != s.letters[i-1].queue {
			filters = append(filters, *s.filter)
		}
		f := &filters[len(filters)-1]
		f.Queue = l.queue
		f.UpTo = max(f.UpTo, l.id)
	}
	return filters
}
