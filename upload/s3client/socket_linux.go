package s3client

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// unacknowledged returns the bytes that were written to a connection and have not reached its other end.
// It returns 0 if that is unknown.
func unacknowledged(conn net.Conn) (bytes int64) {
	withDescriptor(conn, func(fd int) {
		if n, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ); err == nil {
			bytes = int64(n)
		}
	})
	return bytes
}

// limitSendQueue makes writes to a connection block while this many unsent bytes are queued.
func limitSendQueue(conn net.Conn, bytes int) {
	withDescriptor(conn, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes) // uploads work without it
	})
}

// withDescriptor calls fn if conn is an open socket, or TLS on an open socket.
func withDescriptor(conn net.Conn, fn func(fd int)) {
	switch conn := conn.(type) {
	case interface{ NetConn() net.Conn }:
		withDescriptor(conn.NetConn(), fn)
	case syscall.Conn:
		if raw, err := conn.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { fn(int(fd)) }) // fails if the socket is closed
		}
	}
}
