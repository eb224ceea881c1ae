package kafka

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/test/harness"
)

const clusterPartitions = 3

// idempotent lists the producers of the cluster tests. Each writes to the topic with its name.
var idempotent = []struct {
	client
	// With these settings, small batches keep several requests in flight, and the producer notices
	// a new leader within 100 ms.
	eager []string
}{
	{client: java, eager: []string{"batch.size=2048", "metadata.max.age.ms=100", "retry.backoff.ms=20"}},
	{client: librdkafka, eager: []string{"batch.num.messages=100", "topic.metadata.refresh.interval.ms=100",
		"metadata.max.age.ms=60000", "retry.backoff.ms=20", "reconnect.backoff.max.ms=200"}},
}

// cluster is three nodes that mirror every queue.
type cluster struct {
	*harness.Cluster
	lake     string
	addr     string           // the advertised addresses, with commas
	nodes    []string         // the addresses that the nodes listen on
	settings map[int][]string // by node ID
}

// startCluster puts the proxy, unless it is nil, in front of each node. pairs adds settings, as in Env.With.
func startCluster(t *testing.T, p *proxy, pairs ...string) *cluster {
	lake, env := startLake(t)
	c := &cluster{Cluster: harness.NewCluster(t, env.With(pairs...)), lake: lake, settings: map[int][]string{}}
	var advertised []string
	for id := 1; id <= 3; id++ {
		addr, env := listener(t, nil)
		c.nodes = append(c.nodes, addr)
		c.settings[id] = []string{"QUEEN_KAFKA_PORT", env["QUEEN_KAFKA_PORT"]}
		if p != nil {
			addr = p.listen(t, addr)
			c.settings[id] = with(c.settings[id], "QUEEN_KAFKA_ADVERTISED_ADDR", addr)
		}
		advertised = append(advertised, addr)
		c.Launch(id, c.settings[id]...)
	}

	c.addr = strings.Join(advertised, ",")
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
	}
	return c
}

func (c *cluster) leader(t *testing.T) (id int) {
	harness.Eventually(t, time.Minute, func() (bool, string) {
		id = c.Nodes[1].Membership(t).Leader
		return id != 0, "no leader"
	})
	return id
}

func (c *cluster) startProducers(t *testing.T, eager bool) []*process {
	var producers []*process
	for _, p := range idempotent {
		librdkafka.run(t, nil, "create", p.name, fmt.Sprint(clusterPartitions), bootstrap(c.addr))
		args := []string{"produce", p.name, bootstrap(c.addr), "enable.idempotence=true"}
		if eager {
			args = with(args, p.eager...)
		}
		producers = append(producers, p.start(t, args...))
	}
	return producers
}

// check waits for the producers. The log must then have the records in order, and the lake must
// have each record once.
func (c *cluster) check(t *testing.T, producers []*process, records []string) {
	var topics []string
	for i, p := range idempotent {
		producers[i].finishProducing(t, records)
		p.consume(t, c.addr, p.name, clusterPartitions, records)
		topics = append(topics, p.name)
	}
	checkLake(t, c.lake, c.Nodes[1], topics, len(records))
}

func TestKilledLeadersLoseAndRepeatNothing(t *testing.T) {
	const kills, perKill = 3, 12_000
	c := startCluster(t, nil)
	producers := c.startProducers(t, false)
	records := orders(kills*perKill, clusterPartitions)

	for round := range kills {
		leader := c.leader(t)
		// The leader dies while it handles the second third. Its successor gets the last third.
		part := records[round*perKill : (round+1)*perKill]
		for _, p := range producers {
			p.send(part[:perKill/3])
			p.waitForLines(t, round*perKill+perKill/3)
		}
		for i := perKill / 3; i < 2*perKill/3; i++ {
			for _, p := range producers {
				p.send(part[i : i+1])
			}
		}

		c.Nodes[leader].Kill()
		for _, p := range producers {
			t.Logf("killed node %d; %d records were not acknowledged yet", leader,
				round*perKill+2*perKill/3-int(p.printed.Load()))
			p.send(part[2*perKill/3:])
		}

		for _, p := range producers {
			p.waitForLines(t, (round+1)*perKill)
		}
		c.Launch(leader, c.settings[leader]...).WaitHealthy(t)
	}
	c.check(t, producers, records)
}

func TestMovingLeaderAndLostResponsesLoseAndRepeatNothing(t *testing.T) {
	proxy := newProxy(true)
	c := startCluster(t, proxy)
	producers := c.startProducers(t, true)
	records := orders(20_000, clusterPartitions)
	for _, p := range producers {
		p.send(records)
	}
	c.check(t, producers, records)

	for _, p := range idempotent {
		dropped := proxy.count(event{topic: p.name, kind: "response"}) / dropEvery
		var requests []int
		for _, node := range c.nodes {
			requests = append(requests, proxy.count(event{topic: p.name, kind: "node", value: node}))
		}
		t.Logf("%s: %d lost responses, requests by node: %v", p.name, dropped, requests)
		if dropped == 0 || slices.Max(requests) == proxy.count(event{topic: p.name, kind: "request"}) {
			t.Errorf("%s lost no response, or used only one node", p.name)
		}
	}
}

// A leader stores a batch, and hangs before it responds. The Java client goes on through the new leader,
// and repeats that batch only after more batches than the state remembers.
func TestRetryAfterManyBatchesThroughANewLeader(t *testing.T) {
	var turn, metadata, responses atomic.Int64
	var first atomic.Value // the node that answered the first batch
	hung := make(chan struct{})
	proxy := newProxy(false)
	proxy.edit = func(node string, request kmsg.Request, frame []byte) []byte {
		switch request := request.(type) {
		case *kmsg.MetadataRequest:
			metadata.Add(1)
			return setLeader(t, request, frame, int(turn.Load()))
		case *kmsg.ProduceRequest:
			if first.CompareAndSwap(nil, node); first.Load() != node {
				turn.Store(0)
				select {
				case <-hung:
				case <-t.Context().Done():
				}
				return nil
			}
			if responses.Add(1) == 20 {
				close(hung)
			}
		}
		return frame
	}

	c := startCluster(t, proxy)
	librdkafka.run(t, nil, "create", "orders", "1", bootstrap(c.addr))
	p := java.start(t, "produce", "orders", bootstrap(c.addr), "batch.size=2048", "metadata.max.age.ms=100")
	records := orders(5000, 1)
	p.send(records[:1]) // opens the connection on which the client will learn of the new leader
	p.waitForLines(t, 1)

	turn.Store(1)
	before := metadata.Load()
	harness.Eventually(t, time.Minute, func() (bool, string) { return metadata.Load() > before+2, "no new metadata" })
	p.send(records[1:])
	p.finishProducing(t, records)

	if turn.Load() != 0 {
		t.Error("the client never used the node that hangs")
	}
	java.consume(t, c.addr, "orders", 1, records)
}

// franz-go gives up its records if a node closes a connection before the first response.
func TestStartingNodeAnswersOnceItIsReady(t *testing.T) {
	c := harness.NewCluster(t, harness.Env{})
	address, env := listener(t, c.Env(1))
	c.Nodes[1] = harness.LaunchBroker(t, c.Dir(1), env)
	if _, err := c.Nodes[1].WaitLine("the Kafka listener is on", time.Minute); err != nil {
		t.Fatal(err)
	}

	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ApiVersionsRequest{}, 1)); err != nil {
		t.Fatal(err)
	}

	c.Launch(2)
	c.Launch(3).WaitHealthy(t)
	_ = conn.SetDeadline(time.Now().Add(time.Minute)) // if this fails, so does the read
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal("no response:", err)
	}
}
