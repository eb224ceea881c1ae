package s3client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// earlyConn is a connection to a store that responds as soon as it has seen the start of a request.
// The first write returns at once. Later writes, which carry the body, block until resume is
// closed. They then report success, even if the connection was closed in between.
type earlyConn struct {
	response string
	resume   chan struct{}

	started chan struct{} // closed by the first write
	closed  chan struct{}
	mu      sync.Mutex
	sent    bytes.Buffer
	writes  int
	once    sync.Once
	read    int
}

var _ net.Conn = (*earlyConn)(nil)

func newEarlyConn(response string) *earlyConn {
	return &earlyConn{
		response: response, resume: make(chan struct{}), started: make(chan struct{}), closed: make(chan struct{}),
	}
}

func (c *earlyConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	c.sent.Write(p)
	c.writes++
	n := c.writes
	c.mu.Unlock()
	if n == 1 {
		close(c.started)
	} else {
		<-c.resume
	}
	return len(p), nil
}

func (c *earlyConn) Read(p []byte) (int, error) {
	<-c.started
	if c.read < len(c.response) {
		n := copy(p, c.response[c.read:])
		c.read += n
		return n, nil
	}
	<-c.closed
	return 0, io.EOF
}

func (c *earlyConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return nil
}

func (*earlyConn) LocalAddr() net.Addr              { return &net.UnixAddr{} }
func (*earlyConn) RemoteAddr() net.Addr             { return &net.UnixAddr{} }
func (*earlyConn) SetDeadline(time.Time) error      { return nil }
func (*earlyConn) SetReadDeadline(time.Time) error  { return nil }
func (*earlyConn) SetWriteDeadline(time.Time) error { return nil }

// A store may respond while the transport is still sending the body. The caller then reuses the
// chunks for another window, whose bytes must not go out under the old key. So no byte of a body
// may be read after the request has ended.
func TestBodyIsNotReadAfterResponse(t *testing.T) {
	const chunkSize = 1 << 20
	const ok = "HTTP/1.1 200 OK\r\nETag: \"x\"\r\nContent-Length: 0\r\n\r\n"
	const forbidden = "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n"

	for name, c := range map[string]struct {
		response string
		part     bool
		fails    bool
	}{
		"part": {ok, true, false}, "put": {ok, false, false}, "rejected part": {forbidden, true, true},
		"rejected put": {forbidden, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn := newEarlyConn(c.response)
				client, err := New(Options{
					Endpoint: "http://early.test", Region: "r", Bucket: "b", AccessKey: "a", SecretKey: "s",
					PathStyle: true,
					Dial:      func(context.Context, string, string) (net.Conn, error) { return conn, nil },
				})
				if err != nil {
					t.Fatal(err)
				}
				defer client.Close()

				chunk := bytes.Repeat([]byte("first "), chunkSize/6)
				if c.part {
					_, err = client.UploadPart(t.Context(), "k", "id", 1, [][]byte{chunk}, fakes3.SHA256(chunk))
				} else {
					err = client.PutChunks(t.Context(), "k", "text/plain", [][]byte{chunk},
						Digests{fakes3.SHA256(chunk), ""})
				}
				if (err != nil) != c.fails {
					t.Fatal(err)
				}

				for i := range chunk {
					chunk[i] = '!'
				}
				close(conn.resume) // let the transport continue
				synctest.Wait()

				conn.mu.Lock()
				defer conn.mu.Unlock()
				if conn.writes < 2 || conn.sent.Len() > chunkSize {
					t.Errorf("%d writes of %d bytes: the response did not interrupt the body",
						conn.writes, conn.sent.Len())
				}
				if n := bytes.Count(conn.sent.Bytes(), []byte("!!!!")); n != 0 {
					t.Errorf("reused chunk was sent: %d of %d bytes", 4*n, conn.sent.Len())
				}
			})
		})
	}
}

// Reads fail after detach, even following a seek.
func TestDetachedReaderFails(t *testing.T) {
	b := newChunkReader([][]byte{[]byte("ab"), []byte("cd")})
	buf := make([]byte, 3)
	if n, err := b.Read(buf); n != 2 || err != nil {
		t.Fatal(n, err)
	}
	b.detach()
	for range 2 {
		if n, err := b.Read(buf); n != 0 || !errors.Is(err, errDetached) {
			t.Errorf("%d bytes, %v", n, err)
		}
		if _, err := b.Seek(0, io.SeekStart); err != nil {
			t.Error(err)
		}
	}
}

// FuzzChunkReaderSeek checks that a body can be read again from any offset, with any whence and any
// chunk size. A seek to a position outside of the body is rejected and changes nothing.
func FuzzChunkReaderSeek(f *testing.F) {
	f.Add([]byte("hello world"), 3, 5)
	f.Fuzz(func(t *testing.T, data []byte, size, at int) {
		if size < 1 {
			return
		}

		b := newChunkReader(slices.Collect(slices.Chunk(data, size)))
		if at < 0 || at > len(data) {
			if n, err := b.Seek(int64(at), io.SeekStart); err == nil {
				t.Errorf("seek to %d of %d bytes: %d", at, len(data), n)
			}
			if rest := readRest(t, b); !bytes.Equal(rest, data) {
				t.Errorf("after a seek that was rejected: %q, want %q", rest, data)
			}
			return
		}

		// Each iteration leaves the reader at EOF.
		for whence, offset := range []int{
			io.SeekStart: at, io.SeekCurrent: at - len(data), io.SeekEnd: at - len(data),
		} {
			if n, err := b.Seek(int64(offset), whence); err != nil || n != int64(at) {
				t.Fatalf("seek %d by %d: %d, %v", whence, offset, n, err)
			}
			if rest := readRest(t, b); !bytes.Equal(rest, data[at:]) {
				t.Errorf("from %d: %q, want %q", at, rest, data[at:])
			}
		}
	})
}

// readRest reads a body to its end, three bytes at a time.
func readRest(t *testing.T, b *chunkReader) (rest []byte) {
	buf := make([]byte, 3)
	for {
		n, err := b.Read(buf)
		rest = append(rest, buf[:n]...)
		if errors.Is(err, io.EOF) {
			return rest
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
