package controlplane

import "queen/broker"

// Broker returns the broker that has the entries of s.
func (s *Store) Broker() *broker.Broker { return s.opts.Broker }

// Sibling returns a new store on the same broker.
func (s *Store) Sibling() *Store { return NewStore(s.opts) }
