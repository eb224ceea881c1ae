package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/client"
	"queen/broker/protocol"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
)

func TestControlPlaneAddsNothingOnAFullDisk(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	f.Provision("acme")
	f.Provision("globex")
	f.Control("POST", "clusters/acme/configure", `{"queue":"orders"}`).Expect("200")
	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	var keys struct{ Keys []struct{ ID string } }
	f.Control("GET", "clusters/acme/keys", "").Expect("200").Decode(&keys)
	f.close()

	f = openProxy(t, dir, "QUEEN_DISK_RESERVE_MB=2000000000")
	const full = "507 storage_full"
	f.Control("POST", "provision", `{"tenant_slug":"new"}`).Expect(full)
	f.Control("POST", "tenants", `{"slug":"new"}`).Expect(full)
	f.Control("POST", "clusters/acme/configure", `{"queue":"new"}`).Expect(full)
	f.Control("PUT", "clusters/globex/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect(full)

	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	f.Control("POST", "clusters/acme/configure",
		`{"queue":"orders","retentionEnabled":true,"retentionSeconds":1,"retentionSinkHoldMaxSeconds":60}`).Expect("200")
	f.Control("DELETE", "keys/"+keys.Keys[0].ID, "").Expect("200")
	f.SetStatus("tenants/globex", "deleting")
	f.Control("POST", "tenants/globex/purge", "").Expect("200")
}

func TestAdviceForAFullDiskIsARetentionThatCanBeSet(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	f.push()

	f.restart(f.sink("QUEEN_DISK_RESERVE_MB=2000000000")...)
	refusal := f.call(507, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`)
	advice := f.await(0, "disk_full []").Problems[0].Advice
	if !strings.Contains(refusal, "`queen status`") || !strings.Contains(advice, "retentionSeconds") {
		t.Errorf("the refusal is %s, and the advice is %q", refusal, advice)
	}
	f.configure(200, "orders", `"retentionEnabled":true,"retentionSeconds":3600`)
}

func TestKafkaProducerOnAFullDiskIsSentToTheStatus(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n, _ := openNode(t, dir, kafkaOn)
	dialKafka(t, n).mustCreate("orders", 1)
	closeNode(t, n)

	n, _ = openNode(t, dir, kafkaOn, "QUEEN_DISK_RESERVE_MB=2000000000")
	response := dialKafka(t, n).roundTrip(produceRequest("orders", 0, encodeBatch(plainBatch("x"))))
	refusal := response.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	if refusal.ErrorMessage == nil || !strings.Contains(*refusal.ErrorMessage, "`queen status`") {
		t.Errorf("the response is %s", produceOutcome(response))
	}
}

func TestConsumerGoesOnWithoutSpaceForADeadLetter(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for _, code := range []protocol.Code{protocol.CodeStorageFull, protocol.CodeStorageQuota} {
		t.Run(string(code), func(t *testing.T) {
			t.Parallel()
			consumeWithoutSpace(t, code)
		})
	}
}

// consumeWithoutSpace consumes five partitions of 100 messages, while the broker refuses dead letters with code.
// Offset 30 of partition 0 always fails.
func consumeWithoutSpace(t *testing.T, code protocol.Code) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	port := fmt.Sprint("QUEEN_PROXY_PORT=", freeport.Reserve(t))
	f := openProxy(t, dir, port)
	key, _ := f.Provision("acme")

	var refusals, handled atomic.Int64
	queen, err := client.New(client.Options{Address: f.URL, Token: key, Warn: func(err error) {
		if e, ok := errors.AsType[*client.Error](err); ok && e.Code == code {
			refusals.Add(1)
		}
	}})
	check(err)
	check(queen.Configure(t.Context(), "orders", map[string]any{"retryLimit": 0}))
	request := client.PopRequest{Queue: "orders", Group: "billing", Batch: 50}
	_, err = queen.Pop(t.Context(), request) // creates the group
	check(err)
	var items []client.Item
	for n := range 500 {
		items = append(items, client.Item{Partition: fmt.Sprint(n / 100), Payload: fmt.Append(nil, n)})
	}
	_, err = queen.Push(t.Context(), "orders", items...)
	check(err)

	if code == protocol.CodeStorageFull {
		f.close()
		f = openProxy(t, dir, port, "QUEEN_DISK_RESERVE_MB=2000000000")
	} else {
		f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":1}`).Expect("200")
	}

	ctx, cancel := context.WithCancel(t.Context())
	var consuming sync.WaitGroup
	defer consuming.Wait()
	defer cancel()
	consuming.Go(func() {
		err := queen.Consume(ctx, request, func(_ context.Context, m client.Message) error {
			if string(m.Payload) == "30" {
				return errors.New("always fails")
			}
			handled.Add(1)
			return nil
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("Consume returned %v", err)
		}
	})
	waitUntil(t, "the other partitions are done", func() bool { return refusals.Load() >= 2 && handled.Load() >= 430 })
	if handled.Load() != 430 {
		t.Fatalf("handled %d messages, want the 430 that do not follow the failed message", handled.Load())
	}

	if code == protocol.CodeStorageFull {
		f.close()
		f = openProxy(t, dir, port)
	} else {
		f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":100000000}`).Expect("200")
	}
	waitUntil(t, "all good messages are handled", func() bool { return handled.Load() == 499 })
	f.WithKey(key, "GET", protocol.DeadLettersPath+"?queue=orders", "").Expect("200", "always fails", `"data":30`)
}
