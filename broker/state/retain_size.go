package state

import (
	"encoding/binary"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/retention"
	"queen/stages/record"
)

// Under retentionBytes, a record expires with the push that leaves no room for the record. As with
// an age, retention then waits for a sink, until the sink's Wait has passed since that push. To
// find the records whose wait is over, measureExcess applies the limit to the queue as it was one
// Wait ago. That needs no stored state, and the wait also ends if no more pushes arrive.
//
// A sink cannot work while the cluster is down, and a size is no age. So every wait starts again
// when the log clock jumps. Otherwise, a restart after an hour would end all waits at once.

// minClockJump is the smallest step of the log clock that counts as a jump. A running cluster moves
// the clock twice a second, and an election takes a few seconds.
const minClockJump = 10 * time.Second

// measureExcess sets the fields of rules and sinks that depend on the size of a queue.
func (s *State) measureExcess(q *queue, rules *retention.Rules, sinks []retention.Sink) (err error) {
	if rules.Bytes <= 0 {
		return nil
	}
	view := s.segments.View(q.config.ID)
	rules.ExcessBelow, err = view.ExcessBelow(rules.Bytes, q.removed.Below, s.meta.now)
	for i := 0; i < len(sinks) && err == nil; i++ {
		waitBegan := s.meta.now - sinks[i].Wait
		if sinks[i].Position < rules.ExcessBelow && waitBegan >= s.lastClockJump {
			sinks[i].OverdueBelow, err = view.ExcessBelow(rules.Bytes, q.removed.Below, waitBegan)
		}
	}
	return err
}

// noteClockJump stores the time of the current command if the log clock has jumped there. previous
// is the time of the previous command.
func (tx *transaction) noteClockJump(previous record.Micros) error {
	if tx.now().Sub(previous) < minClockJump || tx.s.meta.clusterVersion < command.LifecycleVersion {
		return nil
	}
	tx.s.lastClockJump = tx.now()
	return tx.set([]byte{tableClockJump}, binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(tx.now())))
}

func (s *State) loadClockJump() error {
	value, err := get(s.db, []byte{tableClockJump})
	if value == nil || err != nil {
		return err
	}
	r, err := newValueReader(value)
	if err == nil {
		s.lastClockJump = record.Micros(r.I64())
		err = r.End()
	}
	if err != nil {
		return fmt.Errorf("entry of the last clock jump: %w", err)
	}
	return nil
}
