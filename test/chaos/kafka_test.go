package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/test/groupaudit"
	"queen/test/harness"
)

const (
	kafkaTopic   = "events"
	kafkaGroup   = "billing"
	kafkaMembers = 3
)

func kafkaAddrs() (addrs []string) {
	for id := 1; id <= nodes; id++ {
		addrs = append(addrs, fmt.Sprintf("%s:%d", nodeAddr(id), kafkaPort))
	}
	return addrs
}

// kafkaClient returns a client that is impatient enough to move to a new leader while the old leader
// is still paused or cut off.
func kafkaClient(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(opts,
		kgo.SeedBrokers(kafkaAddrs()...),
		kgo.AlwaysRetryEOF(), // a node may be killed before its first response
		kgo.MetadataMinAge(100*time.Millisecond),
		kgo.RequestTimeoutOverhead(time.Second),
		kgo.ProduceRequestTimeout(time.Second),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }))...)
	if err != nil {
		panic(err) // the options are constant
	}
	return cl
}

// createKafkaTopic creates a topic unless it exists.
func createKafkaTopic(ctx context.Context, topic string) error {
	cl := kafkaClient()
	defer cl.Close()
	req := kmsg.NewCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: partitions, ReplicationFactor: -1}}
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	}
	if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return fmt.Errorf("create the topic %s: %w", topic, err)
	}
	return nil
}

// kafkaLoad is an idempotent producer and a consumer group. The producer sends the records of pusher
// 0, with the transaction id as the key, so that auditLog can check them.
type kafkaLoad struct {
	c           *cluster
	group       *groupaudit.Audit
	stopMembers func()

	mu        sync.Mutex
	sent      []record
	delivered []*kgo.Record
	problems  violations
	// These sets have the values of monitor.leaderChanges at which the clients made progress.
	producedUnder, committedUnder map[int]bool
}

// startKafkaGroup starts the members. They run until the audit, to read the topic to its end.
func startKafkaGroup(c *cluster, seed uint64) *kafkaLoad {
	k := &kafkaLoad{
		c:              c,
		group:          groupaudit.Start(c.t, kafkaAddrs(), kafkaGroup, kafkaTopic, partitions),
		producedUnder:  map[int]bool{},
		committedUnder: map[int]bool{},
	}

	ctx, cancel := context.WithCancel(context.Background())
	var members sync.WaitGroup
	for id := range uint64(kafkaMembers) {
		r := rand.New(rand.NewPCG(seed, 400+id))
		members.Go(func() {
			for ctx.Err() == nil {
				k.consume(ctx, between(r, 10*time.Second, time.Minute))
			}
		})
	}

	k.stopMembers = func() {
		cancel()
		members.Wait()
	}
	c.t.Cleanup(k.stopMembers)
	return k
}

// produce sends records until ctx ends. The client never gives a record up, and no fault justifies an
// error that it cannot retry. So every record must be acknowledged in the end.
func (k *kafkaLoad) produce(ctx context.Context, r *rand.Rand) {
	cl := kafkaClient(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.StopProducerOnDataLossDetected(),
		kgo.ProducerBatchMaxBytes(16<<10)) // a backlog then takes several requests, which are in flight together
	var pending sync.WaitGroup
	for ; ctx.Err() == nil; wait(ctx, k.c.profile.pushEvery) {
		if cl.BufferedProduceRecords() > 5000 { // a full buffer would block Produce
			continue
		}
		for range 1 + r.IntN(10) {
			k.send(cl, r.IntN(partitions), &pending)
		}
	}
	defer time.AfterFunc(drainLimit, cl.Close).Stop() // closing fails the pending records
	pending.Wait()
	cl.Close()
}

func (k *kafkaLoad) send(cl *kgo.Client, partition int, pending *sync.WaitGroup) {
	k.mu.Lock()
	seq := len(k.sent)
	k.sent = append(k.sent, record{queue: kafkaTopic, partition: strconv.Itoa(partition)})
	k.mu.Unlock()

	rec := kgo.KeyStringRecord(txID(0, seq), payload(0, seq))
	rec.Topic = kafkaTopic
	rec.Partition = int32(partition)

	pending.Add(1)
	cl.Produce(context.Background(), rec, func(rec *kgo.Record, err error) {
		defer pending.Done()
		k.mu.Lock()
		defer k.mu.Unlock()
		if err != nil {
			k.problems.add("the Kafka producer gave up %s: %v", rec.Key, err)
			return
		}
		k.sent[seq].acked = true
		k.sent[seq].offset = rec.Offset
		k.producedUnder[k.c.monitor.leaderChanges()] = true
	})
}

// consume is one member, which leaves the group after its lifetime.
func (k *kafkaLoad) consume(ctx context.Context, lifetime time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, lifetime)
	defer cancel()
	cl := kafkaClient(kgo.ConsumerGroup(kafkaGroup), kgo.ConsumeTopics(kafkaTopic), kgo.FetchMaxWait(time.Second),
		kgo.Balancers(kgo.RoundRobinBalancer()), kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(),
		kgo.HeartbeatInterval(300*time.Millisecond), kgo.SessionTimeout(requestTimeout),
		kgo.RebalanceTimeout(requestTimeout), kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart()))
	defer cl.CloseAllowingRebalance()
	for ; ctx.Err() == nil; wait(ctx, k.c.profile.pushEvery) {
		fetches := cl.PollFetches(ctx)
		records := fetches.Records()
		committed := len(records) > 0 && cl.CommitRecords(ctx, records...) == nil
		cl.AllowRebalance()
		k.noteFetches(fetches, committed)
	}
}

func (k *kafkaLoad) noteFetches(fetches kgo.Fetches, committed bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	fetches.EachError(func(topic string, partition int32, err error) {
		if errors.Is(err, kerr.OffsetOutOfRange) {
			k.problems.add("a Kafka member in %s/%d: %v", topic, partition, err)
		}
	})
	fetches.EachRecord(func(rec *kgo.Record) {
		k.delivered = append(k.delivered, rec)
		k.group.Delivered(rec.Partition, rec.Offset)
		if committed {
			k.group.Committed(rec.Partition, rec.Offset+1)
			k.committedUnder[k.c.monitor.leaderChanges()] = true
		}
	})
}

// audit compares what the clients saw with the topic's log.
func (k *kafkaLoad) audit(t testing.TB, log map[partitionKey][]fetchedRecord) {
	t.Helper()
	unwrapped := map[partitionKey][]fetchedRecord{}
	var ends []int64
	for _, at := range kafkaPartitions() {
		ends = append(ends, int64(len(log[at])))
		for _, r := range log[at] {
			var envelope struct {
				Key   string
				Value json.RawMessage
			}
			if err := json.Unmarshal(r.Payload, &envelope); err != nil {
				t.Fatalf("%v offset %d: %v", at, r.Offset, err)
			}
			r.TransactionID = envelope.Key
			r.Payload = envelope.Value
			unwrapped[at] = append(unwrapped[at], r)
		}
	}
	auditLog([]*pusher{{sent: k.sent}}, unwrapped).report(t)

	harness.Eventually(t, drainLimit, func() (bool, string) { return k.group.Reached(ends) })
	k.stopMembers()
	k.group.Report(t)

	for _, rec := range k.delivered {
		stored := unwrapped[kafkaPartitions()[rec.Partition]]
		if rec.Offset >= int64(len(stored)) || string(stored[rec.Offset].Payload) != string(rec.Value) {
			k.problems.add("a Kafka member got %s at offset %d of partition %d, where the log does not have it",
				rec.Key, rec.Offset, rec.Partition)
		}
	}
	k.problems.report(t)

	t.Logf("%d Kafka records were produced under %d leaders, and committed under %d",
		len(k.sent), len(k.producedUnder), len(k.committedUnder))
	// Clients that work only before the first fault and after the last fault reach two leaders.
	if min(len(k.producedUnder), len(k.committedUnder)) <= 2 {
		t.Error("the Kafka clients made no progress between the faults: the run proves nothing")
	}
}

func kafkaPartitions() (all []partitionKey) {
	for p := range partitions {
		all = append(all, partitionKey{kafkaTopic, strconv.Itoa(p)})
	}
	return all
}
