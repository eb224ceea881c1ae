package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// parsePush parses one body.
func parsePush(body []byte) (*pushRequest, error) {
	p := new(pushRequest)
	if err := p.parse(body); err != nil {
		return nil, err
	}
	return p, nil
}

func TestParsePushGroups(t *testing.T) {
	p, err := parsePush([]byte(`{"items":[
		{"queue":"a","payload":1},
		{"queue":"a","partition":"","payload":[1,
			2],"transactionId":"t1"},
		{"queue":"b","partition":"p","payload":null,"transactionId":null,
			"traceId":"0190A0B0-0000-7000-8000-0000000000FF"},
		{"queue":"\u0061","partition":"Default","payload":"x"},
		{"queue":"a","partition":"p","payload":{},"transactionId":""}]}`))
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, it := range p.Items {
		g := p.Groups[it.Group]
		got = append(got, fmt.Sprintf("%s/%s tx=%q trace=%v %s",
			p.Queues[g.Queue], g.Partition, p.Bytes(it.TxID), it.Trace.Size == 16, p.Bytes(it.Payload)))
	}

	want := []string{
		`a/Default tx="" trace=false 1`, "a/Default tx=\"t1\" trace=false [1,\n\t\t\t2]", `b/p tx="" trace=true null`,
		`a/Default tx="" trace=false "x"`, `a/p tx="" trace=false {}`,
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("got\n%s", strings.Join(got, "\n"))
	}
	if p.Groups[0].Flags != record.FlagLineBreaks || p.Groups[1].Flags != 0 || p.Groups[2].Flags != 0 {
		t.Errorf("flags of %+v", p.Groups)
	}
}

// FuzzPushParse checks that the standard library agrees that an accepted body is JSON and UTF-8.
// The payloads must be valid slices of the body, and the totals of each PushGroup must match its
// items. A rejected body gets a 4xx, and any position in the error lies within the body.
func FuzzPushParse(f *testing.F) {
	for _, s := range []string{
		`{"items":[]}`, `{"items":[{"queue":"q","payload":{"total":42.00}}]}`,
		`{"items":[{"queue":"q","payload":1},{"queue":"q","partition":"p","payload":[
1],"transactionId":"t","traceId":"0190a0b0-0000-7000-8000-0000000000ff"}]} `, `{"items":[{"queue":"q"}]}`,
		`{"items":null}`, `[]`,
		`{"items":[{"queue":"\ud800","payload":1}]}`, "{\"items\":[{\"queue\":\"q\",\"payload\":\"\xff\"}]}",
		`{"items":[{"queue":"q","queue":"q","payload":1}]}`,
		`{"items":[],"items":[]}`, `{"\u0069tems":[{"queue":5,"payload":1}]}`,
	} {
		f.Add([]byte(s))
	}

	at := regexp.MustCompile(` at byte (\d+)(: send one object, .*)?$`)
	f.Fuzz(func(t *testing.T, body []byte) {
		p, err := parsePush(body)
		if err != nil {
			var e *service.Error
			if !errors.As(err, &e) || statusOf(e.Code) < 400 || statusOf(e.Code) > 499 {
				t.Fatalf("%q: %v", body, err)
			}
			if m := at.FindStringSubmatch(e.Text); m != nil {
				if n, _ := strconv.Atoi(m[1]); n > len(body) {
					t.Fatalf("%q: %s", body, e.Text)
				}
			} else if e.Code == protocol.CodeBadBody {
				t.Fatalf("%q: no offset in %q", body, e.Text)
			}
			return
		}
		checkAccepted(t, body, p)
	})
}

func checkAccepted(t *testing.T, body []byte, p *pushRequest) {
	if !isJSON(body) {
		t.Fatalf("accepted %q", body)
	}

	var ref struct {
		Items []struct{ Payload json.RawMessage }
	}
	if err := json.Unmarshal(body, &ref); err != nil || len(ref.Items) != len(p.Items) {
		// encoding/json does not distinguish fields that differ only in case. Then there is
		// nothing to compare.
		ref.Items = nil
	}

	counts, sizes := make([]int, len(p.Groups)), make([]int, len(p.Groups))
	rest := body
	for _, it := range p.Items {
		payload := p.Bytes(it.Payload)
		if !json.Valid(payload) || !utf8.Valid(payload) {
			t.Fatalf("payload %q", payload)
		}

		i := bytes.Index(rest, payload) // payloads follow each other in the body
		if i < 0 {
			t.Fatalf("payload %q is not in what is left of the body", payload)
		}
		rest = rest[i+len(payload):]

		counts[it.Group]++
		m := segment.Message{TxID: p.Bytes(it.TxID), Trace: p.Bytes(it.Trace), Payload: payload}
		sizes[it.Group] += len(segment.AppendMessage(nil, m))
	}

	if ref.Items != nil && !bytes.Contains(bytes.ToLower(body), []byte(`\u`)) &&
		bytes.Count(bytes.ToLower(body), []byte(`"payload"`)) == len(p.Items) {
		for i, it := range p.Items {
			if ref.Items[i].Payload != nil && !bytes.Equal(ref.Items[i].Payload, p.Bytes(it.Payload)) {
				t.Fatalf("payload %d is %q, encoding/json says %q", i, p.Bytes(it.Payload), ref.Items[i].Payload)
			}
		}
	}

	for i, g := range p.Groups {
		if g.Count != counts[i] || g.Size != sizes[i] || p.Queues[g.Queue] == "" || g.Partition == "" {
			t.Fatalf("group %d is %+v, counted %d records of %d bytes", i, g, counts[i], sizes[i])
		}
	}
}

// TestParsePushMemoryIsBounded checks that parsing a push of the smallest records takes little more
// memory than its body. The limit allows twice as much, because slices.Grow allocates twice with
// the race detector.
func TestParsePushMemoryIsBounded(t *testing.T) {
	items := strings.Repeat(`{"queue":"q","payload":1},`, service.MaxPushRecords)
	body := []byte(`{"items":[` + strings.TrimSuffix(items, ",") + `]}`)
	hostile.Bounded(t, 5*len(body)/2, 1, func() {
		if _, err := parsePush(body); err != nil {
			t.Error(err)
		}
	})
}

// orderPayload is a typical payload of about 250 bytes.
const orderPayload = `{"orderId":"ord-2026-000123456","customer":{"id":482910,"name":"Maria Rossi","vip":true},` +
	`"items":[{"sku":"A-1002","qty":2,"price":19.90},{"sku":"B-77","qty":1,"price":5.00}],` +
	`"total":44.80,"currency":"EUR","note":null,"ts":"2026-10-03T06:37:37.501942Z"}`

func BenchmarkParsePush100(b *testing.B) {
	const format = `{"queue":"orders","partition":"c1","payload":%s,"transactionId":"0190a0b0-0000-7000-8000-%012d"}`
	var items []string
	for i := range 100 {
		items = append(items, fmt.Sprintf(format, orderPayload, i))
	}
	body := []byte(`{"items":[` + strings.Join(items, ",") + `]}`)
	b.SetBytes(int64(len(body)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := parsePush(body); err != nil {
			b.Fatal(err)
		}
	}
}
