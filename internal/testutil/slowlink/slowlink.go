// Package slowlink limits how fast a group of connections can send. It uses no sockets, so it also works
// in a testing/synctest bubble.
//
// Like a socket, each connection has a send buffer: a write returns before its bytes have crossed the
// link, and a connection that is closed still sends what it has buffered. A buffer of several megabytes
// stands for a proxy in front of the slow link. The other direction has no limit.
package slowlink

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// SocketBuffer is a typical size for the send buffer of a TCP connection on a slow link, in bytes.
const SocketBuffer = 96 << 10

// packetBytes is the most that one connection sends before the next one has its turn.
const packetBytes = 8 << 10

// Link is the bottleneck that its connections share equally.
type Link struct {
	limiter *rate.Limiter
	buffer  int
	sent    atomic.Int64
	ctx     context.Context
	cancel  context.CancelFunc
	senders sync.WaitGroup
}

// New returns a link. buffer is the size of each connection's send buffer, in bytes. The caller must call
// Close.
func New(bytesPerSecond float64, buffer int) *Link {
	l := &Link{limiter: rate.NewLimiter(rate.Limit(bytesPerSecond), packetBytes), buffer: buffer}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// SetRate changes the speed of the link. math.MaxFloat64 removes the limit.
func (l *Link) SetRate(bytesPerSecond float64) { l.limiter.SetLimit(rate.Limit(bytesPerSecond)) }

// Sent returns how many bytes have crossed the link.
func (l *Link) Sent() int64 { return l.sent.Load() }

// Close closes all connections, and waits for the link's goroutines.
func (l *Link) Close() {
	l.cancel()
	l.senders.Wait()
}

// Wrap returns a connection that writes to c through the link.
func (l *Link) Wrap(c net.Conn) net.Conn {
	wrapped := &conn{
		Conn:    c,
		packets: make(chan []byte, l.buffer/packetBytes),
		closed:  make(chan struct{}),
		broken:  make(chan struct{}),
	}

	l.senders.Go(func() {
		defer context.AfterFunc(l.ctx, func() { c.Close() })()
		defer c.Close()
		defer close(wrapped.broken)

		for packet := wrapped.next(l.ctx); packet != nil; packet = wrapped.next(l.ctx) {
			if l.limiter.WaitN(l.ctx, len(packet)) != nil {
				return
			}
			l.sent.Add(int64(len(packet)))
			if _, err := c.Write(packet); err != nil {
				return
			}
		}
	})
	return wrapped
}

type conn struct {
	net.Conn
	packets   chan []byte   // the send buffer
	closed    chan struct{} // closed by Close
	broken    chan struct{} // closed when nothing more is sent
	closeOnce sync.Once
}

// next returns the next packet, or nil if there will be none.
func (c *conn) next(ctx context.Context) []byte {
	select {
	case packet := <-c.packets:
		return packet
	case <-ctx.Done():
		return nil
	case <-c.closed:
	}
	select {
	case packet := <-c.packets:
		return packet
	default:
		return nil
	}
}

func (c *conn) Write(p []byte) (n int, _ error) {
	for packet := range slices.Chunk(p, packetBytes) {
		select {
		case <-c.closed:
			return n, net.ErrClosed
		default:
		}

		select {
		case c.packets <- bytes.Clone(packet):
			n += len(packet)
		case <-c.closed:
			return n, net.ErrClosed
		case <-c.broken:
			return n, net.ErrClosed
		}
	}
	return n, nil
}

// Close ends reads and writes at once. The other side sees the end after the buffered bytes.
func (c *conn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return c.SetReadDeadline(time.Unix(1, 0)) // in the past
}
