package api

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/stages/record"
)

// stalledClient is a connection whose client sends nothing more and reads nothing. It also serves
// as the response writer, and as the part of the request body that never arrives.
type stalledClient struct {
	*httptest.ResponseRecorder
	closed    chan struct{}
	closeOnce sync.Once

	mu           sync.Mutex
	waitingSince time.Time
	pending      int // bytes of the blocked write
}

func (c *stalledClient) block(pending int) (int, error) {
	c.mu.Lock()
	c.waitingSince = time.Now()
	c.pending = pending
	c.mu.Unlock()
	<-c.closed
	return 0, net.ErrClosed
}

func (c *stalledClient) Read([]byte) (int, error)    { return c.block(0) }
func (c *stalledClient) Write(p []byte) (int, error) { return c.block(len(p)) }
func (c *stalledClient) Drain(time.Duration)         {}

func (c *stalledClient) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return nil
}

func (c *stalledClient) Lag() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waitingSince.IsZero() {
		return 0
	}
	return time.Since(c.waitingSince)
}

// stall starts a request whose response is never read. missing is the number of bytes at the end of
// the body that never arrive. stall returns when the handler is blocked. Call it inside
// synctest.Test.
func (f *fixture) stall(t *testing.T, method, target, body string, missing int) *stalledClient {
	c := &stalledClient{ResponseRecorder: httptest.NewRecorder(), closed: make(chan struct{})}
	var in io.Reader = strings.NewReader(body[:len(body)-missing])
	if missing > 0 {
		in = io.MultiReader(in, c)
	}

	ctx, cancel := context.WithCancel(WithConn(context.Background(), c))
	r := httptest.NewRequestWithContext(ctx, method, target, in)
	r.ContentLength = int64(len(body))

	done := make(chan struct{})
	go func() {
		defer close(done)
		defer func() {
			if p := recover(); p != nil && p != http.ErrAbortHandler {
				panic(p)
			}
		}()
		f.handler.ServeHTTP(c, r)
	}()

	t.Cleanup(func() {
		cancel()
		c.Close()
		<-done
	})
	synctest.Wait()
	return c
}

// expectEmptyBudgets checks that no memory is still reserved once the clients of the test are gone.
func (f *fixture) expectEmptyBudgets(t *testing.T) {
	t.Cleanup(func() {
		stats := f.handler.opts.Service.Stats()
		for _, used := range []int64{stats.BodyBytes, stats.ResponseBytes, stats.WriteBufferBytes} {
			if used != 0 {
				t.Errorf("%d bytes are still reserved", used)
			}
		}
	})
}

func TestUnreadResponsesAreBoundedAndEvicted(t *testing.T) {
	const (
		budget  = 1 << 20
		clients = 40
	)

	large := `"` + strings.Repeat("x", 60_000) + `"`
	entries := func(entry string) string { return `{"entries":[` + strings.Repeat(entry+",", 999) + entry + `]}` }
	var partitions []string
	for i := range 1000 {
		partitions = append(partitions, fmt.Sprint("wide/", i))
	}

	key, err := encryption.ParseKey(strings.Repeat("ab", 32))
	if err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct{ method, target, body string }{
		"getPrefix": {"POST", "/api/v1/kv", `[{"op":"getPrefix","ns":"n","prefix":"k"}]`},
		"get":       {"POST", "/api/v1/kv", `[{"op":"get","ns":"n","key":"k0"},{"op":"get","ns":"n","key":"k1"}]`},
		"fetch":     {"POST", "/api/v1/fetch", `{"entries":[{"queue":"q"}]}`},
		"offsets":   {"POST", "/api/v1/fetch/offsets", entries(`{"queue":"q","timestamp":0}`)},
		"changed":   {"POST", "/api/v1/partitions/changed", `{"entries":[{"queue":"wide"}]}`},
		"status":    {"GET", "/status", ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, func(o *options) {
					o.BodyMemory = budget
					o.Key = key
					o.Status = func(record.TenantID) any { return large + large }
				})
				f.expectEmptyBudgets(t)

				f.expect(t, 200, "POST", "/api/v1/configure", `{"queue":"q","options":{"encryptionEnabled":true}}`)
				f.expect(t, 201, "POST", "/api/v1/push", pushTo(partitions...))
				for i := range 3 {
					f.expect(t, 201, "POST", "/api/v1/push", string(pushBody([]byte(large))))
					f.expect(t, 200, "PUT", fmt.Sprint("/api/v1/kv/n/k", i), `{"forever":true,"value":`+large+`}`)
				}
				want := f.expect(t, 200, c.method, c.target, c.body)

				writing := 0
				for range clients {
					if f.stall(t, c.method, c.target, c.body, 0).pending > 0 {
						writing++
					}
				}
				if writing == 0 || writing > budget/smallResponse {
					t.Errorf("%d of %d responses are held", writing, clients)
				}

				time.Sleep(maxLag / 2)
				start := time.Now()
				got := f.expect(t, 200, c.method, c.target, c.body)
				if len(got) != len(want) || time.Since(start) > 2*maxLag { // the request may wait for both budgets
					t.Errorf("%d of %d bytes after %s", len(got), len(want), time.Since(start))
				}
			})
		})
	}
}

func TestUnreadPushResponsesUseSmallBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(o *options) { o.BodyMemory = 2 << 20 })
		f.expectEmptyBudgets(t)
		const item = `{"queue":"q","payload":1}`
		body := `{"items":[` + strings.Repeat(item+",", 599) + item + `]}`
		large := 0
		for range 20 {
			if f.stall(t, "POST", "/api/v1/push", body, 0).pending > smallResponse {
				large++
			}
		}
		if large != 1 {
			t.Errorf("%d large buffers are held", large)
		}
	})
}

func TestRequestThatGetsNoResponseMemoryStoresNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(o *options) { o.BodyMemory = 1 << 20 })

		operator := service.Client{Principal: service.Principal{Tenant: record.DefaultTenant}, Operator: true}
		for size := 1 << 20; size > smallResponse; size /= 2 { // other requests take all they can
			for reserved := true; reserved; {
				other, err := f.handler.opts.Service.Begin(t.Context(), operator, service.Request{})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(other.End)
				reserved = other.TryReserveResponse(size)
			}
		}

		f.expect(t, 429, "POST", "/api/v1/kv",
			`[{"op":"put","ns":"n","key":"k","value":1,"forever":true},{"op":"getPrefix","ns":"n","prefix":"k"}]`)
		f.checkNoProposals(t, "no memory for the response")
		f.expect(t, 201, "POST", "/api/v1/push", pushTo("q/p"))
		time.Sleep(evictionInterval)
	})
}

func TestSlowSendersDoNotDenyPromptRequests(t *testing.T) {
	for name, c := range map[string]struct {
		sent       func(size int) int
		age        time.Duration // how long the slow requests have stalled
		promptSize int
	}{
		"small push waits":       {sent: func(size int) int { return size - 1 }, promptSize: 40_000},
		"large push evicts":      {sent: func(size int) int { return size - 1 }, age: 2 * maxLag, promptSize: 2 << 20},
		"headers reserve little": {sent: func(int) int { return 1 }, promptSize: 300_000},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, func(o *options) { o.BodyMemory = 8 << 20 })
				f.expectEmptyBudgets(t)

				for size := 1 << 20; size > smallBody; size /= 2 {
					for range 8 {
						f.stall(t, "POST", "/api/v1/push", string(pushOfSize(size)), size-c.sent(size))
					}
				}

				time.Sleep(c.age)
				if w := f.pushEncoded("", bytes.NewReader(pushOfSize(c.promptSize))); w.Code != 201 {
					t.Errorf("%d %s", w.Code, w.Body)
				}
			})
		})
	}
}
