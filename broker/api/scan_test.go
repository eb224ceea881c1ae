package api

import (
	"context"
	"fmt"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// repeatJSON returns a list of n elements, without its brackets. Each # becomes the element's index.
func repeatJSON(n int, element string) string {
	elements := make([]string, n)
	for i := range elements {
		elements[i] = strings.ReplaceAll(element, "#", fmt.Sprint(i))
	}
	return strings.Join(elements, ",")
}

func (f *fixture) pushPartitions(t testing.TB, n int) {
	t.Helper()
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+repeatJSON(n, `{"queue":"q","partition":"#","payload":1}`)+`]}`)
}

// addGroups adds groups that start at the end of a queue.
func (f *fixture) addGroups(t testing.TB, tenant record.TenantID, queue string, n int) {
	for i := range n {
		pop := consume.Pop{Group: fmt.Sprint("g", i), Start: consume.FromNow, Batch: 1, Partitions: 1}
		f.run(t, 1, command.KindPop, command.Pop{Tenant: tenant, Queue: queue, Pop: pop}.Append(nil))
	}
}

// Long reads take turns (state.State.InTurn). Here other reads occupy all turns of the tenant, so
// each long read must wait. A waiting read must not block pushes or small reads, and must end when
// its client leaves.
func TestLongReadsWaitForTurnsAndEndWithTheirClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, withConsole)
		f.pushPartitions(t, 100)
		messages, _ := poppedMessages(t, f.do("GET", "/api/v1/pop/queue/q?consumerGroup=g&subscriptionMode=all", nil))
		f.ack(t, "dlq", messages[0].as("dlq"))
		f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+repeatJSON(manyQueues, `{"queue":"n.#","payload":1}`)+`]}`)

		var others sync.WaitGroup
		defer others.Wait()
		finish := make(chan struct{})
		defer close(finish)
		tenant := record.DefaultTenant
		for range runtime.GOMAXPROCS(0) {
			others.Go(func() {
				_ = f.st.InTurn(t.Context(), tenant, func() error { <-finish; return nil })
			})
		}
		synctest.Wait()

		entries := func(more string) string { return `{"entries":[` + repeatJSON(100, `{"queue":"q",`+more+`}`) + `]}` }
		acks := `{"acknowledgments":[` + repeatJSON(100, `{"transactionId":"#","partitionId":"1","status":"completed"}`) + `]}`

		for request, body := range map[string]string{
			"POST /api/v1/fetch":              entries(`"partition":"#"`),
			"POST /api/v1/fetch/offsets":      entries(`"partition":"#","timestamp":0`),
			"POST /api/v1/partitions/changed": entries(`"limit":1000`),
			"POST /api/v1/ack/batch":          acks,
			"GET /api/v1/pop?namespace=n":     "",
			"GET /api/v1/timers/q":            "",
			"GET /api/v1/dlq":                 "",
			"GET /api/v1/messages":            "",
			"GET /api/v1/messages/1/id":       "",
			"GET /api/v1/messages/" + record.ProxyTenant.String() + "/id": "",
			"GET /api/v1/console/messages?queue=q":                        "",
			"GET /api/v1/consumer-groups":                                 "",
			"GET /api/v1/consumer-groups/lagging":                         "",
			"GET /api/v1/consumer-groups/g":                               "",
			"GET /api/v1/resources/queues":                                "",
			"GET /api/v1/resources/queues/q":                              "",
			"GET /api/v1/resources/queues/q/depth":                        "",
			"GET /api/v1/resources/overview":                              "",
			"GET /api/v1/resources/namespaces":                            "",
			"GET /api/v1/resources/tasks":                                 "",
			"GET /api/v1/resources/partitions":                            "",
			"GET /api/v1/status":                                          "",
			"GET /api/v1/status/queues/q":                                 "",
		} {
			method, target, _ := strings.Cut(request, " ")
			ctx, leave := context.WithCancel(t.Context())
			w := httptest.NewRecorder()
			var client sync.WaitGroup
			client.Go(func() {
				f.handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, target, strings.NewReader(body)))
			})
			synctest.Wait()

			f.pushIDs(t, "other", request)
			f.expect(t, 200, "POST", "/api/v1/fetch", `{"entries":[{"queue":"q","partition":"other"}]}`)
			leave()
			client.Wait()
			if w.Code != 503 {
				t.Errorf("%s did not wait for a turn: %d %.100s", request, w.Code, w.Body)
			}
		}

		f.expect(t, 200, "GET", "/metrics/prometheus", "")
	})
}

func TestChangedLimitsThePartitionsThatItVisits(t *testing.T) {
	f := newFixture(t, nil)
	f.pushPartitions(t, maxChangedScan/maxFetchEntries+1)
	f.pushIDs(t, "9000", "late")
	const entry = `{"queue":"q","since":"2026-10-02T10:00:02Z"}`
	f.contains(t, 413, "POST partitions/changed", `{"entries":[`+repeatJSON(maxFetchEntries, entry)+`]}`, "split")
	f.contains(t, 200, "POST partitions/changed", `{"entries":[`+entry+`]}`, `"partitions":[{"name":"9000"`, `"next":null`)
}

func TestSearchForMessagesGivesUp(t *testing.T) {
	f := newFixture(t, nil)
	f.pushPartitions(t, maxMessageSteps/consume.MaxGroups+2)
	f.addGroups(t, record.DefaultTenant, "q", consume.MaxGroups)
	f.contains(t, 200, "GET messages?status=processing", "", `"messages":[]`, `"truncated":true`)
	text := f.contains(t, 200, "GET messages?status=processing&partition=7", "")
	if strings.Contains(text, "truncated") {
		t.Error(text)
	}
}

func TestFetchLimitsWhatItReadsWithoutReturningIt(t *testing.T) {
	const size = 2 << 20
	f := newFixture(t, nil)
	f.expect(t, 201, "POST", "/api/v1/push",
		`{"items":[{"queue":"q","payload":1},{"queue":"q","payload":"`+strings.Repeat("x", size)+`"}]}`)
	got := fetch(t, f, `{"entries":[`+repeatJSON(maxFetchEntries, `{"queue":"q","maxBytes":1}`)+`]}`)
	reads := 0
	for _, e := range got.Entries {
		reads += len(e.Records)
	}
	if reads < maxFetchRead/size || reads > maxFetchRead/size+1 || len(got.Entries) != maxFetchEntries {
		t.Errorf("%d entries, and %d reads of the append", len(got.Entries), reads)
	}
}

func TestPopOfLargeMessagesIsLimitedByBytes(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t, nil)
	item := `{"queue":"q","transactionId":"#","payload":"` + strings.Repeat("x", 2<<20) + `"}`
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+repeatJSON(9, item)+`]}`)
	for _, want := range []int{8, 1} {
		text := f.expect(t, 200, "GET", "/api/v1/pop/queue/q?autoAck=true", "")
		if got := strings.Count(text, `"deliveryAttempt":1,`); got != want {
			t.Errorf("%d messages, want %d", got, want)
		}
	}
}

func liveHeap() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestWaitingRequestsStayWithinTheirBudget(t *testing.T) {
	const budget = 4 << 20
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(o *options) { o.BodyMemory = budget })
		f.pushIDs(t, "other", "1")

		ctx, leave := context.WithCancel(t.Context())
		before := liveHeap()
		var responses []<-chan *httptest.ResponseRecorder
		for i := range 40 {
			entries := repeatJSON(maxFetchEntries, fmt.Sprintf(`{"queue":"q","partition":"%d-#"}`, i))
			responses = append(responses, startLongPoll(ctx, f, `{"maxWaitMs":30000,"entries":[`+entries+`]}`))
			synctest.Wait()
		}

		if held := liveHeap() - before; held > budget {
			t.Errorf("waiting fetches hold %d bytes", held)
		}
		if len(responses[0]) > 0 || len(responses[39]) == 0 || (<-responses[39]).Code != 429 {
			t.Error("the first fetch must wait, and the last one must get 429")
		}

		r := httptest.NewRequestWithContext(ctx, "GET", "/api/v1/pop/queue/empty?wait=true", nil)
		for i := range 8000 {
			r.Header.Add(fmt.Sprint("H", i), "")
		}
		w := httptest.NewRecorder()
		f.handler.ServeHTTP(w, r)
		if w.Code != 429 {
			t.Errorf("a pop with 8,000 headers: %d", w.Code)
		}
		if len(f.startPop(ctx, "/queue/empty?batch=1")) > 0 {
			t.Error("an ordinary pop must wait, even if the budget is in use")
		}

		leave()
		synctest.Wait()
		if used := f.handler.opts.Service.Stats().WaitingBytes; used != 0 {
			t.Errorf("%d bytes are still reserved", used)
		}
	})
}
