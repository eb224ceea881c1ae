package state

import (
	"bytes"
	"errors"

	"queen/broker/segment"
	"queen/broker/state/timer"
)

// checkTimerOwners sets out.Rollback if an operation with OwnOnly would replace the timer of
// another producer. A timer without a producer belongs to nobody, so such an operation cannot
// replace it either.
func (t *transactionEffect) checkTimerOwners(tx *transaction, out *TransactionResult) error {
	for i, op := range t.Timers {
		if !op.OwnOnly {
			continue
		}
		q := tx.s.findQueue(t.Tenant, op.Queue)
		if q == nil {
			continue
		}

		old, err := timer.Find(tx.documents(), q.config.ID, op.Key)
		if err != nil {
			return err
		}
		if old == nil {
			continue
		}

		stored, _, storedErr := segment.NextMessage(old.Block)
		next, _, nextErr := segment.NextMessage(t.timers[i].Block)
		if len(stored.Producer) == 0 || !bytes.Equal(stored.Producer, next.Producer) {
			out.Rollback = RollbackTimerOwner
		}
		if err := errors.Join(storedErr, nextErr); err != nil || out.Rollback != 0 {
			return err
		}
	}
	return nil
}
