package node

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/internal/testutil/pipenet"
)

const (
	plainRequest = "GET / HTTP/1.1\r\nHost: x\r\n\r\n"
	slowRequest  = "POST /slow HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx"
	largeRequest = "GET /large HTTP/1.1\r\nHost: x\r\n\r\n"
	largeSize    = 1 << 20
)

func postHeader(length int) string {
	return fmt.Sprintf("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", length)
}

func countPhases(l *limitListener) map[phase]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts := map[phase]int{}
	for c := range l.conns {
		c.mu.Lock()
		counts[c.phase]++
		c.mu.Unlock()
	}
	return counts
}

// startPipeServer starts a server with a limit of one connection. It returns a function that opens
// a connection, sends text and waits until the server is blocked. Call it inside synctest.Test.
func startPipeServer(t *testing.T) (send func(text string) net.Conn) {
	return startPipeServerFor(t, 1, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, err := io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/slow" {
			time.Sleep(time.Minute)
		}
		if err != nil || r.Context().Err() != nil {
			w.WriteHeader(http.StatusRequestTimeout)
		} else if r.URL.Path == "/large" {
			w.Write(make([]byte, largeSize))
		}
	}))
}

func startPipeServerFor(t *testing.T, limit int, handler http.Handler) (send func(text string) net.Conn) {
	var network pipenet.Net
	l, err := network.Listen("server")
	if err != nil {
		t.Fatal(err)
	}

	server := newServer(handler, zerolog.Nop())
	go func() { _ = server.Serve(newLimitListener(l, limit, zerolog.Nop())) }()
	t.Cleanup(func() {
		server.Close()
		time.Sleep(time.Hour) // until sleeping clients and handlers have ended
	})

	return func(text string) net.Conn {
		c, err := network.Dialer("client")(t.Context(), "server")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		go fmt.Fprint(c, text)
		synctest.Wait()
		return c
	}
}

func expectStatus(t *testing.T, c net.Conn, want int) *http.Response {
	t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || resp.StatusCode != want {
		t.Fatalf("got %+v, %v; want status %d", resp, err, want)
	}
	return resp
}

func TestProgressRenewsReadDeadline(t *testing.T) {
	const chunked = "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n14\r\n"
	for name, c := range map[string]struct {
		head, piece, tail string
		pieces, want      int
		within            time.Duration
	}{
		"slow":       {head: postHeader(20), piece: "x", pieces: 20, want: 200, within: time.Hour},
		"slow chunk": {head: chunked, piece: "x", pieces: 20, tail: "\r\n0\r\n\r\n", want: 200, within: time.Hour},
		"long": {
			head: postHeader(60e5), piece: strings.Repeat("x", 1e5), pieces: 60, want: 200, within: time.Hour,
		},
		"stalled": {head: postHeader(20), want: 408, within: readStallTimeout},
		"trickle": {head: postHeader(100), piece: "x", pieces: 100, want: 408, within: requestTimeout + time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				conn := startPipeServer(t)(c.head)
				go func() {
					for range c.pieces {
						time.Sleep(7 * time.Second)
						fmt.Fprint(conn, c.piece)
					}
					if c.tail != "" {
						fmt.Fprint(conn, c.tail)
					}
				}()

				expectStatus(t, conn, c.want)
				if time.Since(start) > c.within {
					t.Errorf("response after %s", time.Since(start))
				}
			})
		})
	}
}

func TestProgressRenewsWriteDeadline(t *testing.T) {
	for _, pause := range []time.Duration{writeStallTimeout - 2*time.Second, writeStallTimeout + 2*time.Second} {
		synctest.Test(t, func(t *testing.T) {
			resp := expectStatus(t, startPipeServer(t)(largeRequest), 200)
			var err error
			for err == nil {
				time.Sleep(pause)
				_, err = io.CopyN(io.Discard, resp.Body, largeSize/4)
			}
			if complete := err == io.EOF; complete != (pause < writeStallTimeout) {
				t.Errorf("pauses of %s: %v", pause, err)
			}
		})
	}
}

func TestNewConnectionEvictsIdleOrStalledOne(t *testing.T) {
	for _, held := range []string{"", "GET / HT", plainRequest, postHeader(5) + "x", largeRequest} {
		synctest.Test(t, func(t *testing.T) {
			send := startPipeServer(t)
			if c := send(held); held == plainRequest {
				expectStatus(t, c, 200)
			}
			start := time.Now()
			expectStatus(t, send(plainRequest), 200)
			if time.Since(start) > 2*stalledEvictionAge {
				t.Errorf("behind %q: response after %s", held, time.Since(start))
			}
		})
	}
}

func TestBusyConnectionIsAskedToClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		send := startPipeServer(t)
		busy := send(slowRequest)
		waiting := send(plainRequest)
		expectStatus(t, busy, 200)
		fmt.Fprint(busy, plainRequest)
		if resp := expectStatus(t, busy, 200); !resp.Close {
			t.Error("the connection is kept while another one waits")
		}
		expectStatus(t, waiting, 200)
	})
}

func TestLagGrowsOnlyForSlowClients(t *testing.T) {
	for _, direction := range []string{"send", "read"} {
		for rate, lags := range map[int]bool{0: true, promptRate / 4: true, 2 * promptRate: false} {
			synctest.Test(t, func(t *testing.T) {
				const size = 16 * promptRate
				conns := make(chan api.Conn, 1)
				send := startPipeServerFor(t, 1, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					time.Sleep(5 * time.Second) // the server's own delays do not count
					conns <- api.ConnOf(r.Context())
					_, _ = io.Copy(io.Discard, r.Body)
					w.Write(make([]byte, size))
				}))

				client := send(map[string]string{"send": postHeader(size), "read": plainRequest}[direction])
				transfer := map[string]func([]byte) (int, error){
					"send": client.Write,
					"read": func(b []byte) (int, error) { return io.ReadFull(client, b) },
				}[direction]
				conn := <-conns

				_, _ = transfer(make([]byte, size/2)) // a fast start must not make up for later slowness
				for range 20 {
					_, _ = transfer(make([]byte, rate/10))
					time.Sleep(100 * time.Millisecond)
				}
				if lag := conn.Lag(); (lag > time.Second) != lags {
					t.Errorf("%s %d bytes per second: the lag is %s", direction, rate, lag)
				}
			})
		}
	}
}
