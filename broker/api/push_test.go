package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"testing"

	"queen/broker/command"
	"queen/broker/service"
	"queen/internal/testutil/rounds"
)

// pushResult is one element of the response to a push.
type pushResult struct {
	Index         int
	MessageID     string `json:"message_id"`
	TransactionID string `json:"transaction_id"`
	QueueName     string
	Status        string
	Offset        int64
}

// A push that exceeds the size limit of a raft entry is rejected as a whole.
func TestPushEncodedLimit(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t, func(o *options) { o.MaxBody = command.MaxEntry })
	wrapper := len(pushBody([]byte(`""`)))
	w := f.do("POST", "/api/v1/push", pushBody([]byte(`"`+strings.Repeat("x", command.MaxEntry-wrapper)+`"`)))
	if w.Code != http.StatusRequestEntityTooLarge || !strings.Contains(w.Body.String(), `"code":"payload_too_large"`) {
		t.Errorf("%d %.200s", w.Code, w.Body)
	}
	f.checkNoProposals(t, "too large")
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push",
		string(pushBody([]byte(`"`+strings.Repeat("x", command.MaxEntry-wrapper-200)+`"`))))
}

// A push may have the maximum number of partitions, even though its response then takes several
// writes.
func TestPushLarge(t *testing.T) {
	f, n := newFixture(t, nil), rounds.Of(service.MaxPushRecords, 10_000)
	resp := f.expect(t, http.StatusCreated, "POST", "/api/v1/push", manyPartitions(n))
	var all []pushResult
	if err := json.Unmarshal([]byte(resp), &all); err != nil || len(all) != n {
		t.Fatalf("%d elements, %v", len(all), err)
	}
	for i, p := range all {
		if p.Index != i || p.Status != "queued" || p.Offset != 0 || p.TransactionID != p.MessageID ||
			(i > 0 && p.MessageID <= all[i-1].MessageID) {
			t.Fatalf("element %d is %+v", i, p)
		}
	}
	if f.proposed != 1 {
		t.Errorf("%d commands for one push", f.proposed)
	}
}

// A push is stale if the queue's settings changed after the push was prepared. It has then stored
// nothing, and is prepared again with the same ids.
func TestStalePushIsRetried(t *testing.T) {
	f := newFixture(t, nil)
	f.stale = 2
	resp := f.expect(t, http.StatusCreated, "POST", "/api/v1/push", string(pushBody([]byte("1"))))
	if !strings.Contains(resp, `"offset":0`) || f.proposed != 3 {
		t.Errorf("%d proposals, %s", f.proposed, resp)
	}
}

// After a stale result, the push waits until this node has applied something new. It does not
// repeat the command in a loop, and the wait ends with the request.
func TestPushStaleWaits(t *testing.T) {
	f := newFixture(t, nil)
	f.stale, f.skipApply = 1<<30, true

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan *httptest.ResponseRecorder, 1)
	go func() {
		w := httptest.NewRecorder()
		f.handler.ServeHTTP(w,
			httptest.NewRequestWithContext(ctx, "POST", "/api/v1/push", bytes.NewReader(pushBody([]byte("1")))))
		done <- w
	}()

	tries := func() int { f.mu.Lock(); defer f.mu.Unlock(); return f.proposed }
	for tries() == 0 {
		runtime.Gosched()
	}
	for range 1000 { // give a busy loop time to retry
		runtime.Gosched()
	}
	if n := tries(); n != 1 {
		t.Errorf("%d tries while nothing was applied", n)
	}

	f.mu.Lock()
	_, err := f.apply(command.KindTick, nil)
	f.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	for tries() < 2 {
		runtime.Gosched()
	}

	cancel()
	if w := <-done; w.Code != http.StatusServiceUnavailable ||
		!strings.Contains(w.Body.String(), `"code":"timeout"`) {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

// Transaction ids and names are accepted up to their limits, with escapes.
func TestPushLimits(t *testing.T) {
	f := newFixture(t, nil)
	tx := strings.Repeat("é", 32_767) + "x" // 65,535 bytes
	name := strings.Repeat("n", 200)
	body := fmt.Sprintf(`{"items":[{"queue":%q,"partition":%q,"payload":1,"transactionId":"\u0041%s"}]}`,
		name, strings.Repeat("p", 211), tx[1+1:])
	resp := f.expect(t, http.StatusCreated, "POST", "/api/v1/push", body)
	var all []pushResult
	if err := json.Unmarshal([]byte(resp), &all); err != nil || all[0].TransactionID != "A"+tx[2:] ||
		all[0].QueueName != name {
		t.Errorf("%.300s: %v", resp, err)
	}
}

// Concurrent pushes get unique ids, and offsets without gaps.
func TestPushConcurrent(t *testing.T) {
	f := newFixture(t, nil)
	const clients, rounds = 8, 20
	responses := make([][]pushResult, clients)

	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			for range rounds {
				w := f.do("POST", "/api/v1/push",
					[]byte(`{"items":[{"queue":"q","payload":1},{"queue":"q","payload":2}]}`))
				var got []pushResult
				if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || len(got) != 2 ||
					got[1].Offset != got[0].Offset+1 {
					t.Errorf("%d %s", w.Code, w.Body)
				}
				responses[c] = append(responses[c], got...)
			}
		})
	}
	wg.Wait()

	ids, offsets := map[string]bool{}, map[int64]bool{}
	for _, list := range responses {
		for _, p := range list {
			ids[p.MessageID], offsets[p.Offset] = true, true
		}
	}
	if want := clients * rounds * 2; len(ids) != want || len(offsets) != want || !offsets[0] ||
		!offsets[int64(want-1)] {
		t.Errorf("%d ids, %d offsets", len(ids), len(offsets))
	}
}

// BenchmarkPush100 pushes 100 messages of about 250 bytes through handler and state, without raft.
func BenchmarkPush100(b *testing.B) {
	f := newFixture(b, nil)
	message := `{"queue":"orders","partition":"c1","payload":` + orderPayload + `}`
	body := []byte(`{"items":[` + strings.Repeat(message+",", 99) + message + `]}`)
	b.ReportAllocs()
	for b.Loop() {
		if w := f.do("POST", "/api/v1/push", body); w.Code != http.StatusCreated {
			b.Fatal(w.Code, w.Body)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/100, "ns/msg")
}
