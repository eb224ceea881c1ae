package api

import (
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/timer"
)

// maxReplacedTimerBytes limits the total size of the timers that one call replaces or cancels. The
// state machine has to read these timers, and 1,024 timers of the largest size would be a gigabyte.
const maxReplacedTimerBytes = 32 * maxTimerPayload

// checkReplacedTimers rejects a transaction that exceeds maxReplacedTimerBytes. The state's lock is
// released between lookups, so that commands can be applied.
func (s *server) checkReplacedTimers(r *Request, t *transaction) error {
	if len(t.timers) <= maxReplacedTimerBytes/maxTimerPayload {
		return nil
	}

	size := 0
	for _, op := range t.timers {
		var old *timer.Timer
		err := s.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
			queue, ok := rd.Queue(r.Call.Tenant(), op.Queue)
			if ok {
				old, err = timer.Find(rd.Entries(), queue.ID, op.Key)
			}
			return err
		})
		if err != nil {
			return err
		}

		if old != nil {
			size += len(old.Block)
		}
		if size > maxReplacedTimerBytes {
			return service.Errorf(protocol.CodeTooLarge,
				"the timers that this call replaces or cancels have more than %d bytes: split it into calls of %d",
				maxReplacedTimerBytes, maxReplacedTimerBytes/maxTimerPayload)
		}
	}
	return nil
}
