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

		if l, err := net.Listen("tcp", address); err == nil {
			l.Close()
			return port
		}
	}

	t.Fatal("no free port after 100 attempts")
	return 0
}

// Address reserves a port, and returns its address, such as "127.0.0.1:12345".
func Address(t testing.TB) string {
	t.Helper()
	return fmt.Sprint("127.0.0.1:", Reserve(t))
}
