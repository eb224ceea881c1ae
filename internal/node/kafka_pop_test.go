package node

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// jsonFields is a JSON object whose values keep their bytes.
type jsonFields map[string]json.RawMessage

func (f jsonFields) text(name string) (s string) {
	_ = json.Unmarshal(f[name], &s) // a missing field gives "", which no caller expects
	return s
}

func listMessages(t *testing.T, n *Node, path string) []jsonFields {
	t.Helper()
	return getJSON[struct{ Messages []jsonFields }](t, n, path).Messages
}

const popOrders = "/api/v1/pop/queue/orders?subscriptionMode=all&consumerGroup="

func TestHTTPConsumerGetsTheValueOfAKafkaRecord(t *testing.T) {
	t.Parallel()
	n, _ := openKafka(t)
	client := newKafkaClient(t, n)

	// A payload is pushed over HTTP, as by a replay. A record comes from a Kafka producer.
	cases := []struct {
		record      *kgo.Record
		payload     string
		data, kafka string
	}{
		{record: kgo.StringRecord(`{"number":7,"total":42.00}`), data: `{"number":7,"total":42.00}`, kafka: `}`},
		{record: kgo.KeyStringRecord("ada", `[1]`), data: `[1]`, kafka: `,"key":"ada"}`},
		{
			record: &kgo.Record{Key: []byte{255}, Headers: []kgo.RecordHeader{{Key: "h"}}, Value: []byte("7\n")},
			data:   `7`,
			kafka:  `,"keyBase64":"/w==","headers":[{"name":"h"}],"suffix":"\n"}`,
		},
		{record: kgo.StringRecord("[\n1]"), data: `[ 1]`, kafka: `,"text":"[\n1]"}`},
		{record: kgo.StringRecord(`{"n":NaN}`), data: `{"n":null}`, kafka: `,"text":"{\"n\":NaN}"}`},
		{record: kgo.StringRecord("hello"), data: `null`, kafka: `,"text":"hello"}`},
		{record: kgo.StringRecord("\xff"), data: `null`, kafka: `,"valueBase64":"/w=="}`},
		{record: &kgo.Record{Key: []byte("ada")}, data: `null`, kafka: `,"key":"ada"}`},
		{record: kgo.StringRecord(`{"kafka":1,"timestamp":1}`), data: `{"kafka":1,"timestamp":1}`, kafka: `}`},
		{
			payload: `{"kafka":1,"timestamp":5,"valueBase64":"AAAAAAFU","typed":true,"value":{"n":42}}`,
			data:    `{"n":42}`,
			kafka:   `,"valueBase64":"AAAAAAFU","typed":true}`,
		},
		{payload: `{"kafka":1,"timestamp":5,"value":1,"key":"k"}`, data: `1`, kafka: `,"key":"k"}`},
		{payload: `{"kafka":1,"timestamp":5,"value":1,"more":2}`, data: `{"kafka":1,"timestamp":5,"value":1,"more":2}`},
		{payload: `{"value":1}`, data: `{"value":1}`},
	}
	for _, c := range cases {
		if c.record == nil {
			pushOverHTTP(t, n, "orders", "0", c.payload)
			continue
		}
		c.record.Timestamp = time.UnixMilli(5)
		produceRecords(t, client, "orders", c.record)
	}

	stored := fetchOverHTTP(t, n, "orders")
	popped := listMessages(t, n, popOrders+"billing")
	raw := listMessages(t, n, popOrders+"archive&raw=true")
	for i, c := range cases {
		if c.kafka != "" {
			c.kafka = `{"timestamp":5` + c.kafka
		}
		lookup := fmt.Sprintf("/api/v1/messages/%s/%s", popped[i].text("partitionId"), popped[i].text("transactionId"))
		message := getJSON[jsonFields](t, n, lookup)

		for _, got := range []jsonFields{popped[i], message} {
			if string(got["data"]) != c.data || string(got["kafka"]) != c.kafka {
				t.Errorf("%s gives the data %s and %s, want %s and %s",
					stored[i].Payload, got["data"], got["kafka"], c.data, c.kafka)
			}
		}
		envelope := string(stored[i].Payload)
		if string(message["payload"]) != envelope || string(raw[i]["data"]) != envelope || raw[i]["kafka"] != nil {
			t.Errorf("%s has the payload %s, and a raw pop gives %s", envelope, message["payload"], raw[i])
		}
	}
}

func TestKafkaRecordKeepsItsKeyAndHeadersAsADeadLetter(t *testing.T) {
	t.Parallel()
	n, _ := openKafka(t)
	operator := identity{url: n.URL()}
	sent := kgo.KeyStringRecord("ada", `{"total":-1}`)
	sent.Headers = []kgo.RecordHeader{{Key: "h", Value: []byte("1")}}
	sent.Timestamp = time.UnixMilli(5)
	produceRecords(t, newKafkaClient(t, n), "orders", sent)

	// Clients send the whole message back, on each of these routes.
	for path, body := range map[string]string{
		"/api/v1/ack":         `%s`,
		"/api/v1/ack/batch":   `{"acknowledgments":[%s]}`,
		"/api/v1/transaction": `{"operations":[%s]}`,
	} {
		message := listMessages(t, n, popOrders+"billing")[0]
		message["status"] = []byte(`"dlq"`)
		if path == "/api/v1/transaction" {
			message["type"] = []byte(`"ack"`)
		}
		ack, _ := json.Marshal(message) // it was valid JSON
		operator.expect(t, 200, "POST", path, fmt.Sprintf(body, ack))

		letters := listMessages(t, n, "/api/v1/dlq")
		const rest = `"timestamp":5,"key":"ada","headers":[{"name":"h","value":"1"}]`
		if len(letters) != 1 || string(letters[0]["data"]) != `{"total":-1}` ||
			string(letters[0]["kafka"]) != `{`+rest+`}` ||
			string(letters[0]["payload"]) != `{"kafka":1,`+rest+`,"value":{"total":-1}}` {
			t.Fatalf("after %s, the dead letters are %s", path, letters)
		}
		operator.expect(t, 200, "POST", "/api/v1/dlq/"+letters[0].text("id")+"/replay", "")
	}
	checkSameRecords(t, consumeRecords(t, n, "orders", 4), []*kgo.Record{sent, sent, sent, sent})
}
