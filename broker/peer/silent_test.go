package peer

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/testutil/pipenet"
)

// TestPendingHandshakesAreBounded checks that silent connections from strangers occupy at most
// maxHandshakes places, each only as long as a greeting may take, and never keep a node of the
// cluster out.
func TestPendingHandshakesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n pipenet.Net
		muxes := map[string]*Mux{}
		for _, id := range []string{"1", "2"} {
			l, err := n.Listen("raft-" + id)
			if err != nil {
				t.Fatal(err)
			}
			muxes[id], err = New(Options{
				Self: Member{ID: id, Raft: "raft-" + id, HTTP: "http-" + id}, Token: "secret", Listener: l,
				Dial:      n.Dialer("raft-" + id),
				ClusterID: func() [16]byte { return [16]byte{} }, Now: time.Now, Log: zerolog.Nop(),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer muxes[id].Close()
		}
		const idleConns = 3 * maxHandshakes
		var silent []net.Conn
		held := func() (n int) {
			muxes["2"].mu.Lock()
			defer muxes["2"].mu.Unlock()
			return len(muxes["2"].accepted)
		}
		for dial := n.Dialer("stranger"); len(silent) < idleConns; {
			c, err := dial(t.Context(), "raft-2")
			if err != nil {
				t.Fatal(err)
			}
			defer closeConn(c)
			silent = append(silent, c)
			if _, err := io.ReadFull(c, make([]byte, len(handshakeMagic)+1+nonceLen)); err != nil {
				t.Errorf("connection %d is not greeted: %v", len(silent), err)
			}
			synctest.Wait()
		}
		if got := held(); got != maxHandshakes {
			t.Errorf("%d of %d silent connections are held open, want %d", got, idleConns, maxHandshakes)
		}
		for _, kind := range []Kind{Raft, Forward} {
			go func() {
				if c, err := muxes["2"].Listener(kind).Accept(); err == nil {
					closeConn(c)
				}
			}()
			c, err := muxes["1"].Dial(t.Context(), "2", muxes["2"].opts.Self.Address(), kind)
			if err != nil {
				t.Fatalf("a node of the cluster is kept out: %v", err)
			}
			closeConn(c)
		}
		time.Sleep(handshakeTimeout + time.Second)
		synctest.Wait()
		if got := held(); got > 0 {
			t.Errorf("%d silent connections are held open after %s", got, handshakeTimeout)
		}
	})
}
