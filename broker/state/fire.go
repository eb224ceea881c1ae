package state

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/broker/state/timer"
	"queen/stages/record"
)

// Limits of one fire command, besides command.MaxFiredTimers. The command always fires at least one
// due timer.
const (
	maxFiredBytes   = 8 << 20
	maxFiredCursors = 8 << 10 // each fired timer counts once per consumer group of its queue
	maxFiredQueues  = 64      // each queue costs a write to its segment, and perhaps a new file
)

// PrepareFire searches for timers that are due at now, with limited work (limitedReader). If due is
// false there is nothing to propose, and TimerSchedule.Next says when to call PrepareFire again.
func (s *State) PrepareFire(now record.Micros) (fire command.Fire, due bool, err error) {
	fire.Timers, err = s.findDueTimers(now)
	if err != nil {
		return fire, false, s.abortUnlessFailed(err)
	}
	return fire, len(fire.Timers) > 0, nil
}

func (s *State) findDueTimers(now record.Micros) ([]command.DueTimer, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil {
		return nil, s.failed
	}
	return findDue(&s.timers, dbOf(s), now)
}

// Timers returns the schedule that says when to call PrepareFire.
func (s *State) Timers() *TimerSchedule { return &s.timers }

// TimerSchedule knows when timers may be due, and which queues fire next. Invariants:
//   - No timer of a queue is before queue.firstTimer, and no firstTimer is before Next.
//   - The schedule differs between nodes, so it only decides what the leader proposes.
//
// Next and Scheduled need no lock. The other methods need the State's write lock, and only they
// change queue.firstTimer and queue.timerTurn.
type TimerSchedule struct {
	queues    map[*queue]struct{} // queues that may have timers
	turns     uint64              // the highest queue.timerTurn
	next      atomic.Int64
	scheduled chan struct{}
}

// load finds the earliest timer of a queue at startup.
func (s *TimerSchedule) load(store kv.Reader, q *queue) error {
	first, err := timer.First(store, q.config.ID)
	s.setFirst(q, first)
	return err
}

func (s *TimerSchedule) setFirst(q *queue, first timer.Position) {
	q.firstTimer = first
	if first.Due == 0 {
		delete(s.queues, q)
		return
	}
	s.queues[q] = struct{}{}
	if first.Due < s.Next() {
		s.next.Store(int64(first.Due))
		signal(s.scheduled)
	}
}

// updateNext sets Next to the earliest firstTimer of all queues.
func (s *TimerSchedule) updateNext() {
	next := record.Micros(math.MaxInt64)
	for q := range s.queues {
		next = min(next, q.firstTimer.Due)
	}
	s.next.Store(int64(next))
}

// Next returns a time on the log clock before which no timer is due. Once that time has
// passed, the leader should call PrepareFire.
func (s *TimerSchedule) Next() record.Micros { return record.Micros(s.next.Load()) }

// Scheduled returns a channel that gets a value when Next has moved to an earlier time.
// Only one goroutine may receive from the channel.
func (s *TimerSchedule) Scheduled() <-chan struct{} { return s.scheduled }

// findDue returns the timers for one fire command.
//
// Queues take turns. The 64 queues that have waited longest get equal shares of the command. The
// command lists the first timer of every queue, then the second, and so on. So a backlog of a
// million timers delays the timer of another queue by only one command.
func findDue(schedule *TimerSchedule, db pebble.Reader, now record.Micros) ([]command.DueTimer, error) {
	queues := schedule.nextQueues(now)
	shares := make([][]timer.Position, len(queues))
	rounds := 0
	for i, q := range queues {
		store := &limitedReader{from: db, steps: maxDueSteps / len(queues)}
		due, first, err := timer.FindDue(store, q.config.ID, q.firstTimer, now, command.MaxFiredTimers/len(queues))
		if err != nil {
			return nil, fmt.Errorf("timers of queue %d: %w", q.config.ID, err)
		}

		schedule.setFirst(q, first)
		// The search found no due timer, for example only cancelled timers. That counts as a turn
		// too.
		if len(due) == 0 {
			schedule.endTurn(q)
		}
		shares[i] = due
		rounds = max(rounds, len(due))
	}
	schedule.updateNext()

	var timers []command.DueTimer
	for round := range rounds {
		for i, share := range shares {
			if round < len(share) {
				timers = append(timers, command.DueTimer{Queue: queues[i].config.ID, Position: share[round]})
			}
		}
	}
	return timers, nil
}

// nextQueues returns up to maxFiredQueues queues that may have a due timer. The queue that has
// waited longest for its turn comes first.
func (s *TimerSchedule) nextQueues(now record.Micros) (queues []*queue) {
	for q := range s.queues {
		if q.firstTimer.Due <= now {
			queues = append(queues, q)
		}
	}
	slices.SortFunc(queues, func(a, b *queue) int {
		return cmp.Or(cmp.Compare(a.timerTurn, b.timerTurn), cmp.Compare(a.config.ID, b.config.ID))
	})
	return queues[:min(len(queues), maxFiredQueues)]
}

func (s *TimerSchedule) endTurn(q *queue) {
	s.turns++
	q.timerTurn = s.turns
}

// fireEffect pushes the records of the timers that the command names, until it reaches a limit.
// Timers that are left over stay due.
type fireEffect struct{ command.Fire }

func (f fireEffect) apply(tx *transaction) (any, error) {
	// Read the clock once. Firing advances the clock, and a timer that becomes due that way could
	// overtake an earlier timer that was skipped.
	now := tx.now()
	bytes, cursors := 0, 0
	for _, t := range f.Timers {
		if bytes >= maxFiredBytes || cursors >= maxFiredCursors {
			break
		}

		q := tx.s.queues[t.Queue]
		if q == nil || t.Due > now {
			continue
		}

		tx.s.timers.endTurn(q)
		exists, err := timer.Exists(tx.documents(), t.Queue, t.Position)
		if exists {
			var size int
			size, err = tx.fireTimer(q, t.Key)
			bytes += size
			cursors += len(q.consumers.Groups())
		}
		if err != nil {
			return nil, fmt.Errorf("timers of queue %d: %w", t.Queue, err)
		}
	}
	return nil, nil
}
