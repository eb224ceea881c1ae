package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/client"
	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/node"
)

// TestMain runs one broker for all tests and examples, at QUEEN_BROKER.
func TestMain(m *testing.M) {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp("", "queen-client")
	check(err)
	defer os.RemoveAll(dir)

	settings, err := config.FromEnv([]string{"QUEEN_RAFT_DIR=" + dir, "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1"})
	check(err)
	n, err := node.New(node.Options{Config: settings, Now: time.Now, Log: zerolog.Nop(), Fatal: check})
	check(err)
	check(n.Open(context.Background()))
	check(os.Setenv("QUEEN_BROKER", n.URL()))

	m.Run()
	check(n.Close(context.Background()))
}

var queues atomic.Int64

// fixture is a new queue, and a client that reaches the broker through a proxy.
type fixture struct {
	*client.Client
	t     *testing.T
	queue string
	// intercept, if set, handles the next request instead of the broker.
	intercept atomic.Pointer[http.HandlerFunc]
	broker    http.Handler
	warnings  chan error
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	// The name needs escaping in a path.
	f := &fixture{t: t, queue: fmt.Sprint("a/b?%:", queues.Add(1)), warnings: make(chan error, 1000)}
	address, err := url.Parse(os.Getenv("QUEEN_BROKER"))
	f.check(err)
	f.broker = httputil.NewSingleHostReverseProxy(address)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if intercept := f.intercept.Swap(nil); intercept != nil {
			(*intercept)(w, r)
			return
		}
		f.broker.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)

	f.Client, err = client.New(client.Options{Address: proxy.URL, Warn: func(err error) { f.warnings <- err }})
	f.check(err)
	return f
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) onNextRequest(handle http.HandlerFunc) { f.intercept.Store(&handle) }

// loseNextResponse closes the connection of the next request, after the broker has applied it.
func (f *fixture) loseNextResponse() {
	f.onNextRequest(func(_ http.ResponseWriter, r *http.Request) {
		f.broker.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	})
}

func items(payloads string) (list []client.Item) {
	for payload := range strings.FieldsSeq(payloads) {
		list = append(list, client.Item{Payload: []byte(payload)})
	}
	return list
}

func (f *fixture) push(payloads string) {
	f.t.Helper()
	_, err := f.Push(f.t.Context(), f.queue, items(payloads)...)
	f.check(err)
}

func (f *fixture) configure(option string, value any) {
	f.t.Helper()
	_, err := f.Configure(f.t.Context(), f.queue, map[string]any{option: value})
	f.check(err)
}

// expectPop checks the payloads that the default group gets next.
func (f *fixture) expectPop(want string) client.Lease {
	f.t.Helper()
	lease, err := f.Pop(f.t.Context(), client.PopRequest{Queue: f.queue})
	f.check(err)
	var got []string
	for _, m := range lease.Messages {
		got = append(got, string(m.Payload))
	}
	if strings.Join(got, " ") != want {
		f.t.Fatalf("popped %q, want %q", got, want)
	}
	return lease
}

func TestRetriedPushStoresItemsWithoutIDsOnce(t *testing.T) {
	f := newFixture(t)
	batch := items("1 1.0")
	f.loseNextResponse()
	for _, want := range []client.PushResult{{Duplicates: 2}, {Stored: 2}} { // the second call has new IDs
		if got, err := f.Push(t.Context(), f.queue, batch...); got != want || err != nil {
			t.Fatalf("got %+v (%v), want %+v", got, err, want)
		}
	}
	f.expectPop("1 1.0 1 1.0")
}

func TestPushIsNotRetriedWithoutDeduplication(t *testing.T) {
	f := newFixture(t)
	f.configure("dedupWindowSeconds", 0)
	f.loseNextResponse()
	if result, err := f.Push(t.Context(), f.queue, items("1")...); err == nil || !result.Unknown {
		t.Fatalf("got %+v (%v), want an unknown outcome", result, err)
	}
	f.expectPop("1")
}

func TestBadItemStoresNothing(t *testing.T) {
	f := newFixture(t)
	for _, bad := range []client.Item{
		{},
		{Payload: []byte(`1},{"queue":"other","payload":2`)},
		{Payload: []byte("1"), TxID: "\xff"},
		{Payload: []byte("1"), Partition: "\xff"},
		{Payload: []byte("1"), Partition: strings.Repeat("p", 5000)},
	} {
		if result, err := f.Push(t.Context(), f.queue, append(items("1"), bad)...); err == nil || result.Unknown {
			t.Errorf("%.40q: got %+v (%v), want a refusal", bad, result, err)
		}
	}
	f.expectPop("")
}

func TestPopWithAutoAckIsNeverRepeated(t *testing.T) {
	f := newFixture(t)
	f.push("1 2 3") // leaves an idle connection, on which net/http would repeat a GET
	request := client.PopRequest{Queue: f.queue, Batch: 1, AutoAck: true}
	f.loseNextResponse()
	if lease, err := f.Pop(t.Context(), request); err == nil {
		t.Fatalf("got %+v, which hides the loss of the first message", lease)
	}

	f.onNextRequest(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	if _, err := f.Pop(t.Context(), request); !client.HasStatus(err, http.StatusServiceUnavailable) {
		t.Fatalf("got %v, want the 503", err)
	}
	f.expectPop("2 3")
}

func TestPopAckAndFetchAreRetried(t *testing.T) {
	f := newFixture(t)
	f.push("1 2")
	f.onNextRequest(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	lease := f.expectPop("1 2")

	f.loseNextResponse()
	f.check(f.Ack(t.Context(), lease, lease.Acks(client.Completed)...))
	if err := f.Ack(t.Context(), lease, lease.Acks(client.Failed)...); !errors.Is(err, client.ErrAckRejected) {
		t.Errorf("failing a completed message: %v", err)
	}
	if err := f.Extend(t.Context(), lease, time.Minute); !errors.Is(err, client.ErrLeaseEnded) {
		t.Errorf("extending a completed lease: %v", err)
	}

	f.loseNextResponse()
	results, err := f.Fetch(t.Context(), client.FetchRequest{Entries: []client.FetchEntry{{Queue: f.queue}}})
	if err != nil || len(results[0].Records) != 2 || len(f.warnings) != 3 {
		t.Errorf("got %+v (%v) and %d warnings, want 2 records and 3", results, err, len(f.warnings))
	}
}

func TestConsumeKeepsOrderAfterFailureAndGivesBackTheRest(t *testing.T) {
	f := newFixture(t)
	f.configure("retryLimit", 1)
	f.push("1 2 3 4 5")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	handled := ""
	err := f.Consume(ctx, client.PopRequest{Queue: f.queue}, func(ctx context.Context, m client.Message) error {
		handled += string(m.Payload)
		if strings.HasSuffix(handled, "44") { // a second failure would make it a dead letter
			stop()
			return ctx.Err()
		}
		if m.Offset%2 == 1 {
			return errors.New("even")
		}
		return nil
	})
	if handled != "122344" || !errors.Is(err, context.Canceled) || len(f.warnings) != 3 {
		t.Errorf("handled %s, and ended with %v and %d warnings", handled, err, len(f.warnings))
	}

	f.expectPop("4 5")
	page, err := f.DeadLetters(t.Context(), client.LetterFilter{Queue: f.queue}, 10)
	if err != nil || page.Total != 1 {
		t.Errorf("got %+v (%v), want one dead letter", page, err)
	}
}

func TestConsumeInterruptsHandlerThatHasLostItsLease(t *testing.T) {
	f := newFixture(t)
	f.push("1 2")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	var cause error
	request := client.PopRequest{Queue: f.queue, Group: "g", LeaseTime: time.Second}
	err := f.Consume(ctx, request, func(handling context.Context, _ client.Message) error {
		_, err := f.Seek(ctx, "g", f.queue, "", protocol.SeekRequest{ToEnd: true})
		f.check(err)
		<-handling.Done()
		cause = context.Cause(handling)
		stop()
		return nil
	})
	if !errors.Is(cause, client.ErrLeaseEnded) || !errors.Is(err, context.Canceled) {
		t.Errorf("the handler ended with %v, and Consume with %v", cause, err)
	}
}

func TestPanicKeepsTheAcksOfEarlierMessages(t *testing.T) {
	f := newFixture(t)
	f.push("1 2")
	defer func() {
		cause := recover()
		groups, err := f.Group(t.Context(), "panics", "")
		f.check(err)
		if lag := *groups[f.queue].Partitions[0].OffsetLag; cause != "crash" || lag != 1 {
			t.Errorf("got the panic %v and a lag of %d, want 1", cause, lag)
		}
	}()

	request := client.PopRequest{Queue: f.queue, Group: "panics"}
	f.check(f.Consume(t.Context(), request, func(_ context.Context, m client.Message) error {
		if m.Offset == 1 {
			panic("crash")
		}
		return nil
	}))
}

func TestPayloadOfKafkaRecordIsItsValue(t *testing.T) {
	f := newFixture(t)
	for _, value := range []string{`,"value":[1.0]`, `,"text":"hello"`, `,"valueBase64":"/wA="`, ""} {
		f.push(`{"kafka":1,"timestamp":5` + value + "}")
	}
	f.expectPop("[1.0] hello \xff\x00 null")
}

func TestRedirectToAnotherServerFailsAtOnce(t *testing.T) {
	f := newFixture(t)
	f.onNextRequest(http.RedirectHandler("https://elsewhere", http.StatusPermanentRedirect).ServeHTTP)
	if result, err := f.Push(t.Context(), f.queue, items("1")...); err == nil || result.Unknown {
		t.Errorf("got %+v (%v), want a refusal", result, err)
	}
}

func TestPrintedClientHasNoSecret(t *testing.T) {
	c, err := client.New(client.Options{Address: "http://user:hunter2@host", Token: "hunter2"})
	if text := fmt.Sprintf("%v %+v %#v", c, c, c); err != nil || strings.Contains(text, "hunter2") {
		t.Errorf("got %s (%v)", text, err)
	}
}
