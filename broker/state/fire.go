package state

import (
	"cmp"
	"fmt"
	"slices"

	"queen/broker/command"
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
// false there is nothing to propose, and NextTimer says when to call PrepareFire again.
//
// Queues take turns. The 64 queues that have waited longest get equal shares of the command. The
// command lists the first timer of every queue, then the second, and so on. So a backlog of a
// million timers delays the timer of another queue by only one command.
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
	queues := s.nextTimerQueues(now)
	shares := make([][]timer.Position, len(queues))
	rounds := 0
	for i, q := range queues {
		store := &limitedReader{from: s.db, steps: maxDueSteps / len(queues)}
		due, first, err := timer.FindDue(store, q.config.ID, q.firstTimer, now, command.MaxFiredTimers/len(queues))
		if err != nil {
			return nil, fmt.Errorf("timers of queue %d: %w", q.config.ID, err)
		}
		s.setFirstTimer(q, first)
		// The search found no due timer, for example only cancelled timers. That counts as a turn
		// too.
		if len(due) == 0 {
			s.endTimerTurn(q)
		}
		shares[i] = due
		rounds = max(rounds, len(due))
	}
	s.updateNextTimer()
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

// nextTimerQueues returns up to maxFiredQueues queues that may have a due timer. The queue that has
// waited longest for its turn comes first.
func (s *State) nextTimerQueues(now record.Micros) (queues []*queue) {
	for q := range s.timerQueues {
		if q.firstTimer.Due <= now {
			queues = append(queues, q)
		}
	}
	slices.SortFunc(queues, func(a, b *queue) int {
		return cmp.Or(cmp.Compare(a.timerTurn, b.timerTurn), cmp.Compare(a.config.ID, b.config.ID))
	})
	return queues[:min(len(queues), maxFiredQueues)]
}

func (s *State) endTimerTurn(q *queue) {
	s.timerTurns++
	q.timerTurn = s.timerTurns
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
		tx.s.endTimerTurn(q)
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
