package peer

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"queen/internal/testutil/pipenet"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func openMux(t *testing.T, id, token string, clusterID byte) (*Mux, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	self := Member{ID: id, Raft: l.Addr().String(), HTTP: "127.0.0.1:1"}
	p, err := New(Options{
		Self:      self,
		Token:     token,
		Listener:  l,
		ClusterID: func() [16]byte { return [16]byte{clusterID} },
		Now:       time.Now,
		Log:       zerolog.Nop(),
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p, self.Address()
}

// TestStreamsAreRoutedByKind checks that a stream of each kind reaches the listener of its kind and
// carries bytes both ways.
func TestStreamsAreRoutedByKind(t *testing.T) {
	a, _ := openMux(t, "1", "secret", 7)
	b, address := openMux(t, "2", "secret", 0)
	for _, kind := range []Kind{Raft, Forward} {
		got := make(chan string, 1)
		go func() {
			c, err := b.Listener(kind).Accept()
			if err != nil {
				got <- err.Error()
				return
			}

			text := make([]byte, 5)
			_, err = io.ReadFull(c, text)
			if err == nil {
				_, _ = c.Write(text) // the client checks the echo
			}
			closeConn(c)
			got <- string(text)
		}()

		c, err := a.Dial(t.Context(), "2", address, kind)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(c, "hello"); err != nil {
			t.Fatal(err)
		}
		back, err := io.ReadAll(c)
		if err != nil || string(back) != "hello" || <-got != "hello" {
			t.Errorf("kind %d: %q, %v", kind, back, err)
		}
		closeConn(c)
	}
}

// TestHandshakeReportsRejectionReason checks that a rejected client gets no stream, and is told
// why. The client has a wrong token, expects another node, or belongs to another cluster.
func TestHandshakeReportsRejectionReason(t *testing.T) {
	b, address := openMux(t, "2", "secret", 7)
	go func() {
		for {
			c, err := b.Listener(Raft).Accept()
			if err != nil {
				return
			}
			t.Error("stream was accepted")
			closeConn(c)
		}
	}()

	for _, c := range []struct {
		id, token string
		clusterID byte
		to        string
		want      string
	}{
		{"1", "other", 7, "2", "rejected this node's token"},
		{"1", "secret", 7, "3", "a different node is listening"},
		{"1", "secret", 8, "2", "another cluster"},
	} {
		a, _ := openMux(t, c.id, c.token, c.clusterID)
		_, err := a.Dial(t.Context(), c.to, address, Raft)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}

	if _, err := b.Dial(t.Context(), "9", "9", Raft); err == nil || !strings.Contains(err.Error(), "single-node mode") {
		t.Errorf("an address that is an id: %v", err)
	}
}

// A server that does not know the token is rejected, whichever proof it sends.
func TestServerWithoutTokenIsRejected(t *testing.T) {
	for _, respond := range []func(c net.Conn, h hello){
		func(c net.Conn, h hello) { _, _ = io.WriteString(c, strings.Repeat("\x00", 1+16+32)) },
		func(c net.Conn, h hello) {
			_, _ = c.Write(append(make([]byte, 17), h.proof("guess", "acceptor", [32]byte{}, [16]byte{})...))
		},
		func(c net.Conn, h hello) {
			_, _ = c.Write(append(make([]byte, 17), h.proof("secret", "dialler", [32]byte{}, [16]byte{})...))
		},
	} {
		local, remote := net.Pipe()
		go func() {
			if _, err := remote.Write(zeroChallenge()); err == nil {
				if h, _, err := readHello(remote); err == nil {
					respond(remote, h)
				}
			}
			closeConn(remote)
		}()

		if _, err := clientHandshake(local, "secret", hello{kind: Raft, from: "1", to: "2"}); err == nil {
			t.Error("handshake with an impostor succeeded")
		}
		closeConn(local)
	}
}

// zeroChallenge returns the server's first message, with a nonce of zeros.
func zeroChallenge() []byte {
	return append(append([]byte(handshakeMagic), handshakeVersion), make([]byte, nonceLen)...)
}

// TestReplayedHandshakeIsRejected checks that a recorded handshake is rejected when it is sent
// again.
func TestReplayedHandshakeIsRejected(t *testing.T) {
	record := func() []byte {
		local, remote := net.Pipe()
		sent := make(chan []byte, 1)
		go func() {
			if _, err := remote.Write(zeroChallenge()); err != nil {
				t.Error(err)
			}
			text := make([]byte, 1+nonceLen+clusterIDLen+2+2+32)
			if _, err := io.ReadFull(remote, text); err != nil {
				t.Error(err)
			}
			closeConn(remote)
			sent <- text
		}()

		if _, err := clientHandshake(local, "secret", hello{kind: Raft, from: "1", to: "2"}); err == nil {
			t.Error("handshake succeeded without a server reply")
		}
		closeConn(local)
		return <-sent
	}

	text := record()
	local, remote := net.Pipe()
	go func() {
		challenge := make([]byte, len(handshakeMagic)+1+nonceLen)
		if _, err := io.ReadFull(local, challenge); err == nil {
			_, _ = local.Write(text)
			_, _ = io.Copy(io.Discard, local)
		}
	}()

	server := Options{Token: "secret", Self: Member{ID: "2"}, MaxVersion: 1}
	server.ClusterID = func() [16]byte { return [16]byte{} }
	if _, err := serverHandshake(remote, server); err == nil {
		t.Error("replayed handshake was accepted")
	}
	closeConn(remote)
	closeConn(local)
}

// cancelingConn cancels the caller's context and fails on Read.
type cancelingConn struct {
	net.Conn
	cancel context.CancelFunc
}

func (c cancelingConn) Read([]byte) (int, error) {
	c.cancel()
	return 0, io.ErrUnexpectedEOF
}

// TestDialTimesOutOnSilentPeer checks that a dial to a silent node stops at its time limit, with an
// error that says so. It also cancels dials just as the other node hangs up. That race must only
// fail the dial, and must not crash the process.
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
				return cancelingConn{Conn: local, cancel: cancel}, nil
			}
			return local, nil
		}

		var n pipenet.Net
		l, err := n.Listen("raft-1")
		if err != nil {
			t.Fatal(err)
		}
		p, err := New(Options{
			Self:      Member{ID: "1", Raft: "raft-1", HTTP: "http-1"},
			Token:     "secret",
			Listener:  l,
			Dial:      dial,
			ClusterID: func() [16]byte { return [16]byte{} },
			Now:       time.Now,
			Log:       zerolog.Nop(),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()

		address, start := Member{ID: "2", Raft: "raft-2", HTTP: "http-2"}.Address(), time.Now()
		if c, err := p.Dial(t.Context(), "2", address, Raft); c != nil || !errors.Is(err, errDialTimeout) ||
			time.Since(start) != dialTimeout {
			t.Errorf("dial to a silent peer returned after %s: %v, %v", time.Since(start), c, err)
		}

		for range 100 {
			var ctx context.Context
			ctx, cancel = context.WithCancel(t.Context())
			defer cancel()
			if c, err := p.Dial(ctx, "2", address, Raft); c != nil || !errors.Is(err, context.Canceled) {
				t.Fatalf("cancelled dial to a closing peer: %v, %v", c, err)
			}
		}
	})
}

// TestPendingHandshakesAreBounded checks that silent connections from unauthenticated clients
// occupy at most MaxHandshakes slots. Each such connection is closed after handshakeTimeout, and a
// node of the cluster can always connect.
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
				Self:      Member{ID: id, Raft: "raft-" + id, HTTP: "http-" + id},
				Token:     "secret",
				Listener:  l,
				Dial:      n.Dialer("raft-" + id),
				ClusterID: func() [16]byte { return [16]byte{} },
				Now:       time.Now,
				Log:       zerolog.Nop(),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer muxes[id].Close()
		}

		const idleConns = 3 * MaxHandshakes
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
				t.Errorf("connection %d got no challenge: %v", len(silent), err)
			}
			synctest.Wait()
		}
		if got := held(); got != MaxHandshakes {
			t.Errorf("%d of %d silent connections are held open, want %d", got, idleConns, MaxHandshakes)
		}

		for _, kind := range []Kind{Raft, Forward} {
			go func() {
				if c, err := muxes["2"].Listener(kind).Accept(); err == nil {
					closeConn(c)
				}
			}()
			c, err := muxes["1"].Dial(t.Context(), "2", muxes["2"].opts.Self.Address(), kind)
			if err != nil {
				t.Fatalf("a cluster member could not connect: %v", err)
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

func TestNoStreamToNodeBelowClusterVersion(t *testing.T) {
	a, _ := openMux(t, "1", "secret", 7)
	_, address := openMux(t, "2", "secret", 7)
	if err := a.ProbeVersion(t.Context(), "2", address, 1); err != nil {
		t.Errorf("probe for version 1: %v", err)
	}
	if err := a.ProbeVersion(t.Context(), "2", address, 2); !errors.Is(err, ErrTooOld) {
		t.Errorf("probe for version 2: %v", err)
	}
	a.opts.ClusterVersion = func() int { return 2 }
	if _, err := a.Dial(t.Context(), "2", address, Raft); !errors.Is(err, ErrTooOld) {
		t.Errorf("stream at version 2: %v", err)
	}
}

func TestBuildBelowTheMinimumIsRefusedAtAnyClusterVersion(t *testing.T) {
	a, _ := openMux(t, "1", "secret", 7)
	var logs strings.Builder
	a.opts.Log = zerolog.New(&logs)
	a.opts.MinPeerVersion = 2
	_, address := openMux(t, "2", "secret", 7) // supports only version 1, at which the cluster is

	for _, kind := range []Kind{Raft, Forward, Probe} {
		if _, err := a.Dial(t.Context(), "2", address, kind); !errors.Is(err, ErrUnsupportedBuild) || !IsRejected(err) {
			t.Errorf("stream of kind %d: %v", kind, err)
		}
	}
	if strings.Count(logs.String(), "upgrade them together") != 1 || !strings.Contains(logs.String(), `"node":"2"`) {
		t.Errorf("the log has %q", logs.String())
	}
}

// A reset is the sign that the kernel has kept nothing to send later.
func TestClosingAForwardStreamResetsIt(t *testing.T) {
	a, _ := openMux(t, "1", "secret", 7)
	b, address := openMux(t, "2", "secret", 7)
	dialled, err := a.Dial(t.Context(), "2", address, Forward)
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := b.Listener(Forward).Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	if err := dialled.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := accepted.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the stream has ended with %v", err)
	}
}

func TestPeerOfAnotherReleaseIsLoggedOnce(t *testing.T) {
	a, _ := openMux(t, "1", "secret", 0)
	var logs strings.Builder
	a.opts.Log = zerolog.New(&logs)
	a.opts.Dial = func(context.Context, string) (net.Conn, error) {
		client, server := net.Pipe()
		challenge := append(append([]byte(handshakeMagic), handshakeVersion-1), make([]byte, nonceLen)...)
		go func() {
			_, _ = server.Write(challenge) // the probe's error shows whether it has arrived
			closeConn(server)
		}()
		return client, nil
	}

	other := Member{ID: "2", Raft: "127.0.0.1:1", HTTP: "127.0.0.1:1"}
	for range 3 {
		_, err := a.ProbeClusterID(t.Context(), other.ID, other.Address())
		if !errors.Is(err, errOtherRelease) {
			t.Fatalf("the probe returned %v", err)
		}
	}
	if strings.Count(logs.String(), "run the same release") != 1 || !strings.Contains(logs.String(), `"node":"2"`) {
		t.Errorf("the log has %q", logs.String())
	}
}
