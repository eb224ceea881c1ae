package chaos

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/test/harness"
)

// A visitor is a short-lived client. Its connections, queue, partition, producer and group are all
// new, and are deleted or expire afterwards. Whatever a node keeps of a visit therefore piles up.
const (
	// These two stay for the whole run, and are not mirrored.
	sessionsQueue = "sessions"
	beaconsTopic  = "beacons"

	mirroredVisit = "mirrored-visit" // the sink mirrors the queues whose names begin like this
	// sessionBytes fills many segments during a run, so the disk grows unless retention removes them.
	sessionBytes = 32 << 10
)

// visitorKind is a kind of visit, which some clients repeat with a pause.
type visitorKind struct {
	name    string
	clients int
	pause   time.Duration
	visit   func(c *cluster, name string) error
}

func visitorKinds() []visitorKind {
	return []visitorKind{
		{"http-visit", 2, time.Second, (*cluster).visitOverHTTP},
		{"kafka-visit", 3, time.Second, (*cluster).visitOverKafka},
		{mirroredVisit, 1, 5 * time.Second, (*cluster).visitOverHTTP},
	}
}

func (c *cluster) createVisitorQueues() error {
	const retention = `"retentionEnabled":true,"retentionSeconds":30,"dedupWindowSeconds":30`
	return errors.Join(
		createKafkaTopic(c.t.Context(), beaconsTopic),
		c.configure(`{`+retention+`}`, beaconsTopic),
		c.configure(`{`+retention+`,"removeEmptyPartitions":true,"groupIdleSeconds":30}`, sessionsQueue))
}

// runVisitors repeats visits until ctx ends, and finishes the visits that have begun.
func (c *cluster) runVisitors(ctx context.Context) {
	var group sync.WaitGroup
	defer group.Wait()
	for _, kind := range visitorKinds() {
		for id := range kind.clients {
			group.Go(func() {
				for n := 0; ctx.Err() == nil; n++ {
					name := fmt.Sprintf("%s-%d-%d", kind.name, id, n)
					if err := kind.visit(c, name); err != nil {
						c.t.Errorf("%s: %v", name, err)
						return
					}
					c.count(kind.name)
					wait(ctx, kind.pause)
				}
			})
		}
	}
}

// call repeats a request until a node accepts it. Each attempt has a new connection to a random node.
func (c *cluster) call(method, path string, body []byte) error {
	httpClient := client(30 * time.Second) // the delete of a queue may wait 20 s for the sink
	return poll(drainLimit, func() error {
		defer httpClient.CloseIdleConnections()
		req, err := http.NewRequest(method, c.nodes[rand.IntN(nodes)].url+path, bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/json")

		resp, err := httpClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()

		out, err := io.ReadAll(resp.Body)
		alreadyDeleted := method == http.MethodDelete && resp.StatusCode == http.StatusNotFound
		if resp.StatusCode/100 != 2 && !alreadyDeleted {
			return fmt.Errorf("%s %s: %d %s", method, path, resp.StatusCode, out)
		}
		return err
	})
}

func (c *cluster) visitOverHTTP(name string) error {
	session := make([]byte, sessionBytes)
	_, _ = cryptorand.Read(session) // never fails; random bytes defeat the compression of the log
	group := "?subscriptionMode=all&leaseSeconds=5&consumerGroup=" + name
	popSession := "/api/v1/pop/queue/" + sessionsQueue + "/partition/" + name + group
	err := errors.Join(
		c.call("POST", "/api/v1/push", harness.PushBody([]harness.Item{
			{Queue: name, Partition: "p", TxID: name, Payload: "1"},
			{Queue: sessionsQueue, Partition: name, TxID: name, Payload: fmt.Sprintf(`"%x"`, session)},
		})),
		c.call("GET", "/api/v1/pop/queue/"+name+group+"&autoAck=true", nil),
		c.call("GET", popSession, nil), // the lease is left to expire
		c.call("PUT", "/api/v1/kv/visits/"+name, []byte(`{"value":1,"ttlSeconds":10}`)))
	// Hang up during a long poll, so the error is expected.
	impatient := client(200 * time.Millisecond)
	_, _ = c.nodes[rand.IntN(nodes)].get(impatient, popSession+"&wait=true&timeout=30000", new(any))
	impatient.CloseIdleConnections()
	return errors.Join(err, c.call("DELETE", "/api/v1/resources/queues/"+name, nil))
}

func (c *cluster) visitOverKafka(name string) error {
	for _, step := range []func(context.Context, string) error{
		createKafkaTopic, produceOnce, consumeOnce, deleteKafkaGroup,
	} {
		err := poll(drainLimit, func() error {
			ctx, cancel := context.WithTimeout(context.Background(), drainLimit/4)
			defer cancel()
			return step(ctx, name)
		})
		if err != nil {
			return err
		}
	}
	return c.call("DELETE", "/api/v1/resources/queues/"+name, nil)
}

// produceOnce writes to the topic and to beaconsTopic, as a new idempotent producer.
func produceOnce(ctx context.Context, topic string) error {
	producer := kafkaClient()
	defer producer.Close()
	defer context.AfterFunc(ctx, producer.Close)() // a record that was sent ignores ctx
	err := producer.ProduceSync(ctx,
		&kgo.Record{Topic: topic, Value: []byte("1")}, &kgo.Record{Topic: beaconsTopic, Value: []byte("1")}).FirstErr()
	if err != nil {
		return fmt.Errorf("produce: %w", err)
	}
	return nil
}

// consumeOnce reads a record of the topic name in the group name. Every second member is static. A
// static member does not say that it leaves, so its session has to expire.
func consumeOnce(ctx context.Context, name string) error {
	options := []kgo.Opt{
		kgo.ConsumerGroup(name), kgo.ConsumeTopics(name), kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(time.Second), kgo.SessionTimeout(requestTimeout), kgo.RebalanceTimeout(requestTimeout),
	}
	if rand.IntN(2) == 0 {
		options = append(options, kgo.InstanceID(name))
	}
	member := kafkaClient(options...)
	defer member.Close()
	for ctx.Err() == nil {
		if records := member.PollFetches(ctx).Records(); len(records) > 0 {
			_ = member.CommitRecords(ctx, records...) // a fault may end the membership first
			return nil
		}
	}
	return fmt.Errorf("consume: %w", ctx.Err())
}

// deleteKafkaGroup fails as long as the group has a member.
func deleteKafkaGroup(ctx context.Context, group string) error {
	cl := kafkaClient()
	defer cl.Close()
	req := kmsg.DeleteGroupsRequest{Groups: []string{group}}
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.Groups[0].ErrorCode)
	}
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return fmt.Errorf("delete the group: %w", err)
	}
	return nil
}
