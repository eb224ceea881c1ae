package peer

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"
	"go.uber.org/goleak"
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
		Self: self, Token: token, Listener: l, ClusterID: func() [16]byte { return [16]byte{clusterID} }, Now: time.Now,
		Log: zerolog.Nop(),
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
				_, err = c.Write(text)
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

// TestHandshakeReportsRejectionReason checks that a node with a wrong token, of another cluster, or
// that looks for another node gets no stream, and is told why.
func TestHandshakeReportsRejectionReason(t *testing.T) {
	b, address := openMux(t, "2", "secret", 7)
	go func() {
		for {
			c, err := b.Listener(Raft).Accept()
			if err != nil {
				return
			}
			t.Error("a stream was let in")
			closeConn(c)
		}
	}()
	for _, c := range []struct {
		id, token string
		seed      byte
		to        string
		want      string
	}{
		{"1", "other", 7, "2", "refuses this node's token"},
		{"1", "secret", 7, "3", "another node answers"},
		{"1", "secret", 8, "2", "another cluster"},
	} {
		a, _ := openMux(t, c.id, c.token, c.seed)
		_, err := a.Dial(t.Context(), c.to, address, Raft)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if _, err := b.Dial(t.Context(), "9", "9", Raft); err == nil || !strings.Contains(err.Error(), "founded alone") {
		t.Errorf("an address that is an id: %v", err)
	}
}

// TestServerWithoutTokenIsRejected checks that an acceptor without the token is detected, whatever
// it answers.
func TestServerWithoutTokenIsRejected(t *testing.T) {
	for _, respond := range []func(c net.Conn, h hello){
		func(c net.Conn, h hello) { io.WriteString(c, strings.Repeat("\x00", 1+16+32)) },
		func(c net.Conn, h hello) {
			c.Write(append(make([]byte, 17), h.proof("guess", "acceptor", [32]byte{}, [16]byte{})...))
		},
		func(c net.Conn, h hello) {
			c.Write(append(make([]byte, 17), h.proof("secret", "dialler", [32]byte{}, [16]byte{})...))
		},
	} {
		local, remote := net.Pipe()
		go func() {
			if _, err := remote.Write(append([]byte(handshakeMagic+"\x01"), make([]byte, nonceLen)...)); err == nil {
				if h, _, err := readHello(remote); err == nil {
					respond(remote, h)
				}
			}
			closeConn(remote)
		}()
		if _, err := clientHandshake(local, "secret", hello{kind: Raft, from: "1", to: "2"}); err == nil {
			t.Error("an impostor is believed")
		}
		closeConn(local)
	}
}

// TestReplayedHandshakeIsRejected checks that a recorded greeting is refused when it is sent again.
func TestReplayedHandshakeIsRejected(t *testing.T) {
	record := func() []byte {
		local, remote := net.Pipe()
		sent := make(chan []byte, 1)
		go func() {
			if _, err := remote.Write(append([]byte(handshakeMagic+"\x01"), make([]byte, nonceLen)...)); err != nil {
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
			t.Error("greeted by nobody")
		}
		closeConn(local)
		return <-sent
	}
	text := record()
	local, remote := net.Pipe()
	go func() {
		challenge := make([]byte, len(handshakeMagic)+1+nonceLen)
		if _, err := io.ReadFull(local, challenge); err == nil {
			local.Write(text)
			io.Copy(io.Discard, local)
		}
	}()
	if _, err := serverHandshake(remote, "secret", "2", [16]byte{}, false); err == nil {
		t.Error("a replay is let in")
	}
	closeConn(remote)
	closeConn(local)
}

// TestIdleConnectionDoesNotBlockOthers checks that a silent connection delays neither other
// connections nor a close.
func TestIdleConnectionDoesNotBlockOthers(t *testing.T) {
	b, address := openMux(t, "2", "secret", 7)
	silent, err := net.Dial("tcp", ParseMember("2", address).Raft)
	if err != nil {
		t.Fatal(err)
	}
	defer closeConn(silent)
	a, _ := openMux(t, "1", "secret", 7)
	go func() {
		if c, err := b.Listener(Forward).Accept(); err == nil {
			closeConn(c)
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	c, err := a.Dial(ctx, "2", address, Forward)
	if err != nil {
		t.Fatal(err)
	}
	closeConn(c)
}
