package node

import (
	"encoding/base64"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// searchRequest asks partition 0 of the topic "orders" for each of the timestamps.
func searchRequest(timestamps ...int64) *kmsg.ListOffsetsRequest {
	topic := kmsg.ListOffsetsRequestTopic{Topic: "orders"}
	for _, millis := range timestamps {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Timestamp = millis
		topic.Partitions = append(topic.Partitions, p)
	}
	return &kmsg.ListOffsetsRequest{Version: 6, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{topic}}
}

// search has results of the form "offset@timestamp".
func (c *rawClient) search(timestamps ...int64) string {
	c.t.Helper()
	var results []string
	for _, p := range c.roundTrip(searchRequest(timestamps...)).(*kmsg.ListOffsetsResponse).Topics[0].Partitions {
		results = append(results, outcome(p.ErrorCode, fmt.Sprint(p.Offset, "@", p.Timestamp)))
	}
	return strings.Join(results, " ")
}

// Spark reads a range of time in this way: it looks up the offsets of both ends.
func TestKafkaConsumerFindsOneDayOfCopiedHistory(t *testing.T) {
	t.Parallel()
	const day, perDay = 24 * time.Hour, 100
	n, _ := openKafka(t)
	first := time.Date(2024, 3, 1, 0, 0, 0, 0, time.UTC)
	var history []*kgo.Record
	for i := range 5 * perDay {
		at := first.Add(time.Duration(i) * day / perDay)
		history = append(history, &kgo.Record{Value: fmt.Append(nil, i), Timestamp: at})
	}
	client := newKafkaClient(t, n)
	produceRecords(t, client, "orders", history...)

	end, err := searchRequest(first.Add(3*day).UnixMilli()).RequestWith(kafkaContext(t), client)
	if err != nil {
		t.Fatal(err)
	}
	start := kgo.NewOffset().AfterMilli(first.Add(2 * day).UnixMilli())
	consumer := newKafkaClient(t, n, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"orders": {0: start}}))
	fetches := consumer.PollRecords(kafkaContext(t), 1)
	if err := fetches.Err(); err != nil {
		t.Fatal(err)
	}
	from := fetches.Records()[0].Offset
	to := end.Topics[0].Partitions[0].Offset
	if from != 2*perDay || to != 3*perDay {
		t.Errorf("the third day has the offsets %d to %d, want %d to %d", from, to, 2*perDay, 3*perDay)
	}
}

func TestKafkaSearchesTheTimestampsOfEveryKindOfRecord(t *testing.T) {
	t.Parallel()
	const future = int64(4_000_000_000_000)
	envelope := func(millis int64) string { return fmt.Sprintf(`{"kafka":1,"timestamp":%d,"value":1}`, millis) }
	n, c := openKafka(t)
	c.expect("an empty partition", c.search(0), "-1@-1")

	untimed := plainBatch("a")
	untimed.FirstTimestamp = -1
	c.expect("produce", c.produce("orders", untimed), "offset 0")
	c.expect("a record without a timestamp", c.search(0), "-1@-1")

	pushOverHTTP(t, n, "orders", "0", envelope(2000))
	pushOverHTTP(t, n, "orders", "0", envelope(1000))
	pushOverHTTP(t, n, "orders", "0", `"no envelope"`)
	stored := fetchOverHTTP(t, n, "orders")[3].TS.UnixMilli()
	identity{url: n.URL()}.expect(t, 200, "POST", "/api/v1/timers", fmt.Sprintf(
		`{"operations":[{"op":"schedule","queue":"orders","partition":"0","timerKey":"k","txn":"k","delayMs":0,`+
			`"payload":%q}]}`, base64.StdEncoding.EncodeToString([]byte(envelope(future)))))
	consumeRecords(t, n, "orders", 5) // waits for the timer

	for millis, want := range map[int64]string{
		0:             "1@2000",
		1000:          "1@2000",
		2001:          fmt.Sprint("3@", stored),
		stored:        fmt.Sprint("3@", stored),
		stored + 1:    fmt.Sprint("4@", future),
		future:        fmt.Sprint("4@", future),
		future + 1:    "-1@-1",
		math.MaxInt64: "-1@-1",
	} {
		c.expect(fmt.Sprint("timestamp ", millis), c.search(millis), want)
	}
	c.expect("the highest timestamp", c.search(-3), "UNSUPPORTED_VERSION")
	c.expect("a partition twice", c.search(0, 1), "INVALID_REQUEST INVALID_REQUEST")
}
