package node

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/protocol"
	"queen/internal/testutil/rounds"
)

// The values begin with the id of a schema of startRegistry.
const (
	avroValue  = "\x00\x00\x00\x00\x01\x54"
	jsonPrefix = "\x00\x00\x00\x00\x02"
	nullsValue = "\x00\x00\x00\x00\x03\xc0\xbb\x01\x00" // 12,000 nulls
)

// startRegistry returns the settings that decode the topics whose names begin with "orders".
func startRegistry(t *testing.T) []string {
	schemas := map[string]string{
		"/schemas/ids/1": `{"schema":"{\"type\":\"record\",\"name\":\"r\",\"fields\":[{\"name\":\"n\",\"type\":\"int\"}]}"}`,
		"/schemas/ids/2": `{"schemaType":"JSON","schema":"{}"}`,
		"/schemas/ids/3": `{"schema":"{\"type\":\"array\",\"items\":\"null\"}"}`,
		"/schemas/ids/4": `{"schemaType":"PROTOBUF","schema":"syntax = 'proto3'; ` +
			`message M { int64 count = 1; double price = 2; fixed64 wei = 3; fixed64 span_id = 4; }"}`,
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "ada" || password != "hunter2" || schemas[r.URL.Path] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, schemas[r.URL.Path])
	}))
	t.Cleanup(server.Close)

	return []string{
		"QUEEN_KAFKA_SCHEMA_REGISTRY_URL=" + server.URL, "QUEEN_KAFKA_DECODE_TOPICS=orders*",
		"QUEEN_KAFKA_SCHEMA_REGISTRY_USER=ada", "QUEEN_KAFKA_SCHEMA_REGISTRY_PASSWORD=hunter2",
	}
}

func TestKafkaValuesAreDecodedAndComeBackUnchanged(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t, startRegistry(t)...)
	c.mustCreate("other", 1)
	values := []struct{ value, end string }{
		{avroValue, `"valueBase64":"AAAAAAFU","typed":true,"value":{"n":42}}`},
		{jsonPrefix + " [1,\r\n2.50]\n", `","value":[1,  2.50]}`},
		{jsonPrefix + `1,"key":"k"`, `"}`},
		{"\x00\x00\x00\x00\x09", `"valueBase64":"AAAAAAk="}`},
		{"\x00\x00\x00\x00\x00\x00\x00\x07", `"valueBase64":"AAAAAAAAAAc="}`},
		{"\x00\x00\x00\x00", `"valueBase64":"AAAAAA=="}`},
		{`{"valueBase64":"AAAAAAFU"}`, `"value":{"valueBase64":"AAAAAAFU"}}`},
		{`,"valueBase64":"AAAAAAFU`, `AAAAAAFU"}`},
		{jsonPrefix + `{"n":NaN}`, `","value":{"n":null}}`},
		{`{"n":NaN}`, `"text":"{\"n\":NaN}","value":{"n":null}}`},
	}

	var records []*kgo.Record
	for _, v := range values {
		headers := []kgo.RecordHeader{{Key: "h", Value: []byte(avroValue)}}
		records = append(records, &kgo.Record{Key: []byte(avroValue), Value: []byte(v.value), Headers: headers})
	}

	produceRecords(t, newKafkaClient(t, n), "orders", records...)
	checkSameRecords(t, consumeRecords(t, n, "orders", len(records)), records)
	for i, stored := range fetchOverHTTP(t, n, "orders") {
		if !strings.HasSuffix(string(stored.Payload), values[i].end) {
			t.Errorf("%q is stored as %s", values[i].value, stored.Payload)
		}
	}

	c.expect("another topic", c.produce("other", plainBatch(avroValue)), "offset 0")
	if payload := string(fetchOverHTTP(t, n, "other")[0].Payload); strings.Contains(payload, `"value"`) {
		t.Errorf("a topic that is not selected has %s", payload)
	}

	get := func(path string) string { return identity{url: n.URL()}.expect(t, 200, "GET", path, "") }
	shown := get("/metrics/prometheus") + get(protocol.ConsolePath+"overview")
	for _, want := range []string{
		"queen_kafka_values_decoded_total 3", "queen_kafka_values_undecoded_total 2",
		"could not decode 2 of the values", "schema 9: the registry has answered 404",
	} {
		if !strings.Contains(shown, want) {
			t.Errorf("neither the metrics nor the status have %q", want)
		}
	}
}

func TestColumnsHaveTheTypesOfTheSchema(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink(append(startRegistry(t), kafkaOn, "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32))...)...)
	f.configure(200, "orders", `"sinkAutoColumns":true,"encryptionEnabled":true`)

	const five, largest = "\x00\x00\x00\x00\x00\x00\x14\x40", "\xff\xff\xff\xff\xff\xff\xff\xff"
	records := []*kgo.Record{
		{Value: []byte(avroValue)},
		{Value: []byte("\x00\x00\x00\x00\x04\x00\x08\x05\x11" + five + "\x19" + largest + "\x21" + largest)},
		{Value: []byte(jsonPrefix + `{"plain":5}`)},
	}
	produceRecords(t, newKafkaClient(t, f.node), "orders", records...)
	checkSameRecords(t, consumeRecords(t, f.node, "orders", len(records)), records)

	f.awaitComplete("orders")
	pointer := f.call(200, "GET", "/api/v1/kv/queen-s3/s3:default:orders:committed", "")
	for name, want := range map[string]string{
		"n": "long", "count": "long", "price": "double", "wei": "double", "span_id": "string", "plain": "double",
	} {
		if !strings.Contains(pointer, fmt.Sprintf(`"name":%q,"type":%q`, name, want)) {
			t.Errorf("%s is no %s: %s", name, want, pointer)
		}
	}
}

func TestKafkaRetryIsRecognizedWhetherOrNotItIsDecoded(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for i, settings := range [][]string{startRegistry(t), nil, startRegistry(t)} {
		n, _ := openNode(t, dir, append(settings, kafkaOn)...)
		c := dialKafka(t, n)
		if i == 0 {
			c.mustCreate("orders", 1)
		}

		for sequence := range i + 1 {
			batch := batchAt(int32(sequence), kmsg.Record{Value: []byte(avroValue)})
			c.expect("a batch or its retry", c.produce("orders", batch), fmt.Sprint("offset ", sequence))
		}
		if stored := fetchOverHTTP(t, n, "orders"); strings.Contains(string(stored[i].Payload), `"n"`) != (i != 1) {
			t.Errorf("run %d has stored %s", i, stored[i].Payload)
		}

		if i == 2 {
			c.produceFiveMore(3, 3)
			for sequence := range 2 { // with a decoded value, and without
				batch := batchAt(int32(sequence), kmsg.Record{Value: []byte(avroValue)})
				c.expect("an old retry", c.produce("orders", batch), fmt.Sprint("offset ", sequence))
			}
		}
		closeNode(t, n)
	}
}

func TestKafkaRetryOfAnObjectWithNaNIsRecognized(t *testing.T) {
	t.Parallel()
	_, c := openKafka(t)
	batch := batchAt(0, kmsg.Record{Value: []byte(`{"n":NaN}`)})
	c.expect("the batch", c.produce("orders", batch), "offset 0")
	c.expect("a retry", c.produce("orders", batch), "offset 0")
	c.produceFiveMore(1, 1)
	c.expect("an old retry", c.produce("orders", batch), "offset 0")
	c.expect("another value with the same decoded value",
		c.produce("orders", batchAt(0, kmsg.Record{Value: []byte(`{"n":Infinity}`)})), "INVALID_RECORD")
}

func TestKafkaObjectWithNaNOrAByteOrderMarkGetsADecodedValue(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink(kafkaOn)...)
	f.configure(200, "orders", `"sinkAutoColumns":true`)

	values := []struct{ value, end string }{
		{`{"rain": 7.99, "wind": NaN, "note": "NaN"}`, `,"value":{"rain": 7.99, "wind": null, "note": "NaN"}}`},
		{`{"low":-Infinity,"high":Infinity}`, `Infinity}","value":{"low":null,"high":null}}`},
		{"\ufeff{\"marked\":\r\n1}\n", `1}\n","value":{"marked":  1}}`},
		{`{"a":1,"text":"{NaN}"}`, `}],"value":{"a":1,"text":"{NaN}"}}`},
		{` "{\"a\":NaN}"`, `","value":"{\"a\":NaN}"}`},
		{`{"a":NaN`, `"text":"{\"a\":NaN"}`},
		{`[NaN]`, `"text":"[NaN]"}`},
		{avroValue, `"valueBase64":"AAAAAAFU"}`},
	}
	var records []*kgo.Record
	for _, v := range values {
		decoy := []byte(`,"text":"{\"b\":NaN}"}`)
		headers := []kgo.RecordHeader{{Key: "text", Value: decoy}}
		records = append(records, &kgo.Record{Key: decoy, Value: []byte(v.value), Headers: headers})
	}

	produceRecords(t, newKafkaClient(t, f.node), "orders", records...)
	checkSameRecords(t, consumeRecords(t, f.node, "orders", len(records)), records)
	for i, stored := range fetchOverHTTP(t, f.node, "orders") {
		if !strings.HasSuffix(string(stored.Payload), values[i].end) {
			t.Errorf("%q is stored as %s", values[i].value, stored.Payload)
		}
	}

	f.awaitComplete("orders")
	pointer := f.call(200, "GET", "/api/v1/kv/queen-s3/s3:default:orders:committed", "")
	for _, name := range []string{"rain", "marked"} {
		if !strings.Contains(pointer, fmt.Sprintf(`"name":%q,"type":"double"`, name)) {
			t.Errorf("%s has no column: %s", name, pointer)
		}
	}
}

// With all its decoded values, the batch would have 52 MiB, which is more than a push may have.
func TestKafkaBatchIsStoredIfItsRepairedValuesDoNotFit(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	_, c := openKafka(t, "QUEEN_BODY_MEMORY_MB=512")
	c.setTimeout(decodeTimeout)
	value := `{"pad":"` + strings.Repeat("x", 1<<20) + `","n":NaN}`
	batch := plainBatch(slices.Repeat([]string{value}, 26)...)
	c.expect("the batch", c.produce("orders", batch), "offset 0")
}

// decodeTimeout is for tests that write many megabytes of decoded values, which is slow under the
// race detector.
const decodeTimeout = 10 * time.Minute

// The decoded values would have 60 MB, which is more than a push may have.
func TestKafkaBatchIsStoredIfItsDecodedValuesDoNotFit(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t, startRegistry(t)...)
	c.setTimeout(decodeTimeout)
	batch := plainBatch(strings.Split(strings.Repeat(" "+nullsValue, 1000)[1:], " ")...)
	c.expect("the batch", c.produce("orders", batch), "offset 0")
	counts := n.schemas.Counts()
	if counts.Decoded < 100 || counts.Decoded > 500 || counts.Decoded+counts.Undecoded != 1000 {
		t.Errorf("counted %+v", counts)
	}
}

// Each request has 3 MB of decoded values, so requests that were merged are stored in several
// pushes.
func TestKafkaQueuedRequestsWithLargeDecodedValuesKeepTheirOrder(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t, startRegistry(t)...)
	c.setTimeout(decodeTimeout)
	const requests, records = 5, 50
	var all []kmsg.Request
	for i := range int32(requests) {
		batch := batchAt(i*records, slices.Repeat([]kmsg.Record{{Value: []byte(nullsValue)}}, records)...)
		all = append(all, produceRequest("orders", 0, encodeBatch(batch)))
	}
	c.send(all...)
	for i, request := range all {
		c.expect("a queued request", produceOutcome(c.receive(request)), fmt.Sprint("offset ", i*records))
	}
	if counts := n.schemas.Counts(); counts.Decoded != requests*records {
		t.Errorf("counted %+v", counts)
	}
}

func TestRepartitionTopicIsReportedUntilItHasARetention(t *testing.T) {
	t.Parallel()
	for options, want := range map[string]bool{`{}`: true, `{"retentionEnabled":true,"retentionSeconds":60}`: false} {
		n, c := openKafka(t)
		const topic = "app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic"
		c.expect("create", c.create(newTopic(topic, 1, "retention.ms=-1")), "ok")
		configureQueue(t, n, 200, topic, options)
		status := identity{url: n.URL()}.expect(t, 200, "GET", protocol.ConsolePath+"overview", "")
		if strings.Contains(status, "repartition_topic") != want {
			t.Errorf("with the options %s, the status is %s", options, status)
		}
	}
}
