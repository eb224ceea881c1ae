package raftlog

import (
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft-wal/types"
)

// A truncation deletes only whole files, and raft-wal begins a new file only after 64 MiB. So the
// entries of a quiet cluster would stay on disk for months. raft-wal has no call that begins a new
// file, but it asks after each append whether the file is sealed, and rotatingWriter answers that.

// rotator is a Store that can begin a new file before the current file is full.
type rotator interface{ Rotate() }

// Rotate makes the next append the last one of the current file. A truncation beyond that append then
// deletes the file. The new file takes 64 MiB at once, and a disk that lacks them stops the node.
func (l *Log) Rotate() {
	if r, ok := l.store.(rotator); ok {
		r.Rotate()
	}
}

// Rotate implements rotator.
func (s *walStore) Rotate() { s.rotationDue.Store(true) }

// rotatingFiler wraps each writer of raft-wal in a rotatingWriter.
type rotatingFiler struct {
	types.SegmentFiler
	due *atomic.Bool
}

// Create creates a file.
func (f rotatingFiler) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := f.SegmentFiler.Create(info)
	return rotatingWriter{SegmentWriter: w, due: f.due}, err
}

// RecoverTail opens the latest file.
func (f rotatingFiler) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := f.SegmentFiler.RecoverTail(info)
	return rotatingWriter{SegmentWriter: w, due: f.due}, err
}

type rotatingWriter struct {
	types.SegmentWriter
	due *atomic.Bool
}

// Sealed seals the file if a rotation is due, and reports whether the file is sealed.
func (w rotatingWriter) Sealed() (sealed bool, indexStart uint64, _ error) {
	if w.due.Swap(false) {
		if _, err := w.ForceSeal(); err != nil {
			//nolint:errorlint // hides ENOSPC: the entries were written, so the caller must not retry
			return false, 0, fmt.Errorf("seal the log file: %v", err)
		}
	}
	return w.SegmentWriter.Sealed()
}
