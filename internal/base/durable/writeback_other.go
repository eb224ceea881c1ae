//go:build !linux

package durable

import "github.com/cockroachdb/pebble/v2/vfs"

// StartWriteback does nothing, except on Linux.
func StartWriteback(vfs.File, int64, int64) {}
