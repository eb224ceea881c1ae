package peers

import (
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// liveCodec is the compression.type of the live job's topic. It is also the producer's codec, or Kafka would
// have to compress each batch again.
const liveCodec = "lz4"

// A liveJob is a producer and a consumer group that use a new topic while the system mirrors it.
type liveJob struct {
	addr, topic string
	input       totals
	received    atomic.Int64 // bytes, by the consumer
}

func newLiveJob(t *testing.T, addr, topic string, input totals) *liveJob {
	createTopic(t, addr, topic, map[string]*string{"compression.type": new(liveCodec)})
	return &liveJob{addr: addr, topic: topic, input: input}
}

// createTopic creates a topic in Queen or in Kafka, and leaves the kernel no earlier writes to flush.
func createTopic(t *testing.T, addr, topic string, configs map[string]*string) {
	admin, err := sarama.NewClusterAdmin([]string{addr}, nil)
	check(t, err)
	defer admin.Close()

	detail := &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1, ConfigEntries: configs}
	check(t, admin.CreateTopic(topic, detail, false))
	syscall.Sync()
}

// measure runs the clients until the group has read every record, and mirrored returns true.
func (j *liveJob) measure(t *testing.T, processes []*harness.Process, mirrored func() bool) sample {
	clients, ctx := errgroup.WithContext(t.Context())
	clients.Go(func() error { return j.produce(ctx) })
	clients.Go(func() error { return j.consume(ctx) })

	s := measure(t, processes, func() bool {
		if ctx.Err() == nil && !mirrored() {
			return false
		}
		check(t, clients.Wait())
		return true
	})
	s.networkBytes = float64(j.received.Load())
	return s
}

// produce sends the input as fast as the broker accepts it. The client is idempotent, and waits for all replicas.
func (j *liveJob) produce(ctx context.Context) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(j.addr), kgo.DefaultProduceTopic(j.topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.Lz4Compression()))
	if err != nil {
		return err
	}
	defer client.Close()

	result := kgo.AbortingFirstErrPromise(client)
	generate(j.input.records, func(items []harness.Item) {
		for _, item := range items {
			r := &kgo.Record{Partition: int32(number(item.Partition)), Value: []byte(item.Payload)}
			client.Produce(ctx, r, result.Promise())
		}
	})
	return result.Err()
}

func (j *liveJob) consume(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	client, err := kgo.NewClient(kgo.SeedBrokers(j.addr), kgo.ConsumeTopics(j.topic),
		kgo.ConsumerGroup("billing-"+j.topic), kgo.WithHooks(j))
	if err != nil {
		return err
	}
	defer client.Close()

	var records, bytes int
	for records < j.input.records {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			records++
			bytes += len(r.Value)
		}
	}
	if records != j.input.records || bytes != j.input.bytes {
		return fmt.Errorf("the group has read %d records with %d bytes, want %+v", records, bytes, j.input)
	}
	return client.CommitUncommittedOffsets(ctx)
}

// OnBrokerRead implements kgo.HookBrokerRead.
func (j *liveJob) OnBrokerRead(_ kgo.BrokerMetadata, _ int16, bytes int, _, _ time.Duration, _ error) {
	j.received.Add(int64(bytes))
}

// queenLive returns the live job on a new process. Its windows close as often as the connector's files.
func queenLive(input totals, settings harness.Env) job {
	return func(t *testing.T, store *harness.Gateway) sample {
		port := fmt.Sprint(freeport.Reserve(t))
		env := sinkEnv(store, commitInterval, settings).With("QUEEN_KAFKA_PORT", port)
		broker := harness.StartBroker(t, t.TempDir(), env)

		live := newLiveJob(t, "127.0.0.1:"+port, queue, input)
		s := live.measure(t, []*harness.Process{broker.Process}, func() bool {
			return tableRecords(store, queenTable) >= input.records
		})
		s.segmentBytes = diskUsage(t, broker, "segments")
		s.raftBytes = diskUsage(t, broker, "raft")
		return s
	}
}

// diskUsage returns the bytes that the files in one part of a broker's data directory occupy.
func diskUsage(t *testing.T, broker *harness.Broker, part string) (bytes float64) {
	broker.Signal(syscall.SIGSTOP) // no file may vanish during the count
	defer broker.Signal(syscall.SIGCONT)

	check(t, filepath.Walk(filepath.Join(broker.Dir, part), func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			bytes += 512 * float64(info.Sys().(*syscall.Stat_t).Blocks)
		}
		return err
	}))
	return bytes
}

// live returns the live job with a new topic and a new connector.
func (k *kafka) live(input totals) job {
	return func(t *testing.T, store *harness.Gateway) sample {
		k.topics++
		live := newLiveJob(t, k.addr, fmt.Sprint("live-", k.topics), input)
		s := k.mirror(t, store, live.topic, live.measure)
		s.segmentBytes = k.topicBytes(t, live.topic)
		check(t, k.admin.DeleteTopic(live.topic))
		return s
	}
}

// topicBytes returns the size of a topic's log segments.
func (k *kafka) topicBytes(t *testing.T, name string) (bytes float64) {
	brokers, _, err := k.admin.DescribeCluster()
	check(t, err)
	id := brokers[0].ID()
	dirs, err := k.admin.DescribeLogDirs([]int32{id})
	check(t, err)

	for _, topic := range dirs[id][0].Topics {
		for _, p := range topic.Partitions {
			if topic.Topic == name {
				bytes += float64(p.Size)
			}
		}
	}
	return bytes
}
