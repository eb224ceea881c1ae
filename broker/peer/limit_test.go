package peer

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/testutil/pipenet"
)

// cut is a stream that breaks off while its caller leaves.
type cut struct {
	net.Conn
	leave context.CancelFunc
}

func (c cut) Read([]byte) (int, error) {
	c.leave()
	return 0, io.ErrUnexpectedEOF
}

// TestDialLimit checks that a dial to a silent node ends at its time limit, with an error that says
// so. If the node hangs up just when the limit or the caller closes the stream, only the dial ends.
func TestDialLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ends []net.Conn
		defer func() {
			for _, c := range ends {
				drop(c)
			}
		}()
		var leave context.CancelFunc // nil = the stream stays open and silent
		dial := func(context.Context, string) (net.Conn, error) {
			here, there := net.Pipe()
			ends = append(ends, there)
			if leave != nil {
				return cut{here, leave}, nil
			}
			return here, nil
		}
		var n pipenet.Net
		l, err := n.Listen("raft-1")
		if err != nil {
			t.Fatal(err)
		}
		p, err := New(Options{
			Self: Member{ID: "1", Raft: "raft-1", HTTP: "http-1"}, Token: "secret", Listener: l, Dial: dial,
			Seed: func() [16]byte { return [16]byte{} }, Now: time.Now, Log: zerolog.Nop(),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		address, begin := Member{ID: "2", Raft: "raft-2", HTTP: "http-2"}.Address(), time.Now()
		if c, err := p.Dial(t.Context(), "2", address, Raft); c != nil || !errors.Is(err, errSilent) ||
			time.Since(begin) != dialLimit {
			t.Errorf("a node that says nothing, after %s: %v, %v", time.Since(begin), c, err)
		}
		for range 100 {
			var ctx context.Context
			ctx, leave = context.WithCancel(t.Context())
			defer leave()
			if c, err := p.Dial(ctx, "2", address, Raft); c != nil || !errors.Is(err, context.Canceled) {
				t.Fatalf("a node that hangs up while the caller leaves: %v, %v", c, err)
			}
		}
	})
}
