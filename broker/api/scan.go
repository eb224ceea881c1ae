package api

import "queen/broker/state"

// ScanCurrent is like readCurrent, but waits for the caller's turn. It is for a read that visits
// all queues of the caller.
func (r *Request) ScanCurrent(fn func(*state.Reader) error) error {
	_ = r.Call.CatchUp()
	return r.server.opts.Broker.State().ReadInTurn(r.Context(), r.Call.Tenant(), fn)
}

// QueueCount returns the number of the caller's queues, or 0 if the state has failed.
func (r *Request) QueueCount() (n int) {
	_ = r.server.opts.Broker.State().Read(func(rd *state.Reader) error {
		n = rd.QueueCount(r.Call.Tenant())
		return nil
	})
	return n
}
