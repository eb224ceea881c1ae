// Package statetest opens a broker's state for tests that have no raft log.
package statetest

import (
	"errors"

	"queen/broker/state"
)

// Open loads a state and recovers it. A real broker checks its raft log between the two steps.
func Open(opts state.Options) (*state.State, error) {
	s, err := state.Load(opts)
	if err != nil {
		return nil, err
	}
	if err := s.Recover(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}
