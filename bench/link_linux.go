package main

import (
	"net"
	"os"
	"runtime"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// listenIn listens on a TCP address in a network namespace that `ip netns add` has created.
func listenIn(namespace, address string) (net.Listener, error) {
	file, err := os.Open("/run/netns/" + namespace)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var listener net.Listener
	var thread errgroup.Group
	thread.Go(func() error {
		runtime.LockOSThread() // never unlocked, so the thread ends with this goroutine
		err := unix.Setns(int(file.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			listener, err = net.Listen("tcp", address)
		}
		return err
	})
	err = thread.Wait()
	return listener, err
}
