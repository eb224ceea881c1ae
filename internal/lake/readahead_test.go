package lake

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/stages/record"
	"queen/upload/s3client"
)

const (
	requestTime = 25 * time.Millisecond
	smallStart  = record.Micros(1791007200000000)
)

// smallWindows returns a lake whose windows last a second, and have one record in each partition.
func smallWindows(t *testing.T, queues, windows int, partitions ...string) memStore {
	m := memStore{}
	for i := range queues * windows {
		k := i%windows + 1
		w := Manifest{Queue: fmt.Sprint("q", i/windows), K: uint64(k), Compression: "none", Layout: "per-partition"}
		w.Start = smallStart + record.Micros(k)*1e6
		w.End = w.Start + 1e6

		var texts []string
		for _, p := range partitions {
			texts = append(texts, fmt.Sprintf(`{"partition":%q,"offset":%d,"transactionId":"t","ts":%q,"payload":%d}`+"\n",
				p, k, FormatTime(w.Start), i))
		}
		m.addWindow(t, w, texts...)
	}
	return m
}

// distantStore takes requestTime to open an object, and counts the requests.
type distantStore struct {
	Store
	denied   string // keys with this text cannot be read, unless it is empty
	requests atomic.Int64
}

func (s *distantStore) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	s.requests.Add(1)
	select {
	case <-time.After(requestTime):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if s.denied != "" && strings.Contains(key, s.denied) {
		return nil, errors.New("denied")
	}
	return s.Store.Open(ctx, key)
}

type command func(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error)

func catWith(f Filter) command {
	return func(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error) {
		return Cat(ctx, store, o, f, to)
	}
}

// printWindows reads a lake as a replay does.
func printWindows(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error) {
	queues, summary, err := Windows(ctx, store, o, record.Beginning, Never)
	defer Expect(store, PlanEach(queues, Queue.Plan))()
	for _, q := range queues {
		err = errors.Join(err, q.Err)
		for _, w := range q.Windows {
			err = errors.Join(err, ReadWindow(ctx, store, o, w, func(_ int64, row Row) error {
				_, err := to.Write(appendLine(nil, row))
				return err
			}))
		}
	}
	return summary, err
}

func readingCommands() map[string]command {
	return map[string]command{
		"ls":                 printList,
		"stats":              printStats,
		"cat":                catWith(Filter{}),
		"cat of a partition": catWith(Filter{Partition: "a b"}),
		"cat of a range":     catWith(Filter{From: new(smallStart + 2e6), To: new(smallStart + 90e6)}),
		"replay":             printWindows,
	}
}

// run returns all that a command has printed and returned, and how long it took.
func (c command) run(t *testing.T, store Store) (string, time.Duration) {
	var out strings.Builder
	began := time.Now()
	summary, err := c(t.Context(), store, Options{Prefix: "queen"}, &out)
	return fmt.Sprintf("%s%+v\nerror: %v", &out, summary, err), time.Since(began)
}

func TestCommandsOverlapTheirRequests(t *testing.T) {
	for shape, m := range map[string]memStore{
		"one queue":   smallWindows(t, 1, 100, "a", "a b", "a-b"), // their keys sort in another order
		"many queues": smallWindows(t, 50, 3, "a b"),
	} {
		for name, c := range readingCommands() {
			synctest.Test(t, func(t *testing.T) {
				plain, ahead := &distantStore{Store: m}, &distantStore{Store: m}
				want, before := c.run(t, plain)
				got, after := c.run(t, NewReadAhead(ahead))
				if got != want || !strings.HasSuffix(got, "<nil>") {
					t.Errorf("%s, %s: got\n%s\nwant\n%s", name, shape, got, want)
				}
				if after > before/10 || ahead.requests.Load() > plain.requests.Load() {
					t.Errorf("%s, %s: %d requests in %v, and without reading ahead %d in %v",
						name, shape, ahead.requests.Load(), after, plain.requests.Load(), before)
				}
			})
		}
	}
}

func TestErrorIsReportedAtItsPlace(t *testing.T) {
	m := smallWindows(t, 2, 40, "a b")
	for _, denied := range []string{"0000000023.json", "w-0000000023", "queue=q1/"} {
		for name, c := range readingCommands() {
			synctest.Test(t, func(t *testing.T) {
				want, _ := c.run(t, &distantStore{Store: m, denied: denied})
				if got, _ := c.run(t, NewReadAhead(&distantStore{Store: m, denied: denied})); got != want {
					t.Errorf("%s without %s: got\n%s\nwant\n%s", name, denied, got, want)
				}
			})
		}
	}
}

// limitedBucket answers SlowDown to a GET while it serves limit others.
type limitedBucket struct {
	memStore
	client   *s3client.Client
	limit    int64
	inFlight atomic.Int64
}

func newLimitedBucket(t *testing.T, m memStore, limit int64) *limitedBucket {
	b := &limitedBucket{memStore: m, limit: limit}
	var servers sync.WaitGroup
	dial := func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		servers.Go(func() { b.serve(server) })
		return client, nil
	}

	var err error
	b.client, err = s3client.New(s3client.Options{
		Endpoint: "http://store.test", Region: "us-east-1", Bucket: "lake", AccessKey: "k", SecretKey: "s",
		PathStyle: true, Dial: dial,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(servers.Wait)
	t.Cleanup(b.client.Close)
	return b
}

func (b *limitedBucket) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.client.Open(ctx, key)
}

func (b *limitedBucket) serve(conn net.Conn) {
	defer conn.Close()
	for in := bufio.NewReader(conn); ; {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}

		status, body := http.StatusServiceUnavailable, []byte("<Error><Code>SlowDown</Code></Error>")
		if b.inFlight.Add(1) <= b.limit {
			time.Sleep(requestTime)
			status, body = http.StatusOK, b.memStore[strings.TrimPrefix(r.URL.Path, "/lake/")]
		}
		b.inFlight.Add(-1)
		fmt.Fprintf(conn, "HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)
	}
}

func TestThrottlingOnlySlowsACommandDown(t *testing.T) {
	m := smallWindows(t, 1, 100, "a")
	cat := catWith(Filter{})
	synctest.Test(t, func(t *testing.T) {
		want, sequential := cat.run(t, &distantStore{Store: m})
		got, took := cat.run(t, NewReadAhead(newLimitedBucket(t, m, 4)))
		if got != want || took > sequential*2/3 {
			t.Errorf("took %v, and %v without reading ahead:\n%s", took, sequential, got)
		}

		got, took = cat.run(t, NewReadAhead(newLimitedBucket(t, m, 0)))
		if !strings.Contains(got, "SlowDown") || took > 25*time.Second {
			t.Errorf("a store that always refuses, after %v: %s", took, got)
		}
	})
}

func TestReadAheadIsBounded(t *testing.T) {
	for name, c := range map[string]struct{ size, requests int64 }{
		"by the number of objects": {size: 1, requests: 32},
		"by their bytes":           {size: 2 << 20, requests: 8},
		"to small objects":         {size: 128 << 20, requests: 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := memStore{}
			var objects []Object
			for i := range 100 {
				objects = append(objects, Object{Key: fmt.Sprint(i), Size: c.size})
				m[fmt.Sprint(i)] = []byte("x")
			}
			store := &distantStore{Store: m}
			ahead := NewReadAhead(store)
			defer Expect(ahead, objects)()

			text, err := ReadText(t.Context(), ahead, "0")
			time.Sleep(time.Hour) // as if nobody read the command's output
			if string(text) != "x" || err != nil || store.requests.Load() != c.requests {
				t.Errorf("%s: %d requests: %q, %v", name, store.requests.Load(), text, err)
			}
		})
	}
}

func TestWrongPlanChangesNoResult(t *testing.T) {
	m := memStore{"grown": []byte("longer than listed"), "a": []byte("a"), "b": []byte("b"), "empty": {}}
	ahead := NewReadAhead(m)
	defer Expect(ahead, []Object{{Key: "a", Size: 1}, {Key: "gone"}, {Key: "empty"}, {Key: "grown", Size: 3}})()
	for _, key := range slices.Repeat([]string{"grown", "b", "empty", "gone", "a"}, 2) {
		text, err := ReadText(t.Context(), ahead, key)
		if string(text) != string(m[key]) || IsNotFound(err) != (key == "gone") {
			t.Errorf("%s: %q, %v", key, text, err)
		}
	}
}

// closedPipe fails like the input of `head` that has exited.
type closedPipe struct{}

func (closedPipe) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func TestCommandThatStopsEarlyStopsItsRequests(t *testing.T) {
	m := smallWindows(t, 1, 200, strings.Repeat("p", 2000)) // 32 records fill the output's buffer
	synctest.Test(t, func(t *testing.T) {
		store := &distantStore{Store: m}
		_, err := Cat(t.Context(), NewReadAhead(store), Options{Prefix: "queen"}, Filter{}, closedPipe{})
		time.Sleep(time.Hour)
		if !errors.Is(err, io.ErrClosedPipe) || store.requests.Load() > 100 {
			t.Errorf("%d requests: %v", store.requests.Load(), err)
		}
	})
}

func TestGCOutlastsThrottlingWhileItMakesProgress(t *testing.T) {
	files := slices.Repeat([]TableFile{{Kind: ListFile}}, 100)
	for limit, want := range map[int64]int64{4: 100, 0: 0} {
		synctest.Test(t, func(t *testing.T) {
			var inFlight, removed atomic.Int64
			err := deleteFiles(t.Context(), files, func(context.Context, string) error {
				if inFlight.Add(1) > limit {
					inFlight.Add(-1)
					time.Sleep(10 * time.Second) // the client's attempts
					return &s3client.Error{Status: http.StatusServiceUnavailable, Retryable: true}
				}
				time.Sleep(requestTime)
				inFlight.Add(-1)
				removed.Add(1)
				return nil
			})
			if removed.Load() != want || (err == nil) != (want > 0) {
				t.Errorf("with %d requests at once, gc removed %d files: %v", limit, removed.Load(), err)
			}
		})
	}
}
