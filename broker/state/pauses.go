package state

import (
	"encoding/binary"
	"errors"
	"fmt"

	"queen/broker/state/retention"
	"queen/stages/record"
)

// retentionClock returns the clock by which retention waits for sinks.
func (s *State) retentionClock() retention.Clock {
	return retention.Clock{Now: s.meta.now, Pauses: s.pauses}
}

// notePause stores the part of the log clock's last step that the TTL clock has left out. previous
// is the time of the previous command, or 0. A running cluster moves the log clock twice a second,
// so pauses are rare.
func (tx *transaction) notePause(previous record.Micros) error {
	if previous == 0 || tx.now()-previous <= maxTTLStep {
		return nil
	}
	pauses := retention.AddPause(tx.s.pauses, retention.Span{From: previous + maxTTLStep, To: tx.now()})
	return errors.Join(tx.setPauses(pauses), tx.extendRecoveryGap(previous))
}

func (tx *transaction) setPauses(pauses []retention.Span) error {
	tx.s.pauses = pauses
	value := binary.AppendUvarint([]byte{formatVersion}, uint64(len(tx.s.pauses)))
	for _, pause := range tx.s.pauses {
		value = binary.BigEndian.AppendUint64(value, uint64(pause.From))
		value = binary.BigEndian.AppendUint64(value, uint64(pause.To))
	}
	return tx.set([]byte{tablePauses}, value)
}

func (s *State) loadPauses() error {
	value, err := get(dbOf(s), []byte{tablePauses})
	if value == nil || err != nil {
		return err
	}
	r := newValueReader(value)
	for range r.Count(16) {
		s.pauses = append(s.pauses, retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())})
	}
	if err := r.End(); err != nil {
		return fmt.Errorf("entry of the pauses of the log clock: %w", err)
	}
	return nil
}
