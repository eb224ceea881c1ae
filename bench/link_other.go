//go:build !linux

package main

import (
	"errors"
	"net"
)

func listenIn(_, _ string) (net.Listener, error) { return nil, errors.ErrUnsupported }
