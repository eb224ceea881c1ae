package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/client"
	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/config"
	"queen/internal/node"
	"queen/internal/testutil/rounds"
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
	admin *adminclient.Client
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
	f.admin, err = adminclient.New(brokerhttp.Options{Address: address.String()})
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
	f.check(f.Configure(f.t.Context(), f.queue, map[string]any{option: value}))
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
	for _, want := range []client.PushResult{
		{Offsets: []int64{0, 1}, Duplicates: 2},
		{Offsets: []int64{2, 3}, Stored: 2}, // the second call has new IDs
	} {
		if got, err := f.Push(t.Context(), f.queue, batch...); !reflect.DeepEqual(got, want) || err != nil {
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
	if _, err := f.Pop(t.Context(), request); !brokerhttp.HasStatus(err, http.StatusServiceUnavailable) {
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
	rounds.Slow(t)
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
	page, err := f.admin.DeadLetters(t.Context(), adminclient.LetterFilter{Queue: f.queue}, 10)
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
		_, err := f.admin.Seek(ctx, "g", f.queue, "", protocol.SeekRequest{ToEnd: true})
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
		groups, err := f.admin.Group(t.Context(), "panics", "")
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
	token := "hunter2"
	opts := client.Options{Address: "a,http://user:hunter2@host", Token: token}
	c, err := client.New(opts)
	text := fmt.Sprintf("%v %+v %#v %v %+v %#v", c, c, c, opts, &opts, opts)
	if err != nil || strings.Contains(text, "hunter2") {
		t.Errorf("got %s (%v)", text, err)
	}
}

func TestAckChoosesARepeatedTransactionIDByItsOffset(t *testing.T) {
	f := newFixture(t)
	f.configure("dedupWindowSeconds", 0)
	for _, item := range items("0 1 2") {
		item.TxID = "same"
		_, err := f.Push(t.Context(), f.queue, item)
		f.check(err)
	}

	lease := f.expectPop("0 1 2")
	acks := lease.Acks(client.Completed)
	acks[2].Status = client.DeadLettered
	f.check(f.Ack(t.Context(), lease, acks...))
	page, err := f.admin.DeadLetters(t.Context(), adminclient.LetterFilter{Queue: f.queue}, 10)
	f.check(err)
	if payload, err := f.admin.DeadLetterPayload(t.Context(), page.Letters[0].ID); string(payload) != "2" {
		t.Errorf("the dead letter is %s (%v)", payload, err)
	}
}

func TestNewGroupStartsAtTheNewestRecordOnRequest(t *testing.T) {
	f := newFixture(t)
	request := client.PopRequest{Queue: f.queue, Group: "g", FromNewest: true}
	for want := range 2 {
		f.push("1")
		if lease, err := f.Pop(t.Context(), request); len(lease.Messages) != want || err != nil {
			t.Errorf("got %+v (%v), want %d message(s)", lease, err, want)
		}
	}
}

func TestConfigureConvertsDurations(t *testing.T) {
	f := newFixture(t)
	f.check(f.Configure(t.Context(), f.queue, map[string]any{"leaseTime": time.Minute, "retryDelay": time.Second}))
	for _, bad := range []map[string]any{{"leaseTime": time.Millisecond}, {"retryLimit": time.Second}, {"typo": 1}} {
		if err := f.Configure(t.Context(), f.queue, bad); err == nil {
			t.Errorf("%v was accepted", bad)
		}
	}

	queue, err := f.admin.Queue(t.Context(), f.queue)
	f.check(err)
	var got struct{ LeaseTime, RetryDelay int }
	if err := json.Unmarshal(queue.Options, &got); got.LeaseTime != 60 || got.RetryDelay != 1000 {
		t.Errorf("options: %s (%v)", queue.Options, err)
	}
}

func TestRequestGoesToTheNextNodeOnlyIfThatIsSafe(t *testing.T) {
	f := newFixture(t)
	crashing := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		f.broker.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	}))
	defer crashing.Close()
	connect := func() {
		var err error
		address := "127.0.0.1:1, " + crashing.URL + "," + os.Getenv("QUEEN_BROKER")
		f.Client, err = client.New(client.Options{Address: address, Warn: func(error) {}})
		f.check(err)
	}

	connect()
	f.push("1 2 3")
	connect()
	if lease, err := f.Pop(t.Context(), client.PopRequest{Queue: f.queue, Batch: 1, AutoAck: true}); err == nil {
		t.Errorf("got %+v, which hides the loss of the first message", lease)
	}
	f.expectPop("2 3")

	for _, bad := range []string{"a,", "https://a,b"} {
		if _, err := client.New(client.Options{Address: bad}); err == nil {
			t.Errorf("%s was accepted", bad)
		}
	}
}

func TestRequestThatWasNeverSentFailsAtOnceAndIsNotInDoubt(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	noToken := func(context.Context) (string, error) { return "", errors.New("no token") }
	for want, opts := range map[string]client.Options{
		"Options.CAFile": {Address: "https://127.0.0.1:1," + server.URL},
		"HTTPS client":   {Address: strings.Replace(os.Getenv("QUEEN_BROKER"), "http", "https", 1)},
		"no token":       {NewToken: noToken},
		"invalid header": {Token: "line\n"},
	} {
		c, err := client.New(opts)
		if err != nil {
			t.Fatal(err)
		}
		result, err := c.Push(t.Context(), "q", items("1")...)
		if result.Unknown || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: a push returned %+v (%v)", want, result, err)
		}
		if err := c.Consume(t.Context(), client.PopRequest{Queue: "q"}, nil); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: a consumer returned %v", want, err)
		}
	}
}

func TestOutageOfAHandlerMakesNoDeadLetterOfAGoodMessage(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, c := range []struct{ consumers, bad int }{{1, 0}, {4, 0}, {1, 1}, {4, 1}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			f := newFixture(t)
			batch := items(strings.Repeat("1 ", 80))
			for i := range batch {
				batch[i].Partition = fmt.Sprint(i % 8)
			}
			if c.bad > 0 {
				batch[0].Payload = []byte("0")
			}
			_, err := f.Push(t.Context(), f.queue, batch...)
			f.check(err)

			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			var handled atomic.Int64
			good := int64(len(batch) - c.bad)
			recovery := sync.OnceValue(func() time.Time { return time.Now().Add(2 * time.Second) })
			handle := func(_ context.Context, m client.Message) error {
				if m.Payload[0] == '0' || (handled.Load() >= 20 && time.Now().Before(recovery())) {
					return errors.New("failed")
				}
				if handled.Add(1) == good {
					stop()
				}
				return nil
			}
			var consumers sync.WaitGroup
			for range c.consumers {
				consumers.Go(func() { _ = f.Consume(ctx, client.PopRequest{Queue: f.queue, Partitions: 2}, handle) })
			}
			consumers.Wait()

			page, err := f.admin.DeadLetters(t.Context(), adminclient.LetterFilter{Queue: f.queue}, 100)
			if len(page.Letters) != c.bad || handled.Load() != good || err != nil {
				t.Errorf("%d handled, and %d dead letters (%v)", handled.Load(), len(page.Letters), err)
			}
		})
	}
}
