// Package freeport reserves loopback ports for tests that must know a server's address before it starts.
//
// Listening on port 0 and closing the listener is not enough, because the kernel may give that port to
// the next listener or outgoing connection. So the ports come from below the kernel's ephemeral range.
package freeport

import (
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
)

const (
	lowestPort = 12_000
	portCount  = 20_000
)

var portsUsed atomic.Int64

// Reserve returns a TCP port that nobody listens on. A caller may take a while to start listening, or
// may restart its server. So Reserve holds the UDP port of the same number until the test ends, which
// keeps other test processes from choosing the number.
func Reserve(t testing.TB) int {
	t.Helper()
	for range 100 {
		// The PID makes test processes that run in parallel start at different ports.
		port := lowestPort + (os.Getpid()*101+int(portsUsed.Add(1)))%portCount
		address := fmt.Sprint("127.0.0.1:", port)

		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })

		if canBind(port) {
			return port
		}
	}

	t.Fatal("no free port after 100 attempts")
	return 0
}

// canBind reports whether a server could listen on a TCP port. It does not listen itself: a process that another
// test is forking would keep that socket open for a moment, and the server's own attempt would fail.
func canBind(port int) bool {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return false
	}
	defer func() { _ = syscall.Close(fd) }()
	syscall.CloseOnExec(fd)

	return syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) == nil &&
		syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port}) == nil
}

// Address reserves a port, and returns its address, such as "127.0.0.1:12345".
func Address(t testing.TB) string {
	t.Helper()
	return fmt.Sprint("127.0.0.1:", Reserve(t))
}
