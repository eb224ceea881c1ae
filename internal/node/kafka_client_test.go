package node

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file has the two clients of the Kafka tests. The franz-go client shows that a real client
// works. rawClient sends single requests, so that a test controls retries and sees each error code.

const (
	kafkaOn = "QUEEN_KAFKA_PORT=0"
	// kafkaTimeout ends a test that hangs. It is shorter than longWait, so a fetch that is not
	// woken fails its test.
	kafkaTimeout = 25 * time.Second
	longWait     = 30 * time.Second
)

func kafkaContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), kafkaTimeout)
	t.Cleanup(cancel)
	return ctx
}

// newKafkaClient returns a franz-go client that creates the topics to which it produces.
func newKafkaClient(t *testing.T, n *Node, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(n.KafkaAddr().String()),
		kgo.AllowAutoTopicCreation(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(10 * time.Millisecond),
		kgo.ProducerLinger(0),
	}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

func produceRecords(t *testing.T, client *kgo.Client, topic string, records ...*kgo.Record) {
	t.Helper()
	for _, r := range records {
		r.Topic = topic
	}
	if err := client.ProduceSync(kafkaContext(t), records...).FirstErr(); err != nil {
		t.Fatal("produce:", err)
	}
}

// consumeRecords reads partition 0 of a topic from its start, until it has count records.
func consumeRecords(t *testing.T, n *Node, topic string, count int, options ...kgo.Opt) (records []*kgo.Record) {
	t.Helper()
	start := map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}
	client := newKafkaClient(t, n, append(options, kgo.ConsumePartitions(start))...)
	defer client.Close()
	ctx := kafkaContext(t)
	for len(records) < count {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("after %d of %d records: %v", len(records), count, err)
		}
		records = append(records, fetches.Records()...)
	}
	return records
}

// checkSameRecords checks that got has the offsets 0, 1, ... and the content of want.
func checkSameRecords(t *testing.T, got, want []*kgo.Record) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("got %d records, want %d", len(got), len(want))
	}
	describe := func(r *kgo.Record) string { // %#v distinguishes null from empty
		text := fmt.Sprintf("time %d, key %#v, value %#v", r.Timestamp.UnixMilli(), r.Key, r.Value)
		for _, h := range r.Headers {
			text += fmt.Sprintf(", header %q %#v", h.Key, h.Value)
		}
		return text
	}
	for i, r := range got {
		if r.Offset != int64(i) || describe(r) != describe(want[i]) {
			t.Errorf("record %d with the value %.50q has offset %d and\n%.500s\nwant\n%.500s",
				i, want[i].Value, r.Offset, describe(r), describe(want[i]))
		}
	}
}

// storedRecord is a record in the response of an HTTP fetch.
type storedRecord struct {
	TransactionID string
	Payload       json.RawMessage
	TS            time.Time
}

// fetchOverHTTP returns the records of partition "0" of a queue.
func fetchOverHTTP(t *testing.T, n *Node, queue string) []storedRecord {
	t.Helper()
	text := identity{url: n.URL()}.expect(t, 200, "POST", "/api/v1/fetch",
		`{"entries":[{"queue":"`+queue+`","partition":"0","offset":0}]}`)
	var response struct {
		Entries []struct{ Records []storedRecord }
	}
	if err := json.Unmarshal([]byte(text), &response); err != nil {
		t.Fatal(err)
	}
	return response.Entries[0].Records
}

func pushOverHTTP(t *testing.T, n *Node, queue, partition, payload string) {
	t.Helper()
	identity{url: n.URL()}.expect(t, 201, "POST", "/api/v1/push",
		fmt.Sprintf(`{"items":[{"queue":%q,"partition":%q,"payload":%s}]}`, queue, partition, payload))
}

func configureQueue(t *testing.T, n *Node, wantStatus int, queue, options string) string {
	t.Helper()
	return identity{url: n.URL()}.expect(t, wantStatus, "POST", "/api/v1/configure",
		fmt.Sprintf(`{"queue":%q,"options":%s}`, queue, options))
}

func deleteQueue(t *testing.T, n *Node, queue string) {
	t.Helper()
	identity{url: n.URL()}.expect(t, 200, "DELETE", "/api/v1/resources/queues/"+queue, "")
}

// rawClient is a connection to the Kafka listener. Most of its methods return an outcome as text:
// the name of the error, such as "INVALID_PARTITIONS", or else a short form of the result.
type rawClient struct {
	net.Conn
	t        *testing.T
	sent     int32 // the correlation id of the last request
	received int32 // the correlation id of the last response
	timeout  time.Duration
}

func dialKafka(t *testing.T, n *Node) *rawClient {
	t.Helper()
	conn, err := net.Dial("tcp", n.KafkaAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c := &rawClient{Conn: conn, t: t}
	c.setTimeout(kafkaTimeout)
	return c
}

// setTimeout limits the time from now on, and from each later call of send.
func (c *rawClient) setTimeout(d time.Duration) {
	c.timeout = d
	_ = c.SetDeadline(time.Now().Add(d)) // fails only on a closed connection, and so does the next read
}

func encodeRequest(request kmsg.Request, correlationID int32) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("test")).AppendRequest(nil, request, correlationID)
}

// send writes the requests at once, and does not wait for their responses.
func (c *rawClient) send(requests ...kmsg.Request) {
	c.t.Helper()
	var frames []byte
	for _, request := range requests {
		c.sent++
		frames = append(frames, encodeRequest(request, c.sent)...)
	}
	c.setTimeout(c.timeout)
	if _, err := c.Write(frames); err != nil {
		c.t.Fatal(err)
	}
}

// receive reads the next response, which must answer the oldest open request.
func (c *rawClient) receive(request kmsg.Request) kmsg.Response {
	c.t.Helper()
	name := kmsg.NameForKey(request.Key())
	var size uint32
	if err := binary.Read(c, binary.BigEndian, &size); err != nil {
		c.t.Fatalf("no response to %s: %v", name, err)
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(c, frame); err != nil {
		c.t.Fatalf("incomplete response to %s: %v", name, err)
	}

	c.received++
	id := int32(binary.BigEndian.Uint32(frame))
	if id != c.received {
		c.t.Fatalf("got the response to request %d, want %d", id, c.received)
	}

	body := frame[4:]
	response := request.ResponseKind()
	if response.IsFlexible() && request.Key() != kmsg.ApiVersions.Int16() {
		body = body[1:] // the header's empty list of tags
	}
	if err := response.ReadFrom(body); err != nil {
		c.t.Fatalf("invalid response to %s: %v", name, err)
	}
	return response
}

func (c *rawClient) roundTrip(request kmsg.Request) kmsg.Response {
	c.t.Helper()
	c.send(request)
	return c.receive(request)
}

// expect compares an outcome.
func (c *rawClient) expect(what, got, want string) {
	c.t.Helper()
	if got != want {
		c.t.Errorf("%s: got %.300q, want %.300q", what, got, want)
	}
}

// expectClosed waits until the listener closes the connection, and returns what it has sent.
func (c *rawClient) expectClosed(what string) []byte {
	c.t.Helper()
	rest, err := io.ReadAll(c) // a reset also counts as closed
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Fatalf("%s: the connection stays open", what)
	}
	return rest
}

// startWaitingFetch sends a fetch for a partition that has no records at the offset. It checks that
// no response arrives for a moment, in which the listener usually begins to wait.
func (c *rawClient) startWaitingFetch(topic string, offset int64) *kmsg.FetchRequest {
	c.t.Helper()
	request := fetchRequest(topic, 0, offset, longWait)
	c.send(request)
	c.setTimeout(30 * time.Millisecond)
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Fatalf("the fetch does not wait: %v", err)
	}
	c.setTimeout(kafkaTimeout)
	return request
}

// outcome returns the name of an error code, or the result if the code is 0.
func outcome(code int16, result any) string {
	if code != 0 {
		return kerr.TypedErrorForCode(code).Message
	}
	return fmt.Sprint(result)
}

// identify tells the listener which library the client is.
func (c *rawClient) identify(software string) *rawClient {
	c.t.Helper()
	c.roundTrip(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software, ClientSoftwareVersion: "1"})
	return c
}

// login authenticates with SASL/PLAIN. Its result is "ok".
func (c *rawClient) login(password string) string {
	c.t.Helper()
	handshake := c.roundTrip(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
	c.expect("SASL handshake", outcome(handshake.(*kmsg.SASLHandshakeResponse).ErrorCode, "ok"), "ok")
	response := c.roundTrip(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte("\x00user\x00" + password)})
	return outcome(response.(*kmsg.SASLAuthenticateResponse).ErrorCode, "ok")
}

// loginKafka returns an authenticated connection.
func loginKafka(t *testing.T, n *Node, password string) *rawClient {
	t.Helper()
	c := dialKafka(t, n)
	c.expect("login", c.login(password), "ok")
	return c
}

// newTopic describes a topic for CreateTopics. Each config has the form name=value.
func newTopic(name string, partitions int32, configs ...string) kmsg.CreateTopicsRequestTopic {
	topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: -1}
	for _, config := range configs {
		key, value, _ := strings.Cut(config, "=")
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}
	return topic
}

func createRequest(topics ...kmsg.CreateTopicsRequestTopic) *kmsg.CreateTopicsRequest {
	return &kmsg.CreateTopicsRequest{Version: 4, Topics: topics, TimeoutMillis: int32(longWait.Milliseconds())}
}

// create sends CreateTopics. Its result is "ok".
func (c *rawClient) create(topic kmsg.CreateTopicsRequestTopic) string {
	c.t.Helper()
	return outcome(c.roundTrip(createRequest(topic)).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode, "ok")
}

func (c *rawClient) mustCreate(topic string, partitions int32) {
	c.t.Helper()
	got := c.create(newTopic(topic, partitions))
	if got != "ok" {
		c.t.Fatalf("create topic %s: %s", topic, got)
	}
}

// partitions asks for the metadata of a topic. Its result is the number of partitions.
func (c *rawClient) partitions(topic string, autoCreate bool) string {
	c.t.Helper()
	response := c.roundTrip(&kmsg.MetadataRequest{
		Version:                9,
		Topics:                 []kmsg.MetadataRequestTopic{{Topic: &topic}},
		AllowAutoTopicCreation: autoCreate,
	}).(*kmsg.MetadataResponse)
	return outcome(response.Topics[0].ErrorCode, len(response.Topics[0].Partitions))
}

// topics lists all topics, as in "events:1 orders:3".
func (c *rawClient) topics() string {
	c.t.Helper()
	var list []string
	for _, topic := range c.roundTrip(&kmsg.MetadataRequest{Version: 9}).(*kmsg.MetadataResponse).Topics {
		list = append(list, *topic.Topic+":"+outcome(topic.ErrorCode, len(topic.Partitions)))
	}
	slices.Sort(list)
	return strings.Join(list, " ")
}

func produceRequest(topic string, partition int32, batch []byte) *kmsg.ProduceRequest {
	return &kmsg.ProduceRequest{
		Version:       9,
		Acks:          -1,
		TimeoutMillis: int32(longWait.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{{
			Topic:      topic,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}},
		}},
	}
}

// produceOutcome has the result "offset N", with the offset of the batch's first record.
func produceOutcome(response kmsg.Response) string {
	partition := response.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	return outcome(partition.ErrorCode, fmt.Sprint("offset ", partition.BaseOffset))
}

// produce sends a batch to partition 0.
func (c *rawClient) produce(topic string, batch kmsg.RecordBatch) string {
	c.t.Helper()
	return produceOutcome(c.roundTrip(produceRequest(topic, 0, encodeBatch(batch))))
}

func fetchRequest(topic string, partition int32, offset int64, wait time.Duration) *kmsg.FetchRequest {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = partition
	p.FetchOffset = offset
	p.PartitionMaxBytes = 1 << 20
	request := kmsg.NewPtrFetchRequest()
	request.Version = 12
	request.MinBytes = 1
	request.MaxWaitMillis = int32(wait.Milliseconds())
	request.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return request
}

// fetchOutcome has the values of the records as its result, separated by spaces.
func fetchOutcome(response kmsg.Response) string {
	partition := &response.(*kmsg.FetchResponse).Topics[0].Partitions[0]
	fetched, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{}, partition, kgo.DefaultDecompressor(), nil)
	var values [][]byte
	for _, r := range fetched.Records {
		values = append(values, r.Value)
	}
	if partition.ErrorCode == 0 && fetched.Err != nil {
		return fetched.Err.Error()
	}
	return outcome(partition.ErrorCode, string(bytes.Join(values, []byte(" "))))
}

// fetch reads partition 0 without waiting.
func (c *rawClient) fetch(topic string, offset int64) string {
	c.t.Helper()
	return fetchOutcome(c.roundTrip(fetchRequest(topic, 0, offset, 0)))
}

// The timestamps with which ListOffsets asks for the ends of a partition.
const (
	latestOffset   = -1
	earliestOffset = -2
)

// listOffset sends ListOffsets. Its result is the offset.
func (c *rawClient) listOffset(topic string, partition int32, timestamp int64) string {
	c.t.Helper()
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition = partition
	p.Timestamp = timestamp
	request := kmsg.NewPtrListOffsetsRequest()
	request.Version = 6
	request.Topics = []kmsg.ListOffsetsRequestTopic{
		{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}},
	}
	found := c.roundTrip(request).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
	return outcome(found.ErrorCode, found.Offset)
}

// plainBatch returns a batch of a producer that is not idempotent.
func plainBatch(values ...string) kmsg.RecordBatch {
	batch := kmsg.RecordBatch{
		Magic:           2,
		LastOffsetDelta: int32(len(values) - 1),
		ProducerID:      -1,
		ProducerEpoch:   -1,
		FirstSequence:   -1,
		NumRecords:      int32(len(values)),
	}
	for i, value := range values {
		r := kmsg.Record{OffsetDelta: int32(i), Value: []byte(value)}
		r.Length = int32(len(r.AppendTo(nil)) - 1) // the length 0 takes one byte
		batch.Records = r.AppendTo(batch.Records)
	}
	return batch
}

// sequencedBatch returns a batch of the idempotent producer 7. The value of each record is its
// sequence number, so a fetch shows duplicates and the order.
func sequencedBatch(first, last int32) kmsg.RecordBatch {
	var values []string
	for i := range last - first + 1 {
		values = append(values, fmt.Sprint(first+i))
	}
	batch := plainBatch(values...)
	batch.ProducerID = 7
	batch.ProducerEpoch = 0
	batch.FirstSequence = first
	return batch
}

// compressBatch compresses the records of a batch.
func compressBatch(t *testing.T, batch kmsg.RecordBatch, codec kgo.CompressionCodec) kmsg.RecordBatch {
	t.Helper()
	compressor, err := kgo.DefaultCompressor(codec)
	if err != nil {
		t.Fatal(err)
	}
	records, codecType := compressor.Compress(new(bytes.Buffer), batch.Records)
	batch.Records = records
	batch.Attributes = int16(codecType)
	return batch
}

// encodeBatch encodes a batch with the correct length and checksum.
func encodeBatch(batch kmsg.RecordBatch) []byte {
	const lengthEnd, checksumEnd = 12, 21 // each of the two fields covers the bytes after it
	encoded := batch.AppendTo(nil)
	batch.Length = int32(len(encoded) - lengthEnd)
	batch.CRC = int32(crc32.Checksum(encoded[checksumEnd:], crc32.MakeTable(crc32.Castagnoli)))
	return batch.AppendTo(encoded[:0])
}

// jsonString returns a JSON string of about n bytes, which compresses very well.
func jsonString(n int) string { return `"` + strings.Repeat("x", n) + `"` }
