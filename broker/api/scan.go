package api

import (
	"context"
	"net/http"

	"queen/broker/state"
)

const (
	// freeLookups is how many lookups a request may make without waiting for a turn. Long reads run
	// in pages, and each page waits for its tenant's turn (state.State.InTurn). Ordinary fetches
	// and acks must not queue behind these pages.
	freeLookups = 16
	// lookupsPerTurn is the number of lookups in a page. A lookup in a sealed segment file takes
	// about 10 µs.
	lookupsPerTurn = 64
)

// lookUpAll calls lookUp for 0 to n-1. If n exceeds freeLookups, the calls run in pages, and each
// page waits for the caller's turn. lookUp must not write to the client or reserve memory.
func (s *server) lookUpAll(ctx context.Context, n int, lookUp func(i int) error) error {
	for from := 0; from < n; from += lookupsPerTurn {
		err := s.inTurnIf(ctx, n > freeLookups, func() error {
			for i := from; i < min(from+lookupsPerTurn, n); i++ {
				if err := lookUp(i); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// inTurn waits for the turn of the caller's tenant, and then runs one page of a long read.
func (s *server) inTurn(ctx context.Context, page func() error) error {
	return s.opts.Broker.State().InTurn(ctx, callerOf(ctx).tenantID, page)
}

// inTurnIf is like inTurn if long is set, and otherwise runs page at once.
func (s *server) inTurnIf(ctx context.Context, long bool, page func() error) error {
	if long {
		return s.inTurn(ctx, page)
	}
	return page()
}

// scanCurrent is like readCurrent, but waits for the caller's turn. It is for a read that visits
// all queues of the caller.
func (s *server) scanCurrent(r *http.Request, fn func(*state.Reader) error) error {
	s.tryCatchUp(r.Context())
	return s.opts.Broker.State().ReadInTurn(r.Context(), callerOf(r.Context()).tenantID, fn)
}

// queueCount returns the number of the caller's queues, or 0 if the state has failed.
func (s *server) queueCount(ctx context.Context) (n int) {
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		n = rd.QueueCount(callerOf(ctx).tenantID)
		return nil
	})
	return n
}
