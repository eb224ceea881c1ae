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

// cancelingConn is a stream that breaks off while its caller leaves.
type cancelingConn struct {
	net.Conn
	cancel context.CancelFunc
}

func (c cancelingConn) Read([]byte) (int, error) {
	c.cancel()
	return 0, io.ErrUnexpectedEOF
}

// TestDialTimesOutOnSilentPeer checks that a dial to a silent node ends at its time limit, with an
// error that says so. If the node hangs up just when the limit or the caller closes the stream,
// only the dial ends.
func TestDialTimesOutOnSilentPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ends []net.Conn
		defer func() {
			for _, c := range ends {
				closeConn(c)
			}
		}()
		var cancel context.CancelFunc // nil = the stream stays open and silent
		dial := func(context.Context, string) (net.Conn, error) {
			local, remote := net.Pipe()
			ends = append(ends, remote)
			if cancel != nil {
				return cancelingConn{local, cancel}, nil
			}
			return local, nil
		}
		var n pipenet.Net
		l, err := n.Listen("raft-1")
		if err != nil {
			t.Fatal(err)
		}
		p, err := New(Options{
			Self: Member{ID: "1", Raft: "raft-1", HTTP: "http-1"}, Token: "secret", Listener: l, Dial: dial,
			ClusterID: func() [16]byte { return [16]byte{} }, Now: time.Now, Log: zerolog.Nop(),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		address, start := Member{ID: "2", Raft: "raft-2", HTTP: "http-2"}.Address(), time.Now()
		if c, err := p.Dial(t.Context(), "2", address, Raft); c != nil || !errors.Is(err, errDialTimeout) ||
			time.Since(start) != dialTimeout {
			t.Errorf("a node that says nothing, after %s: %v, %v", time.Since(start), c, err)
		}
		for range 100 {
			var ctx context.Context
			ctx, cancel = context.WithCancel(t.Context())
			defer cancel()
			if c, err := p.Dial(ctx, "2", address, Raft); c != nil || !errors.Is(err, context.Canceled) {
				t.Fatalf("a node that hangs up while the caller leaves: %v, %v", c, err)
			}
		}
	})
}
