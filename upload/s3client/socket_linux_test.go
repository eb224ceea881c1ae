package s3client

import (
	"crypto/tls"
	"net"
	"testing"
	"time"
)

// The other end never reads, so a write fills its buffer first, and then the buffer of this end.
func TestBytesInTheSendQueueAreCountedAndLimited(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	socket, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	conn := tls.Client(socket, &tls.Config{}) // it is only unwrapped, so there is no handshake
	limitSendQueue(conn, slowSendQueue)

	data := make([]byte, 1<<20)
	for written := 0; written == 0 || err == nil; { // until a write blocks
		_ = socket.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		var n int
		n, err = socket.Write(data)
		written += n
	}
	if queued := unacknowledged(conn); queued == 0 || queued > 8*slowSendQueue {
		t.Errorf("%d bytes are queued, with a limit of %d", queued, slowSendQueue)
	}
}
