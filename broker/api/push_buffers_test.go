package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"weak"

	"queen/broker/command"
)

// TestPushedTransactionID checks that responses show a transaction id in one form, however the
// producer escaped it.
func TestPushedTransactionID(t *testing.T) {
	f := newFixture(t, nil)
	for sent, shown := range map[string]string{
		`A\u0042/é`: `AB/é`, `A\/\"`: `A/\"`, `plain \u0001\n`: `plain \u0001\n`, "é\u2028": "é\u2028",
	} {
		resp := f.expect(t, http.StatusCreated, "POST", "/api/v1/push",
			`{"items":[{"queue":"q","transactionId":"`+sent+`","payload":1}]}`)
		if !strings.Contains(resp, `"transaction_id":"`+shown+`"`) {
			t.Errorf("%s is shown as %s", sent, resp)
		}
	}
}

// TestConcurrentPushesDoNotShareBuffers checks that concurrent pushes of all sizes, which reuse
// buffers, store their own bytes and get their own responses.
func TestConcurrentPushesDoNotShareBuffers(t *testing.T) {
	f := newFixture(t, nil)
	payload := func(g, i int) string {
		return fmt.Sprintf(`{"g":%d,"i":%d,"x":"%s"}`, g, i, strings.Repeat(string(rune('a'+g)), (g*i*997)%90_000))
	}
	var all sync.WaitGroup
	for g := range 6 {
		all.Go(func() {
			for i := range 12 {
				plain, escaped := fmt.Sprintf("plain-%d-%d é", g, i), fmt.Sprintf("escaped-%d-%d \" \\ \n\u0001", g, i)
				quoted, err := json.Marshal(escaped)
				if err != nil {
					t.Error(err)
					return
				}
				body := fmt.Sprintf(`{"items":[{"queue":"q","partition":"%d","transactionId":"%s","payload":%s},`+
					`{"queue":"q","partition":"%d-b","transactionId":%s,"payload":%s}]}`,
					g, plain, payload(g, i), g, quoted, payload(g, i))
				w := f.do("POST", "/api/v1/push", []byte(body))
				var resp []pushResult
				if err := json.Unmarshal(w.Body.Bytes(), &resp); err != nil || w.Code != http.StatusCreated ||
					len(resp) != 2 ||
					resp[0].TransactionID != plain || resp[1].TransactionID != escaped ||
					resp[1].Offset != int64(i) {
					t.Errorf("%d: %+v %v", w.Code, resp, err)
				}
			}
		})
	}
	all.Wait()
	for g := range 6 {
		for i := range 12 {
			for _, partition := range []string{fmt.Sprint(g), fmt.Sprint(g, "-b")} {
				if got := fetchOne(t, f, "q", partition, int64(i)); string(got) != payload(g, i) {
					t.Errorf("partition %s, offset %d: %.100s", partition, i, got)
				}
			}
		}
	}
}

// copyingBroker is a broker that drops a command once it has its copy, as a real one does, and
// checks whether anybody else still holds it.
type copyingBroker struct {
	*fakeBroker
	held bool
}

func (f *copyingBroker) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	first := weak.Make(&body[0])
	body = bytes.Clone(body)
	runtime.GC()
	f.held = first.Value() != nil
	return f.fakeBroker.Propose(ctx, kind, body)
}

// TestLargeCommandIsReleasedEarly checks that a large push is not in memory twice while its command
// is stored and applied.
func TestLargeCommandIsReleasedEarly(t *testing.T) {
	broker := &copyingBroker{}
	f := newFixture(t, func(o *Options) { broker.fakeBroker = o.Broker.(*fakeBroker); o.Broker = broker })
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push",
		string(pushBody([]byte(`"`+strings.Repeat("x", 2*maxPooledBuffer)+`"`))))
	if broker.held {
		t.Error("the handler still references the command after the broker has copied it")
	}
}
