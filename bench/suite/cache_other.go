//go:build !linux

package main

import (
	"errors"
	"os"
)

func evictFromPageCache(*os.File) error { return errors.ErrUnsupported }
