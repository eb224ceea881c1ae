package api

import "queen/broker/state"

// scanCurrent is like readCurrent, but waits for the caller's turn. It is for a read that visits
// all queues of the caller.
func (s *server) scanCurrent(r *request, fn func(*state.Reader) error) error {
	_ = r.call.CatchUp()
	return s.opts.Broker.State().ReadInTurn(r.Context(), r.call.Tenant(), fn)
}

// queueCount returns the number of the caller's queues, or 0 if the state has failed.
func (s *server) queueCount(r *request) (n int) {
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		n = rd.QueueCount(r.call.Tenant())
		return nil
	})
	return n
}
