package kafka

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"

	"queen/test/harness"
)

func newAdmin(t *testing.T, addr string) sarama.ClusterAdmin {
	config := sarama.NewConfig()
	config.Admin.Timeout = time.Minute
	admin, err := sarama.NewClusterAdmin([]string{addr}, config)
	check(t, err)
	t.Cleanup(func() { admin.Close() })
	return admin
}

const (
	movedPartitions = 3
	recordsPerDay   = 300
	historyDays     = 5
)

// abortTransaction writes records that no consumer may get. They also make every offset in Kafka
// higher than that of the copy, so that an offset which is not translated skips records.
func abortTransaction(t *testing.T, addr, topic string) {
	config := sarama.NewConfig()
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewRoundRobinPartitioner
	config.Producer.Transaction.ID = "aborted"
	config.Producer.Retry.Max = 1000 // Kafka first has to create its log of transactions
	config.Producer.Transaction.Retry.Max = 1000
	config.Net.MaxOpenRequests = 1

	producer, err := sarama.NewSyncProducer([]string{addr}, config)
	check(t, err)
	defer producer.Close()

	check(t, producer.BeginTxn())
	for range 5 * movedPartitions {
		value := sarama.StringEncoder(order(-1))
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Key: value, Value: value})
		check(t, err)
	}
	check(t, producer.AbortTxn())
}

// history returns records with the totals 0 to count-1, and with the offsets of their copies. Each
// day from start on has recordsPerDay records.
func history(start time.Time, count int) (records []string) {
	for n := range count {
		at := start.Add(time.Duration(n) * 24 * time.Hour / recordsPerDay)
		records = append(records, fmt.Sprintf("%d %d %d x%x x%x x%x x%x", n%movedPartitions, n/movedPartitions,
			at.UnixMilli(), fmt.Sprint("customer-", n), order(n), "source", "shop"))
	}
	return records
}

func orderValues(from, to int) (values []string) {
	for n := from; n < to; n++ {
		values = append(values, order(n))
	}
	return sorted(values)
}

// The group billing has read the whole history when it moves, and the group audit only a part.
func TestMirrorMakerMovesTopicsAndGroups(t *testing.T) {
	const (
		old    = historyDays * recordsPerDay // the records before MirrorMaker starts
		copied = old + 60                    // and those until the producer moves
		all    = copied + 60
	)

	began := time.Now()
	// The records after the history fall on yesterday, because Kafka rejects a timestamp over an hour ahead.
	firstDay := began.UTC().Truncate(24*time.Hour).AddDate(0, 0, -historyDays-1)
	records := history(firstDay, all)

	_, source := harness.StartKafka(t, jvm[1:])
	produce := func(addr, topic string, records []string) {
		librdkafka.run(t, records, "produce", topic, bootstrap(addr), "enable.idempotence=true")
	}
	readAs := func(group, addr string, args ...string) []string {
		args = with(args, "-b", addr, "-X", "auto.offset.reset=earliest", "-e", "-G", group, "orders")
		return kcat.run(t, nil, args...)
	}

	configs := map[string]map[string]*string{
		"orders":    {"retention.ms": new("2592000000")},
		"clicks":    {},
		"customers": {"cleanup.policy": new("compact")},
	}
	kafka := newAdmin(t, source)
	for topic, config := range configs {
		detail := &sarama.TopicDetail{NumPartitions: movedPartitions, ReplicationFactor: 1}
		detail.ConfigEntries = maps.Clone(config)
		detail.ConfigEntries["max.compaction.lag.ms"] = new("86400000") // Queen would refuse it
		detail.ConfigEntries["retention.bytes"] = new("1")              // Kafka keeps a segment, and Queen would not
		check(t, kafka.CreateTopic(topic, detail, false))
		abortTransaction(t, source, topic)
		produce(source, topic, records[:old])
	}

	mustEqual(t, "billing read in Kafka", sorted(readAs("billing", source)), orderValues(0, old)...)
	audited := readAs("audit", source, "-c", fmt.Sprint(old-100))

	// Steps 1 and 2 of the guide.
	g := startGuide(t, "kafka.example.com:9092", source)
	g.run(t, "columns add orders")
	mirror := g.serve(t, "connect-mirror-maker.sh")
	g.waitForQueue(t, "orders", old)
	g.waitForQueue(t, "clicks", old)
	for topic := range configs {
		librdkafka.consume(t, g.addr, topic, movedPartitions, records[:old])
	}
	target := newAdmin(t, g.addr)
	waitForConfigs(t, target, configs)

	var days []string
	for day := range historyDays {
		days = append(days, fmt.Sprint(firstDay.AddDate(0, 0, day).Format(time.DateOnly), " ", recordsPerDay))
	}
	mustEqual(t, "the guide's query", g.run(t, "produced_at::DATE"), days...)
	mustEqual(t, "records under the day of the copy", g.query(t, fmt.Sprintf(
		"SELECT queue, count(*), count(produced_at) FROM lake WHERE dt >= '%s' GROUP BY queue ORDER BY queue",
		began.UTC().Format(time.DateOnly))), fmt.Sprint("clicks ", old, 0), fmt.Sprint("orders ", old, old))

	g.run(t, "customers sinkEnabled=true")
	g.waitForUndecided(t, "heartbeats", "kafka.checkpoints.internal",
		"mm2-configs.kafka.internal", "mm2-offsets.kafka.internal", "mm2-status.kafka.internal")
	g.run(t, "mm2-configs")
	g.waitForUndecided(t)

	// Step 3. The producer still writes to Kafka.
	g.run(t, "compression.type=snappy")
	configs["orders"]["compression.type"] = new("snappy")
	waitForOffsets(t, target, "billing", old/movedPartitions)
	described := strings.Join(strings.Fields(strings.Join(g.run(t, "--describe --group billing"), " ")), " ")
	if want := fmt.Sprintf("billing orders 0 %d %[1]d 0", old/movedPartitions); !strings.Contains(described, want) {
		t.Errorf("kafka-consumer-groups printed %q, want %q", described, want)
	}
	produce(source, "orders", records[old:copied])
	read := g.run(t, "-G billing")

	// Step 4.
	harness.Eventually(t, timeLimit, func() (bool, string) {
		sums := g.run(t, "cksum")
		return len(sums) == 2 && sums[0] == sums[1], fmt.Sprint("the last records differ: ", sums)
	})
	produce(g.addr, "orders", records[copied:])
	stop(t, mirror)
	waitForConfigs(t, target, configs)

	librdkafka.consume(t, g.addr, "orders", movedPartitions, records)
	mustEqual(t, "billing read in Queen", sorted(with(read, g.run(t, "-G billing")...)), orderValues(old, all)...)
	audited = slices.Compact(sorted(with(audited, readAs("audit", g.addr)...)))
	mustEqual(t, "audit read in both", audited, orderValues(0, all)...)

	g.waitForQueue(t, "orders", all)
	g.waitForQueue(t, "customers", old)
	totals := func(queue string, count int) string { return fmt.Sprint(queue, " ", count, count, 0, count-1) }
	mustEqual(t, "the lake", g.query(t, `SELECT queue, count(*), count(DISTINCT n), min(n), max(n)
		FROM (SELECT queue, (payload->>'$.value.total')::BIGINT AS n FROM lake) GROUP BY queue ORDER BY queue`),
		totals("clicks", old), totals("customers", old), totals("orders", all))
	harness.MustBeClean(t, g.lake, g.broker.URL)
}

// waitForConfigs waits until the topics have these configs, and no others.
func waitForConfigs(t *testing.T, admin sarama.ClusterAdmin, configs map[string]map[string]*string) {
	t.Helper()
	harness.Eventually(t, timeLimit, func() (bool, string) {
		topics, err := admin.ListTopics()
		for topic, want := range configs {
			got := topics[topic].ConfigEntries
			if !maps.EqualFunc(got, want, func(a, b *string) bool { return *a == *b }) {
				text, _ := json.Marshal(got) // encoding strings cannot fail
				return false, fmt.Sprintf("%s has the configs %s: %v", topic, text, err)
			}
		}
		return true, ""
	})
}

// waitForOffsets waits until a group has committed an offset in each partition of "orders".
func waitForOffsets(t *testing.T, admin sarama.ClusterAdmin, group string, want int64) {
	t.Helper()
	harness.Eventually(t, timeLimit, func() (bool, string) {
		resp, err := admin.ListConsumerGroupOffsets(group, nil)
		if err != nil {
			return false, err.Error()
		}
		var got []int64
		for _, block := range resp.Blocks["orders"] {
			got = append(got, block.Offset)
		}
		return slices.Equal(got, slices.Repeat([]int64{want}, movedPartitions)),
			fmt.Sprintf("%s has the offsets %v, want %d", group, got, want)
	})
}
