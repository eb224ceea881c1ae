package api

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/klauspost/compress/zstd"

	"queen/internal/testutil/hostile"
)

// pushOfSize returns a valid push of exactly n bytes.
func pushOfSize(n int) []byte {
	body := pushBody([]byte("1"))
	return append(body, bytes.Repeat([]byte(" "), n-len(body))...)
}

func (f *fixture) pushEncoded(encoding string, body io.Reader) *httptest.ResponseRecorder {
	r := httptest.NewRequest("POST", "/api/v1/push", body)
	r.Header.Set("Content-Encoding", encoding)
	w := httptest.NewRecorder()
	f.handler.ServeHTTP(w, r)
	return w
}

func compress(t *testing.T, encoding string, body []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	var w io.WriteCloser = gzip.NewWriter(&out)
	if encoding == "zstd" {
		w, _ = zstd.NewWriter(&out, zstd.WithWindowSize(128<<10))
	}
	_, err := w.Write(body)
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func TestBodyBudget(t *testing.T) { synctest.Test(t, testBodyBudget) }

func testBodyBudget(t *testing.T) {
	f := newFixture(t, func(o *options) { o.BodyMemory = 1 << 20 })
	stalled, client := io.Pipe()
	done := make(chan int)
	go func() { done <- f.pushEncoded("", stalled).Code }()

	send := func(b []byte) {
		if _, err := client.Write(b); err != nil {
			t.Fatal(err)
		}
	}

	expect := func(size, want int) {
		t.Helper()
		body := pushOfSize(size)
		for encoding, body := range map[string][]byte{"": body, "gzip": compress(t, "gzip", body)} {
			w := f.pushEncoded(encoding, bytes.NewReader(body))
			if w.Code != want || (w.Header().Get("Retry-After") != "") != (want == 429) {
				t.Errorf("%d bytes, encoding %q: %d %v %s", size, encoding, w.Code, w.Header(), w.Body)
			}
		}
	}

	send(pushOfSize(400 << 10)) // the stalled request now holds 512 KiB
	expect(256<<10, 201)
	expect(257<<10, 429)

	send(bytes.Repeat([]byte(" "), 1<<20)) // a request may exceed the budget if no other holds memory
	expect(smallBody, 201)
	expect(2*smallBody, 429)

	client.Close()
	if status, used := <-done, f.handler.opts.Service.Stats().BodyBytes; status != 201 || used != 0 {
		t.Errorf("status %d, %d bytes are still reserved", status, used)
	}
}

func TestContentEncoding(t *testing.T) {
	const limit = 100_000
	f := newFixture(t, func(o *options) { o.MaxBody = limit })
	expect := func(encoding string, body []byte, status int, text string) {
		t.Helper()
		before := f.proposed
		w := f.pushEncoded(encoding, bytes.NewReader(body))
		if w.Code != status || !strings.Contains(w.Body.String(), text) || (status != 201 && f.proposed != before) {
			t.Errorf("%s: got %d %s, want %d %s", encoding, w.Code, w.Body, status, text)
		}
	}

	for _, encoding := range []string{"gzip", "zstd"} {
		valid := compress(t, encoding, pushOfSize(limit))
		expect(encoding, compress(t, encoding, pushOfSize(limit+1)), 413, "QUEEN_MAX_BODY_BYTES")
		expect(encoding, valid[:len(valid)-1], 400, "cannot decode")
		expect(encoding, pushOfSize(100), 400, "cannot decode")

		bomb := bytes.Repeat(compress(t, encoding, make([]byte, 1<<20)), 40)
		hostile.Bounded(t, 4<<20, 1, func() { expect(encoding, bomb, 413, "QUEEN_MAX_BODY_BYTES") })
		for range maxDecoders { // every decoder works after an error
			expect(strings.ToUpper(encoding), valid, 201, "queued")
		}
	}

	// This zstd frame asks for a window of 256 MiB.
	expect("zstd", []byte("\x28\xb5\x2f\xfd\x00\x90\x01\x00\x00"), 400, "window")
	// This frame is a single segment of 256 MiB, which needs a window of that size.
	expect("zstd", []byte("\x28\xb5\x2f\xfd\xa0\x00\x00\x00\x10\x01\x00\x00"), 400, "window")

	expect("identity", pushOfSize(100), 201, "queued")
	expect("br", pushOfSize(100), 415, "unsupported_encoding")
	expect("gzip, gzip", pushOfSize(100), 415, "unsupported_encoding")
}

// pushTo returns a push with one record for each "queue/partition".
func pushTo(targets ...string) string {
	var items []string
	for _, target := range targets {
		queue, partition, _ := strings.Cut(target, "/")
		items = append(items, fmt.Sprintf(`{"queue":%q,"partition":%q,"payload":1}`, queue, partition))
	}
	return `{"items":[` + strings.Join(items, ",") + `]}`
}

func TestQueuesPerPushAreLimited(t *testing.T) {
	f := newFixture(t, nil)
	var targets []string
	for i := range maxPushQueues + 1 {
		targets = append(targets, fmt.Sprint(i, "/p"))
	}
	f.expect(t, 413, "POST", "/api/v1/push", pushTo(targets...))
	f.checkNoProposals(t, "too many queues")
	f.expect(t, 201, "POST", "/api/v1/push", pushTo(targets[1:]...))
}

func TestTotalQueuesAndPartitionsAreLimited(t *testing.T) {
	f := newFixture(t, func(o *options) { o.MaxQueues, o.MaxPartitions = 2, 3 })
	f.expect(t, 409, "POST", "/api/v1/push", pushTo("a/1", "b/1", "c/1"))
	f.expect(t, 409, "POST", "/api/v1/push", pushTo("a/1", "a/2", "a/3", "a/4"))
	f.checkNoProposals(t, "over the limit")
	for range 2 {
		f.expect(t, 201, "POST", "/api/v1/push", pushTo("a/1", "a/2", "b/1"))
	}
	f.expect(t, 409, "POST", "/api/v1/push", pushTo("b/2"))
	f.expect(t, 409, "POST", "/api/v1/configure", `{"queue":"c"}`)
	f.expect(t, 200, "POST", "/api/v1/configure", `{"queue":"a"}`)
	f.expect(t, 200, "DELETE", "/api/v1/resources/queues/a", "")
	f.expect(t, 201, "POST", "/api/v1/push", pushTo("c/1", "b/2"))
}

func TestEachGroupCountsThePartitionsAgain(t *testing.T) {
	f := newFixture(t, func(o *options) { o.MaxQueues, o.MaxPartitions = 1, 5 })
	f.expect(t, 201, "POST", "/api/v1/push", pushTo("a/1", "a/2"))
	f.expect(t, 204, "GET", "/api/v1/pop/queue/a?consumerGroup=g&subscriptionMode=new", "")
	f.expect(t, 204, "GET", "/api/v1/pop/queue/a?consumerGroup=h&subscriptionMode=new", "")
	f.expect(t, 409, "GET", "/api/v1/pop/queue/a?consumerGroup=i&subscriptionMode=new", "")
	f.expect(t, 409, "GET", "/api/v1/pop/queue/b", "")
	f.expect(t, 409, "POST", "/api/v1/push", pushTo("a/3"))
	f.expect(t, 409, "POST", "/api/v1/timers", strings.Replace(operations(scheduleOp("t", 0, "1")), `"q"`, `"a"`, 1))
	f.expect(t, 200, "DELETE", "/api/v1/consumer-groups/h", "")
	f.expect(t, 201, "POST", "/api/v1/push", pushTo("a/3"))
}

func TestPushToManyPartitionsWithManyGroupsIsLimited(t *testing.T) {
	f := newFixture(t, nil)
	var targets []string
	for i := range 1001 {
		targets = append(targets, fmt.Sprint("q/", i))
	}
	for i := range maxPushCursors / 1000 {
		f.expect(t, 204, "GET", fmt.Sprint("/api/v1/pop/queue/q?consumerGroup=", i), "")
	}
	f.expect(t, 413, "POST", "/api/v1/push", pushTo(targets...))
	f.expect(t, 201, "POST", "/api/v1/push", pushTo(targets[1:]...))
}

// Fifty pushes go to ten queues, five to each. Whichever three queues are created first, their 15
// pushes succeed and all other pushes fail.
func TestQueueLimitIsExactForConcurrentPushes(t *testing.T) {
	f := newFixture(t, func(o *options) { o.MaxQueues = 3 })
	var stored atomic.Int64
	var clients sync.WaitGroup
	for i := range 50 {
		clients.Go(func() {
			if f.do("POST", "/api/v1/push", []byte(pushTo(fmt.Sprint(i%10, "/p")))).Code == http.StatusCreated {
				stored.Add(1)
			}
		})
	}
	clients.Wait()
	if stored.Load() != 15 {
		t.Errorf("%d pushes succeeded, want 15", stored.Load())
	}
}

// A request may take a few times the size of its body: the buffer that doubles as it fills, and a
// copy of a value.
func TestCraftedBodyTakesLimitedMemory(t *testing.T) {
	f := newFixture(t, nil)
	fields := repeatJSON(20_000, `"#":0`)
	long := `"` + strings.Repeat("\x7f", 200_000) + `"` // quoting makes it four times as long
	for name, c := range map[string]struct {
		path, body string
		status     int
	}{
		"unknown options": {"configure", `{"queue":"q","options":{` + fields + `}}`, 400},
		"unknown fields":  {"configure", `{"queue":"q",` + fields + `}`, 400},
		"option value":    {"configure", `{"queue":"q","retentionSinkHold":` + long + `}`, 400},
		"KV operation":    {"kv", `[{"op":` + long + `}]`, 400},
	} {
		t.Run(name, func(t *testing.T) {
			hostile.Bounded(t, len(c.body), 8, func() { f.contains(t, c.status, "POST "+c.path, c.body) })
		})
	}
}
