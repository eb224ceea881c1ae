package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"testing"
	"weak"

	"queen/broker/command"
)

// TestReusedPushRequestIsClean checks that a reused request retains nothing of the previous push,
// whether that push was accepted or rejected halfway.
func TestReusedPushRequestIsClean(t *testing.T) {
	bodies := []string{
		`{"items":[{"queue":"a","partition":"p","payload":1,"transactionId":"t1",` +
			`"traceId":"0190a0b0-0000-7000-8000-0000000000ff"},` +
			`{"queue":"b","payload":[1,` + "\n" + `2]},{"queue":"a","partition":"p","payload":{}}]}`,
		`{"items":[{"queue":"b","payload":2}]}`,
		`{"items":[{"queue":"a","partition":"p","payload":3},{"queue":"a","partition":"p","payload":4}`, // truncated
		`{"items":[{"queue":"a","partition":"p","payload":3},{"queue":"a","partition":"q","transactionId":5,"payload":4}]}`,
		`{"items":[]}`,
		`{"items":[{"queue":"a","partition":"x","payload":1},{"queue":"a","partition":"y","payload":1}]}`,
		`{"items":[{"queue":"a","partition":"z","payload":1},{"queue":"a","partition":"y","payload":1}]}`,
		`{"items":[` + strings.TrimSuffix(strings.Repeat(`{"queue":"c","partition":"p","payload":"x"},`, 300),
			",") + `]}`,
		`{"items":[{"payload":5}]}`, // must not inherit the queue of the previous push
		`{"items":[{"queue":"c","payload":5},{"queue":"c","partition":null,"payload":5},` +
			`{"queue":"c","partition":"Default","payload":5}]}`,
	}

	for i, first := range bodies {
		for j, second := range bodies {
			want, werr := parsePush([]byte(second))
			got := new(pushRequest)
			_ = got.parse([]byte(first)) // some bodies are invalid on purpose
			if !got.reset() {
				t.Fatalf("body %d is not kept", i)
			}

			err := got.parse([]byte(second))
			if fmt.Sprint(err) != fmt.Sprint(werr) {
				t.Fatalf("%d after %d: %v, want %v", j, i, err, werr)
			}
			if err != nil {
				continue
			}

			if fmt.Sprint(got.Queues) != fmt.Sprint(want.Queues) ||
				fmt.Sprintf("%+v", got.Groups) != fmt.Sprintf("%+v", want.Groups) ||
				len(got.Items) != len(want.Items) || (len(got.Items) > 0 && !reflect.DeepEqual(got.Items, want.Items)) {
				t.Fatalf("%d after %d: %+v, want %+v", j, i, got, want)
			}
		}
	}
}

// TestRepeatedNamesShareGroup checks the shortcut for items that name their queue and partition in
// the same bytes as the previous item. Items must share a PushGroup if and only if they go to the
// same partition.
func TestRepeatedNamesShareGroup(t *testing.T) {
	names := []string{
		`"queue":"a"`, `"queue":"a","partition":null`, `"queue":"a","partition":"Default"`,
		`"queue":"a","partition":""`, `"queue":"a","partition":"p"`,
		`"queue":"a","partition":"\u0070"`, `"queue":"a","partition":"q"`, `"queue":"b","partition":"q"`,
		`"queue":"\u0062","partition":"q"`, `"queue":"b"`,
	}
	groups := []string{
		"a/Default", "a/Default", "a/Default", "a/Default", "a/p", "a/p", "a/q", "b/q", "b/q", "b/Default",
	}

	for i := range names {
		for j := range names {
			p, err := parsePush([]byte(`{"items":[{` + names[i] + `,"payload":1},{` + names[j] +
				`,"payload":2},{"payload":3,` + names[j] + `},{` + names[i] + `,"payload":4}]}`))
			if err != nil {
				t.Fatal(err)
			}

			for n, want := range []string{groups[i], groups[j], groups[j], groups[i]} {
				if g := p.Groups[p.Items[n].Group]; p.Queues[g.Queue]+"/"+g.Partition != want {
					t.Errorf("%s, then %s: item %d is in %s/%s", names[i], names[j], n, p.Queues[g.Queue], g.Partition)
				}
			}
		}
	}
}

// TestLargePushRequestIsNotPooled checks that the memory of a huge push is not kept for reuse.
func TestLargePushRequestIsNotPooled(t *testing.T) {
	for _, body := range []string{
		`{"items":[` + strings.TrimSuffix(strings.Repeat(`{"queue":"c","payload":1},`, maxPooledItems+1), ",") + `]}`,
		manyGroups(maxPooledGroups + 1),
	} {
		p, err := parsePush([]byte(body))
		if err != nil {
			t.Fatal(err)
		}
		if p.reset() {
			t.Errorf("%d items in %d groups are kept", cap(p.Items), cap(p.Groups))
		}
	}
}

func manyGroups(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, `,{"queue":"c","partition":"p%d","payload":1}`, i)
	}
	return `{"items":[` + b.String()[1:] + `]}`
}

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

// copyingBroker copies a command and drops the original, as a real broker does. It records in held
// whether anybody else still refers to the original.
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
	f := newFixture(t, func(o *options) { broker.fakeBroker = o.Broker.(*fakeBroker); o.Broker = broker })
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push",
		string(pushBody([]byte(`"`+strings.Repeat("x", 2*maxPooledBuffer)+`"`))))
	if broker.held {
		t.Error("the handler still references the command after the broker has copied it")
	}
}
