// Package answers checks that a query on the automatic columns gives the same answer as on the JSON.
// DuckDB computes both answers, and the package imports none of the code that chooses or fills columns.
package answers

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// Lake is a `queen dev` that remembers what it was sent. Its windows stay open until Flush.
type Lake struct {
	*harness.Terminal
	Broker *harness.Broker

	t     *testing.T
	kafka *kgo.Client
	sent  map[string][]string // by queue
}

// Start starts a Lake, which runs until the end of t.
func Start(t *testing.T) *Lake {
	port := fmt.Sprint(freeport.Reserve(t))
	term := harness.NewTerminal(t)
	b := term.StartDev("QUEEN_S3_MAX_WINDOW_MS=600000 QUEEN_S3_SAFE_GUARD_MS=20 QUEEN_S3_DISCOVERY_INTERVAL_MS=20 " +
		"QUEEN_KAFKA_PORT=" + port + " queen dev")

	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:"+port), kgo.AllowAutoTopicCreation(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return &Lake{Terminal: term, Broker: b, t: t, kafka: client, sent: map[string][]string{}}
}

// Push sends payloads over HTTP.
func (l *Lake) Push(queue string, payloads ...string) {
	var items []harness.Item
	for _, payload := range payloads {
		items = append(items, harness.Item{Queue: queue, Partition: "0", Payload: payload})
	}
	if err := l.Broker.Push(items...); err != nil {
		l.t.Fatal(err)
	}
	l.sent[queue] = append(l.sent[queue], payloads...)
}

// Produce sends values over Kafka, with the key "k".
func (l *Lake) Produce(queue string, values ...string) {
	var records []*kgo.Record
	for _, value := range values {
		records = append(records, &kgo.Record{Topic: queue, Key: []byte("k"), Value: []byte(value)})
	}
	if err := l.kafka.ProduceSync(l.t.Context(), records...).FirstErr(); err != nil {
		l.t.Fatal(err)
	}
	l.sent[queue] = append(l.sent[queue], values...)
}

// Send sends payloads in batches of random sizes, each over a random protocol.
func (l *Lake) Send(random *rand.Rand, queue string, payloads []string) {
	for len(payloads) > 0 {
		send := l.Push
		if random.IntN(2) == 0 {
			send = l.Produce
		}
		n := 1 + random.IntN(len(payloads))
		send(queue, payloads[:n]...)
		payloads = payloads[n:]
	}
}

// Flush closes the windows of all queues, and waits until their tables have them.
func (l *Lake) Flush() { l.Run("queen sink flush --timeout 2m") }

// Files returns the expression with which the README reads a queue's objects.
func (l *Lake) Files(queue string) string {
	return fmt.Sprintf("read_parquet('%s/queen/*/queue=%s/**/*.parquet', union_by_name = true)", l.Lake(), queue)
}
