// Package statetest opens a broker's state for tests that have no raft log.
package statetest

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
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

// New creates an empty state and its segments in fs, and closes them at the end of the test.
func New(t testing.TB, fs vfs.FS) (*state.State, *segment.Store) {
	t.Helper()
	segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := Open(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := errors.Join(s.Close(), segments.Close()); err != nil {
			t.Error(err)
		}
	})
	return s, segments
}
