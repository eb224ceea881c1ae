package api

import (
	"context"
	"time"

	"queen/broker/service"
)

// Conn is the connection of a request. The handler uses Conn to take resources back from clients
// that misuse them.
type Conn interface {
	service.Conn
	// Drain tells the connection that the handler will discard the rest of the request body.
	// Reading the body fails after timeout, and the connection may be closed earlier if another
	// client needs its slot.
	Drain(timeout time.Duration)
}

type connKey struct{}

// WithConn returns the context for the requests on a connection.
func WithConn(ctx context.Context, c Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// ConnOf returns the connection of a request, given its context. Without WithConn, the result is a
// connection that never lags.
func ConnOf(ctx context.Context) Conn {
	if c, ok := ctx.Value(connKey{}).(Conn); ok {
		return c
	}
	return untrackedConn{}
}

type untrackedConn struct{}

func (untrackedConn) Lag() time.Duration  { return 0 }
func (untrackedConn) Drain(time.Duration) {}
func (untrackedConn) Close() error        { return nil }
