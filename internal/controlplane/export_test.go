package controlplane

import (
	"time"

	"queen/broker"
)

// Broker returns the broker that has the entries of s.
func (s *Store) Broker() *broker.Broker { return s.opts.Broker }

// Sibling returns a new store on the same broker.
func (s *Store) Sibling() *Store { return NewStore(s.opts) }

// SetFlushWait changes how long requests wait for a sink. No request may be in progress.
func (s *Store) SetFlushWait(wait time.Duration) { s.flushWait = wait }
