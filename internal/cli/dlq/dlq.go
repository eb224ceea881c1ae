// Package dlq lists, replays and deletes dead letters in bulk, for queen dlq.
//
// The dead letters change while a command runs. Each replay removes a dead letter, and a replayed
// message that fails again adds a new dead letter. So a command first lists all matching dead
// letters in a selection, and then works through that fixed list. This way the command skips no
// dead letter, ignores the new dead letters that it causes, and changes only what the user has
// confirmed.
//
// Tests: go test ./internal/cli/root
package dlq

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	"queen/broker/protocol"
	"queen/internal/adminclient"
)

// listLetters passes the dead letters that match f to the function each, newest first, and stops
// after limit of them. total is the number of dead letters that matched at the start, whatever the
// limit.
func listLetters(
	ctx context.Context, broker *adminclient.Client, f adminclient.LetterFilter, limit int,
	each func(protocol.DeadLetterInfo),
) (total int64, _ error) {
	for limit > 0 {
		page, err := broker.DeadLetters(ctx, f, limit)
		if err != nil {
			return 0, err
		}

		// Only the total of the first page counts all matches.
		total = max(total, page.Total)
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

// letter is what a selection keeps of a dead letter, in about 200 bytes.
type letter struct {
	id, queue, group       string // within a queue, a newer dead letter has a larger id
	partition, partitionID string
	offset                 int64
	failedAt               string // in the format of record.Micros.ISO
}

// selection is a fixed set of dead letters.
type selection struct {
	broker  *adminclient.Client
	filter  *adminclient.LetterFilter // nil if the dead letters were selected by ID
	letters []letter                  // sorted by queue, partition and offset
}

// selectLetters returns the dead letters that match a filter now.
func selectLetters(ctx context.Context, broker *adminclient.Client, f adminclient.LetterFilter) (*selection, error) {
	s := &selection{broker: broker, filter: &f}
	if _, err := listLetters(ctx, broker, f, math.MaxInt, s.add); err != nil {
		return nil, err
	}
	s.sort()
	return s, nil
}

// selectIDs returns the dead letters with these IDs. It fails unless all of them exist.
func selectIDs(ctx context.Context, broker *adminclient.Client, ids []string) (*selection, error) {
	s := &selection{broker: broker}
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

func (s *selection) add(info protocol.DeadLetterInfo) {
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

// sort orders the dead letters of each partition by offset. They may have failed in another order:
// one group can give up on offset 5 before a slower group gives up on offset 3.
func (s *selection) sort() {
	slices.SortFunc(s.letters, func(a, b letter) int {
		return cmp.Or(cmp.Compare(a.queue, b.queue), cmp.Compare(a.partitionID, b.partitionID),
			cmp.Compare(a.offset, b.offset), cmp.Compare(a.id, b.id))
	})
}

// Len returns the number of dead letters.
func (s *selection) Len() int { return len(s.letters) }

// Copies returns how many duplicates a replay to all groups would push. A record has several dead
// letters if several groups gave up on it, and a replay pushes each of them. A record with two dead
// letters counts as 1.
func (s *selection) Copies() (n int) {
	for i := 1; i < len(s.letters); i++ {
		a, b := s.letters[i-1], s.letters[i]
		if a.partitionID == b.partitionID && a.offset == b.offset {
			n++
		}
	}
	return n
}

// letterGroup counts the selected dead letters of one consumer group in one queue.
type letterGroup struct {
	Queue string `json:"queue"`
	Name  string `json:"consumerGroup"`
	Count int    `json:"count"`
	// Oldest and Newest are the times of the first and the last failure.
	Oldest string `json:"oldest"`
	Newest string `json:"newest"`
}

// Groups returns the counts, sorted by queue and group.
func (s *selection) Groups() []letterGroup {
	groups := map[[2]string]letterGroup{}
	for _, l := range s.letters {
		key := [2]string{l.queue, l.group}
		g := groups[key]
		groups[key] = letterGroup{
			Queue:  l.queue,
			Name:   l.group,
			Count:  g.Count + 1,
			Oldest: min(cmp.Or(g.Oldest, l.failedAt), l.failedAt),
			Newest: max(g.Newest, l.failedAt),
		}
	}

	return slices.SortedFunc(maps.Values(groups), func(a, b letterGroup) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Name, b.Name))
	})
}

// Delete deletes the dead letters, and returns the number of deletions that the broker has
// confirmed. After an error, more may have been deleted.
func (s *selection) Delete(ctx context.Context) (deleted int, _ error) {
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
func (s *selection) deleteFilters() (filters []adminclient.LetterFilter) {
	for i, l := range s.letters {
		if s.filter == nil {
			filters = append(filters, adminclient.LetterFilter{Queue: l.queue, ID: l.id})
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
