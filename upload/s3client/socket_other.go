//go:build !linux

package s3client

import "net"

// On other systems, the bytes in a socket's buffer count as sent.

func unacknowledged(net.Conn) int64 { return 0 }

func limitSendQueue(net.Conn, int) {}
