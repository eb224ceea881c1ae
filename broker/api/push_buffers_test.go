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

// TestPushedTransactionID checks that answers show a transaction id in one form, however the
// producer escaped it.
func TestPushedTransactionID(t *testing.T) {
	f := newFixture(t, nil)
	for sent, shown := range map[string]string{
		`A\u0042/é`: `AB/é`, `A\/\"`: `A/\"`, `plain \u0001\n`: `plain \u0001\n`, "é\u2028": "é\u2028",
	} {
		answer := f.ok(t, http.StatusCreated, "POST", "/api/v1/push",
			`{"items":[{"queue":"q","transactionId":"`+sent+`","payload":1}]}`)
		if !strings.Contains(answer, `"transaction_id":"`+shown+`"`) {
			t.Errorf("%s is shown as %s", sent, answer)
		}
	}
}

// TestPushBuffers checks that concurrent pushes of all sizes, which reuse buffers, store their own
// bytes and get their own answers.
func TestPushBuffers(t *testing.T) {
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
				body := fmt.Sprintf(`{"items":[{"queue":"q","partition":"%d","transactionId":"%s","payload":%s},{"queue":"q","partition":"%d-b","transactionId":%s,"payload":%s}]}`,
					g, plain, payload(g, i), g, quoted, payload(g, i))
				w := f.do("POST", "/api/v1/push", []byte(body))
				var answer []pushed
				if err := json.Unmarshal(w.Body.Bytes(), &answer); err != nil || w.Code != http.StatusCreated ||
					len(answer) != 2 ||
					answer[0].TransactionID != plain || answer[1].TransactionID != escaped ||
					answer[1].Offset != int64(i) {
					t.Errorf("%d: %+v %v", w.Code, answer, err)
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

// forgetful is a broker that drops a command once it has its copy, as a real one does, and checks
// whether anybody else still holds it.
type forgetful struct {
	*direct
	held bool
}

func (f *forgetful) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	first := weak.Make(&body[0])
	body = bytes.Clone(body)
	runtime.GC()
	f.held = first.Value() != nil
	return f.direct.Propose(ctx, kind, body)
}

// TestLargeCommandIsLetGo checks that a large push is not in memory twice while its command is
// stored and applied.
func TestLargeCommandIsLetGo(t *testing.T) {
	broker := &forgetful{}
	f := newFixture(t, func(o *Options) { broker.direct = o.Broker.(*direct); o.Broker = broker })
	f.ok(t, http.StatusCreated, "POST", "/api/v1/push",
		string(pushBody([]byte(`"`+strings.Repeat("x", 2*keepBuffer)+`"`))))
	if broker.held {
		t.Error("it is held while the broker works on its copy")
	}
}
