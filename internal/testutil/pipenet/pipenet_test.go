package pipenet

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// TestCutLinkBlocksWritesAndClose checks that a write on a cut link blocks until its deadline.
// Close returns immediately, but the other end sees the close only when the link heals.
func TestCutLinkBlocksWritesAndClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n Net
		l, err := n.Listen("b")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()

		accepted := make(chan net.Conn, 1)
		go func() {
			if c, err := l.Accept(); err == nil {
				accepted <- c
			}
		}()
		a, err := n.Dialer("a")(t.Context(), "b")
		if err != nil {
			t.Fatal(err)
		}
		b := <-accepted
		defer b.Close()

		n.Cut("a", "b", true)
		if err := a.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("written on a cut link: %v", err)
		}

		localErr, remoteErr := make(chan error, 1), make(chan error, 1)
		go func() { _, err := a.Read(make([]byte, 1)); localErr <- err }()
		go func() { _, err := b.Read(make([]byte, 1)); remoteErr <- err }()
		synctest.Wait()
		for range 2 {
			if err := a.Close(); err != nil {
				t.Error(err)
			}
		}
		if err := <-localErr; !errors.Is(err, net.ErrClosed) {
			t.Errorf("read after Close: %v", err)
		}
		if _, err := a.Write([]byte("x")); !errors.Is(err, net.ErrClosed) {
			t.Errorf("write after Close: %v", err)
		}

		time.Sleep(time.Hour)
		select {
		case err := <-remoteErr:
			t.Errorf("the end of a stream crossed a cut link: %v", err)
		default:
		}

		n.Cut("a", "b", false)
		if err := <-remoteErr; !errors.Is(err, io.EOF) {
			t.Errorf("remote read after healing: %v, want EOF", err)
		}
	})
}
