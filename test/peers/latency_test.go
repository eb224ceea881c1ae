package peers

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

const (
	steadyRate    = 1000 // records per second
	steadyRecords = 15 * steadyRate
	warmUpRecords = 5 * steadyRate // not measured: the clients connect, and the group forms
)

// measureLatency sends records to an empty topic at a steady rate, while a consumer group reads them.
func measureLatency(t *testing.T, addr, topic string) sample {
	var payloads [][]byte
	generate(steadyRecords, func(items []harness.Item) {
		for _, item := range items {
			payloads = append(payloads, []byte(item.Payload))
		}
	})

	// The key of a record is its index in these slices.
	sent := make([]time.Time, steadyRecords)
	acked := make([]time.Time, steadyRecords)
	received := make([]time.Time, steadyRecords)

	ctx, cancel := context.WithTimeout(t.Context(), timeLimit)
	defer cancel()
	clients, ctx := errgroup.WithContext(ctx)
	clients.Go(func() error { return produceSteadily(ctx, addr, topic, payloads, sent, acked) })
	clients.Go(func() error { return recordArrivals(ctx, addr, topic, received) })
	check(t, clients.Wait())

	var s sample
	for i := warmUpRecords; i < steadyRecords; i++ {
		s.ackMillis = append(s.ackMillis, acked[i].Sub(sent[i]).Seconds()*1000)
		s.deliveryMillis = append(s.deliveryMillis, received[i].Sub(sent[i]).Seconds()*1000)
	}
	return s
}

// produceSteadily does not wait for an acknowledgement before it sends the next record. Otherwise a
// broker that pauses would delay only one record.
func produceSteadily(ctx context.Context, addr, topic string, payloads [][]byte, sent, acked []time.Time) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer client.Close()

	var failure atomic.Pointer[error]
	begin := time.Now()
	for i, payload := range payloads {
		time.Sleep(time.Until(begin.Add(time.Duration(i) * time.Second / steadyRate)))
		key := binary.BigEndian.AppendUint32(nil, uint32(i))
		record := &kgo.Record{Partition: int32(i % partitions), Key: key, Value: payload}
		sent[i] = time.Now()
		client.Produce(ctx, record, func(_ *kgo.Record, err error) {
			acked[i] = time.Now()
			if err != nil {
				failure.Store(&err)
			}
		})
	}

	if err := client.Flush(ctx); err != nil {
		return err
	}
	if err := failure.Load(); err != nil {
		return *err
	}
	return nil
}

func recordArrivals(ctx context.Context, addr, topic string, received []time.Time) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic), kgo.ConsumerGroup("billing-"+topic))
	if err != nil {
		return err
	}
	defer client.Close()

	for missing := len(received); missing > 0; {
		fetches := client.PollFetches(ctx)
		now := time.Now()
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			i := binary.BigEndian.Uint32(r.Key)
			if !received[i].IsZero() {
				return fmt.Errorf("record %d has arrived twice", i)
			}
			received[i] = now
			missing--
		}
	}
	return nil
}

// queenLatency returns the latency job on a new process, whose sink mirrors the topic meanwhile.
func queenLatency(settings harness.Env) job {
	return func(t *testing.T, store *harness.Gateway) sample {
		port := fmt.Sprint(freeport.Reserve(t))
		harness.StartBroker(t, t.TempDir(), sinkEnv(store, commitInterval, settings).With("QUEEN_KAFKA_PORT", port))
		createTopic(t, "127.0.0.1:"+port, queue, nil)
		return measureLatency(t, "127.0.0.1:"+port, queue)
	}
}

// latency returns the latency job on a new topic with the given configs. No connector runs.
func (k *kafka) latency(configs map[string]*string) job {
	return func(t *testing.T, _ *harness.Gateway) sample {
		k.topics++
		topic := fmt.Sprint("steady-", k.topics)
		createTopic(t, k.addr, topic, configs)
		return measureLatency(t, k.addr, topic)
	}
}
