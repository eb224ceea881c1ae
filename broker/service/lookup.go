package service

import "queen/broker/state"

const (
	// freeLookups is how many lookups a request may make without waiting for a turn. Long reads run
	// in pages, and each page waits for its tenant's turn (state.State.InTurn). Ordinary fetches
	// and acks must not queue behind these pages.
	freeLookups = 16
	// LookupsPerTurn is the number of lookups in a page. A lookup in a sealed segment file takes
	// about 10 µs.
	LookupsPerTurn = 64
)

// InPages calls lookUp for 0 to n-1, and stops at the first error. If n exceeds 16, the calls run
// in pages, and each page waits for the turn of the caller's tenant. lookUp must not write to the
// client or reserve memory.
func (c *Call) InPages(n int, lookUp func(i int) error) error {
	for from := 0; from < n; from += LookupsPerTurn {
		err := c.InTurnIf(n > freeLookups, func() error {
			for i := from; i < min(from+LookupsPerTurn, n); i++ {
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

// InTurnIf runs one page of a read. If long is set, it first waits for the turn of the caller's
// tenant.
func (c *Call) InTurnIf(long bool, page func() error) error {
	if long {
		return c.service.opts.Broker.State().InTurn(c.ctx, c.tenantID, page)
	}
	return page()
}

// LookUp calls lookUp for 0 to n-1, each time with a new view of the state. Many lookups take turns
// with those of other tenants. The function lookUp must keep to the caller's tenant.
func (c *Call) LookUp(n int, lookUp func(rd *state.Reader, i int) error) error {
	return c.InPages(n, func(i int) error {
		return c.service.opts.Broker.State().Read(func(rd *state.Reader) error { return lookUp(rd, i) })
	})
}
