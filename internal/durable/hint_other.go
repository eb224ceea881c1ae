//go:build !linux

package durable

import "github.com/cockroachdb/pebble/v2/vfs"

// TryBeginWriting does nothing, except on Linux.
func TryBeginWriting(vfs.File, int64, int64) {}
