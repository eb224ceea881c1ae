package state

import (
	"cmp"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/broker/state/dedup"
	"queen/stages/record"
)

// This file removes idle groups (groupIdleSeconds) and old dead letters
// (deadLetterRetentionSeconds).
//
// Apply cannot search for the oldest dead letters, because the search may step over a million dead
// letters that were replayed or deleted (limitedReader). So the leader searches without the lock,
// and names what it has found in an expire command. Apply checks each group and dead letter again.

// Limits of one call of PrepareCleanup.
const (
	maxCleanupVisits = 16 << 10 // queues and groups that are looked at under the lock
	maxLetterQueues  = 64       // queues whose dead letters are searched
)

// CleanupCursor is how far this node has searched for idle groups and old dead letters. The search
// goes through all queues in rounds. The zero value is the beginning of a round.
type CleanupCursor struct {
	next       record.QueueID
	unfinished bool // a queue had more to remove than fitted into its command
}

// letterBound is a lower bound for the dead letters of a queue. Sequence numbers and times rise
// together. So the queue needs no search until failedAt is old enough, and a search skips the
// deleted keys below sequence.
type letterBound struct {
	sequence uint64
	failedAt record.Micros
}

// letterSearch is a queue that may have dead letters from before the cutoff.
type letterSearch struct {
	id     record.QueueID
	bound  *letterBound
	cutoff record.Micros
}

// letterCutoff returns the time below which the dead letters of a queue are removed.
func (q *queue) letterCutoff(now record.Micros) record.Micros {
	seconds := q.config.Int(command.OptDeadLetterRetentionSeconds)
	if seconds <= 0 {
		return 0
	}
	return max(now-dedup.Seconds(seconds), 0)
}

// PrepareCleanup searches some queues for idle groups and old dead letters. If more is set, the
// caller should call PrepareCleanup again as soon as the command is applied, or at once if the
// command is empty. Only one goroutine may call PrepareCleanup.
func (s *State) PrepareCleanup(cursor *CleanupCursor) (expire command.Expire, more bool, err error) {
	if cursor.next == 0 {
		cursor.unfinished = false
	}

	var searches []letterSearch
	err = s.Read(func(r *Reader) error {
		if !s.retentionRests() {
			expire.Groups, searches = cursor.visitQueues(r)
		}
		s.entryReads.Add(1)
		return nil
	})
	if err != nil {
		return expire, false, err
	}

	for i := 0; i < len(searches) && err == nil; i++ {
		share := command.MaxExpiredLetters / len(searches)
		var found []consume.LetterID
		found, err = s.findOldLetters(searches[i], share)
		expire.DeadLetters = append(expire.DeadLetters, found...)
		cursor.unfinished = cursor.unfinished || len(found) == share
	}
	s.entryReads.Done()
	if err != nil {
		return command.Expire{}, false, s.abortUnlessFailed(err)
	}
	return expire, cursor.next != 0 || cursor.unfinished, nil
}

// visitQueues looks at the next queues of the round. It reads only memory.
func (c *CleanupCursor) visitQueues(r *Reader) (idle []command.QueueGroup, searches []letterSearch) {
	ids := r.QueueIDs()
	first, _ := slices.BinarySearch(ids, c.next)
	visits := 0
	for _, id := range ids[first:] {
		if visits >= maxCleanupVisits || len(searches) == maxLetterQueues || len(idle) == command.MaxExpiredGroups {
			c.next = id
			return idle, searches
		}

		visits++
		q := r.s.queues[id]
		cutoff := q.letterCutoff(r.SafeTime())
		if q.consumers.NumDeadLetters() > 0 && q.oldestLetter.failedAt < cutoff {
			searches = append(searches, letterSearch{id: id, bound: &q.oldestLetter, cutoff: cutoff})
		}

		if q.config.Int(command.OptGroupIdleSeconds) <= 0 {
			continue
		}
		visits += len(q.consumers.Groups())
		for _, g := range q.consumers.Groups() {
			if !g.IsIdle(r.TTLClock()) {
				continue
			}
			if len(idle) == command.MaxExpiredGroups {
				c.unfinished = true
				break
			}
			idle = append(idle, command.QueueGroup{Queue: id, Group: g.Name})
		}
	}

	c.next = 0
	return idle, searches
}

// findOldLetters returns up to limit dead letters from before the cutoff, oldest first. It raises
// the bound only to the oldest dead letter that exists, because the command may fail.
func (s *State) findOldLetters(search letterSearch, limit int) (found []consume.LetterID, err error) {
	from := consume.LetterID{Queue: search.id, Sequence: search.bound.sequence}
	err = consume.ScanOldestLetters(s.scanBackward, from, func(l consume.Letter) bool {
		if len(found) == 0 {
			*search.bound = letterBound{sequence: l.ID.Sequence, failedAt: l.FailedAt}
		}
		if l.FailedAt >= search.cutoff {
			return false
		}
		found = append(found, l.ID)
		return len(found) < limit
	})
	return found, err
}

// scanBackward implements consume.BackwardScan, for the committed entries.
func (s *State) scanBackward(lower, upper []byte, fn func(key, value []byte) bool) error {
	it, err := dbOf(s).NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return wrapCorruption(err)
	}
	for ok := it.Last(); ok && fn(it.Key(), it.Value()); ok = it.Prev() {
	}
	err = it.Error()
	return wrapCorruption(cmp.Or(err, it.Close()))
}

// ExpireResult lists the groups and dead letters that an expire command has removed.
type ExpireResult struct {
	Groups      []GroupReport
	DeadLetters []*QueueConfig // the queue of each dead letter
}

// cleanUp removes the dead letters and groups that a command names. Since the leader's search, a
// group may have been used, and an option may have changed.
func (tx *transaction) cleanUp(e command.Expire) (out ExpireResult, err error) {
	if tx.s.retentionRests() {
		return out, nil
	}

	ctx := tx.consumers()
	for _, id := range e.DeadLetters {
		letter, ok, err := consume.FindLetter(ctx, id)
		if err != nil {
			return out, err
		}
		q := tx.s.queues[id.Queue]
		if !ok || letter.FailedAt >= q.letterCutoff(ctx.Now()) {
			continue
		}

		if _, err := q.consumers.DeleteLetter(ctx, id); err != nil {
			return out, err
		}
		out.DeadLetters = append(out.DeadLetters, q.config)
	}

	for _, named := range e.Groups {
		q, g := tx.s.findGroup(named.Queue, named.Group)
		if g == nil || !g.IsIdle(ctx.TTLNow()) {
			continue
		}
		if err := tx.deleteGroup(q, g); err != nil {
			return out, err
		}
		out.Groups = append(out.Groups, reportGroup(q, g))
	}
	return out, nil
}

// findGroup returns a group and its queue. The group is nil if either does not exist.
func (s *State) findGroup(id record.QueueID, name string) (*queue, *consume.Group) {
	q := s.queues[id]
	if q == nil {
		return nil, nil
	}
	return q, q.consumers.Group(name)
}

// keepAliveEffect notes that a consumer polls a group. It creates neither a queue nor a group.
type keepAliveEffect struct{ command.KeepAlive }

func (k keepAliveEffect) apply(tx *transaction) (any, error) {
	ctx := tx.consumers()
	for _, id := range k.Queues {
		q, g := tx.s.findGroup(id, k.Group)
		if g == nil || q.config.Tenant != k.Tenant {
			continue
		}
		if err := g.KeepAlive(ctx, k.Wait); err != nil {
			return nil, err
		}
	}
	return nil, nil
}
