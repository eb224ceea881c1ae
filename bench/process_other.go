//go:build !linux

package bench

import "syscall"

// dieWithParent does nothing, because macOS cannot tie a child's life to its parent's.
func dieWithParent(*syscall.SysProcAttr) {}
