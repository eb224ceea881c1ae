package console

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

func TestKafkaGroupShowsItsLag(t *testing.T) {
	_, env := newLake(t, "orders")
	port := fmt.Sprint(freeport.Reserve(t))
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_KAFKA_PORT", port))
	for range 38 {
		if err := b.Push(harness.Item{Queue: "orders", Partition: "0", Payload: "1"}); err != nil {
			t.Fatal(err)
		}
	}
	pop(t, b, "?batch=38&autoAck=true") // a Queen group with the same name, and without lag

	member, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:"+port),
		kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close()
	if err := member.CommitRecords(t.Context(), member.PollRecords(t.Context(), 1).Records()...); err != nil {
		t.Fatal(err)
	}

	p := openPage(t, b.URL)
	p.expect("#queues tbody", `^orders .* 37 `)
	p.activate("orders")
	p.activate("Consumers")
	p.expect("#groups tbody", `^billing Kafka 37 .*billing 0 `)
	p.screenshot("kafka-queue")

	p.activate("Groups")
	p.expect("#groups tbody", `^billing orders Kafka \S+ 37 .* billing orders HTTP – 0 – 0$`)
	p.screenshot("groups")

	p.activate("billing")
	p.expect("#partitions tbody", `^0 37 .* 1 38`)
	p.waitFor(`document.querySelector("#seek") === null`) // it would move the Queen group
	p.screenshot("kafka-group")

	member.Close()
	if err := b.Push(harness.Item{Queue: "orders", Partition: "1", Payload: "1"}); err != nil {
		t.Fatal(err)
	}
	p.expect("#partitions tbody", `^0 37 .* 1 38 1 unknown – – 1$`)
	p.activate("Groups")
	p.expect("#groups tbody", `^billing orders Kafka \S+ 37 \+ unknown `)
}

func TestKafkaRecordShowsKeyValueAndHeaders(t *testing.T) {
	const value, markup = `{"id":9007199254740993,"total":42.00}`, "<img src=x>"
	const lookalike = `{"kafka":1,"timestamp":1,"value":1,"more":2}`

	_, env := newLake(t, "orders")
	port := fmt.Sprint(freeport.Reserve(t))
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_KAFKA_PORT", port))
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","options":{}}`, nil)

	producer, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:"+port), kgo.DefaultProduceTopic("orders"),
		kgo.ManualFlushing()) // one batch, and so one window
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()

	headers := []kgo.RecordHeader{{Key: "h", Value: []byte(markup)}, {Key: "h", Value: []byte{0}}, {Key: "none"}}
	for _, r := range []*kgo.Record{
		{Key: []byte("ada"), Value: []byte(value), Headers: headers},
		{Key: []byte{255, 0}},
		{Value: []byte{}},
		// A list has only the beginning of these values.
		{Value: make([]byte, 9000)},
		{Value: []byte(strings.Repeat(`"`, 9000))},
		{Value: []byte("[" + strings.Repeat("1.0,", 3000) + "1]")},
		{Key: []byte("ben"), Headers: []kgo.RecordHeader{{Key: "trace", Value: make([]byte, 9000)}}},
	} {
		producer.Produce(t.Context(), r, nil)
	}
	if err := producer.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.WaitWindows(t, "orders", 1, patience)

	push(t, b, "orders", lookalike)
	m := pop(t, b, "/partition/0?batch=1")[0]
	call(t, "POST", b.URL+"/api/v1/ack", "", fmt.Sprintf(
		`{"consumerGroup":"billing","partitionId":%q,"transactionId":%q,"status":"dlq"}`,
		m.PartitionID, m.TransactionID), nil)

	const others = ` hexff 00 tombstone null empty null hex[0 ]+ null "+ null \[(1\.0,?)+ ben cut off`
	p := openPage(t, b.URL)
	for _, c := range [][2]string{
		{"messages?order=oldest", others + " – " + regexp.QuoteMeta(lookalike)},
		{"window?k=1", others},
		{"dead-letters?group=billing", ""},
	} {
		p.eval(`location.hash = "/%s&queue=orders"`, c[0])
		p.expect(`[data-label="Key"], .payload`, "^ada "+regexp.QuoteMeta(value)+c[1]+"$")
		p.activate(value)
		p.expect(".record", "^Key ada Headers h: "+markup+` h: hex00 none: null .* 9007199254740993, "total": 42.00 }`)
		p.screenshot("kafka-record")
		p.activate("Show the envelope")
		p.expect(".record", `^\{ "kafka": 1,`)
	}

	p.eval(`location.hash = "/messages?queue=orders"`)
	for _, c := range [][2]string{{"timestamp", lookalike}, {"ada", value}, {markup, value}, {`"total": 42`, value}} {
		p.fill("search", c[0]+kb.Enter)
		p.waitFor(`new URLSearchParams(location.hash).get("search") == %q`, c[0])
		p.expect("#messages :is(.payload, footer)", "^"+regexp.QuoteMeta(c[1])+" 1 found in 8 messages")
	}
}

func TestLagOfAQueueSaysThatItIsPartial(t *testing.T) {
	port := fmt.Sprint(freeport.Reserve(t))
	b := harness.StartBroker(t, dataDir(t), harness.Env{"QUEEN_KAFKA_PORT": port})
	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:" + port))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	write := func(queue, partition string, count int) {
		item := harness.Item{Queue: queue, Partition: partition, Payload: "1"}
		if err := b.Push(slices.Repeat([]harness.Item{item}, count)...); err != nil {
			t.Fatal(err)
		}
	}
	commit := func(group, queue string, partition int32, offset int64) {
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Group = group
		req.Topics = []kmsg.OffsetCommitRequestTopic{{
			Topic: queue, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: offset}},
		}}
		resp, err := req.RequestWith(t.Context(), client)
		if err != nil || resp.Topics[0].Partitions[0].ErrorCode != 0 {
			t.Fatalf("%+v: %v", resp, err)
		}
	}
	p := openPage(t, b.URL+"/#/queues")
	expectLag := func(queue, lag string) {
		t.Helper()
		p.eval(`location.hash = "/queues?search=%s"`, queue)
		p.expect(`#queues :is(td.wide a, [data-label="Consumer lag"])`, "^"+queue+" "+lag+"$")
		expectStatus(t, b, 0, queue+` .*B +`+lag+` +0 `)
		for _, command := range [][]string{{"queue", "list"}, {"queue", "describe", queue}} {
			_, out := harness.RunCommand(t, append(command, "--broker", b.URL)...)
			if !regexp.MustCompile(`\n(` + queue + ` +\d+|\d) +\d+ +` + lag + ` +0 `).MatchString(out) {
				t.Errorf("%v lacks the lag %s:\n%s", command, lag, out)
			}
		}
	}

	write("many", "0", 3000)
	for i := range 50 {
		commit(fmt.Sprint("group-", i), "many", 0, 2999)
	}
	expectLag("many", "1")
	commit("last", "many", 0, 0)
	expectLag("many", `1 \+ unknown`)
	p.activate("many")
	p.expect(".tiles", `Consumer lag 1 \+ unknown ≥ \d`)
	p.activate("1 + unknown")
	p.expect("#groups tbody", "^last Kafka 3,000 ")
	p.expect("#groups footer", "^1–25 of 51 Previous Next$")

	write("few", "0", 100)
	commit("audit", "few", 0, 0)
	p.eval(`location.hash = "/queues?sort=consumerLag"`)
	p.expect(`#queues :is(td.wide a, [data-label="Consumer lag"])`, "^many 3,000 few 100$")

	write("pair", "0", 5)
	write("pair", "1", 5)
	commit("audit", "pair", 0, 5)
	commit("billing", "pair", 0, 5)
	commit("billing", "pair", 1, 5)
	expectLag("pair", `0 \+ unknown`)
	p.activate("0 + unknown")
	p.expect("#groups tbody", `^audit Kafka 0 \+ unknown .* billing Kafka 0 `)
	commit("audit", "pair", 1, 5)
	expectLag("pair", "0")
}
