package node

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestKafkaReadsNoRequestBehindAWaitingFetch(t *testing.T) {
	n, _ := openNode(t, t.TempDir(), kafkaOn, "QUEEN_BODY_MEMORY_MB=1")
	c := dialKafka(t, n)
	c.mustCreate("orders", 1)
	fetch := c.startWaitingFetch("orders", 0)
	produce := produceRequest("orders", 0, encodeBatch(plainBatch(strings.Repeat("x", 20<<10))))
	c.send(produce)

	// This push fits only if no other request holds memory for its body.
	for range 3 {
		pushOverHTTP(t, n, "events", "0", jsonString(600<<10))
	}
	pushOverHTTP(t, n, "orders", "0", "1")
	c.expect("fetch", fetchOutcome(c.receive(fetch)), "1")
	c.expect("produce", produceOutcome(c.receive(produce)), "offset 1")
}

func TestKafkaClosesAConnectionThatNeverLogsIn(t *testing.T) {
	c := dialKafka(t, openSecureNode(t, kafkaOn))
	for range 4 {
		c.roundTrip(&kmsg.ApiVersionsRequest{})
	}
	_, _ = c.Write(encodeRequest(&kmsg.ApiVersionsRequest{}, 5)) // the connection may be closed already
	c.expect("the fifth request", string(c.expectClosed("the fifth request")), "")
}

func TestKafkaLimitsThePushesOfOneRequest(t *testing.T) {
	n, _ := openNode(t, t.TempDir(), kafkaOn, "QUEEN_MAX_PARTITIONS=1")
	c := dialKafka(t, n)
	c.mustCreate("orders", 2)
	c.expect("the only partition", c.produce("orders", plainBatch("a")), "offset 0")

	request := produceRequest("orders", 0, encodeBatch(plainBatch("b")))
	partitions := &request.Topics[0].Partitions
	for i := int32(1); i < 1000; i++ {
		next := (*partitions)[0]
		next.Partition = i % 2
		*partitions = append(*partitions, next)
	}
	results := c.roundTrip(request).(*kmsg.ProduceResponse).Topics[0].Partitions
	for i, want := range map[int]string{0: "1", 1: "POLICY_VIOLATION", 2: "2", 998: "NOT_ENOUGH_REPLICAS"} {
		c.expect("a batch", outcome(results[i].ErrorCode, results[i].BaseOffset), want)
	}
}

func TestKafkaPipelineIsThrottledAndDoesNotDelayShutdown(t *testing.T) {
	f := openProxy(t, t.TempDir(), kafkaOn)
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/quotas", `{"bytes_per_second":40}`).Expect("200") // a wait of 27 s
	c := loginKafka(t, f.node, key)
	c.mustCreate("orders", 1)

	request := produceRequest("orders", 0, encodeBatch(plainBatch(strings.Repeat("x", 1000))))
	c.send(request, request)
	c.expect("the first request", produceOutcome(c.receive(request)), "offset 0")
	c.setTimeout(100 * time.Millisecond)
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("the second request does not wait for the quota: %v", err)
	}

	ctx := kafkaContext(t) // ends before the grace period of the listener
	if err := errors.Join(f.node.Close(ctx), ctx.Err()); err != nil {
		t.Error("close:", err)
	}
}

// A connection counts against its tenant's share until the listener closes it.
func TestKafkaClosesAnAbandonedConnectionThatWaitsForTheQuota(t *testing.T) {
	t.Parallel()
	f := openProxy(t, t.TempDir(), kafkaOn)
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/quotas", `{"bytes_per_second":1}`).Expect("200")
	c := loginKafka(t, f.node, key)
	c.mustCreate("orders", 1)
	batch := plainBatch(strings.Repeat("x", 10_000))
	c.expect("the first request", c.produce("orders", batch), "offset 0")

	c.send(produceRequest("orders", 0, encodeBatch(batch)))
	if err := c.Conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	c.expect("the second request", string(c.expectClosed("the second request")), "")
}

func TestKafkaCompressionDoesNotEscapeTheQuota(t *testing.T) {
	f := openProxy(t, t.TempDir(), kafkaOn)
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/quotas", `{"bytes_per_second":10000}`).Expect("200")
	c := loginKafka(t, f.node, key)
	c.mustCreate("orders", 1)

	// The second request usually begins before the first request is counted with its 5 MiB.
	batch := compressBatch(t, plainBatch(strings.Repeat("x", 5<<20)), kgo.ZstdCompression())
	request := produceRequest("orders", 0, encodeBatch(batch))
	c.send(request, request)
	c.expect("the first request", produceOutcome(c.receive(request)), "offset 0")
	c.setTimeout(time.Second)
	_, _ = c.Read(make([]byte, 1)) // the second request is refused, or still waits for the quota
	c.expect("the end of the log", loginKafka(t, f.node, key).listOffset("orders", 0, latestOffset), "1")
}

func TestKafkaWaitingRequestsGiveWayToANewClient(t *testing.T) {
	t.Parallel()
	const connections = 4
	for name, request := range map[string]kmsg.Request{
		"fetch": fetchRequest("events", 0, 0, longWait),
		"join":  joinRequest("g", ""),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, c := openKafka(t, fmt.Sprint("QUEEN_MAX_CONNECTIONS=", connections))
			c.mustCreate("events", 1)
			c.join(joinRequest("g", "")) // later members wait for this member
			for range connections {
				dialKafka(t, n).send(request, request)
			}

			c = dialKafka(t, n)
			c.expect("a new client", c.partitions("events", false), "1")
		})
	}
}

func TestKafkaSilentConnectionsDoNotInterruptARebalance(t *testing.T) {
	t.Parallel()
	n, c := openKafka(t, "QUEEN_MAX_CONNECTIONS=4")
	request := joinRequest("g", "")
	c.send(request)
	observer := dialKafka(t, n)
	for observer.groups() == "" { // until the request has been read, its connection counts as idle
		time.Sleep(time.Millisecond)
	}
	for range 100 { // they take turns in the other slots while the group waits for more members
		dialKafka(t, n)
	}
	c.expect("join", outcome(c.receive(request).(*kmsg.JoinGroupResponse).ErrorCode, "ok"), "ok")
}
