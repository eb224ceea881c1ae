//go:build !linux

package segment

import (
	"errors"
)

// On systems other than Linux, segments are read, not mapped.

func mapFile(uintptr, int64) ([]byte, error) { return nil, errors.ErrUnsupported }
func tryPopulate([]byte)                     {}
func unmapFile([]byte) error                 { return nil }
