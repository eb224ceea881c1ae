package kafka

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/command"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// directBroker applies each command at once to a real state.
type directBroker struct {
	service.Broker // the other methods are not needed
	st             *state.State
}

func (b directBroker) State() *state.State           { return b.st }
func (b directBroker) CatchUp(context.Context) error { return nil }

func (b directBroker) Propose(_ context.Context, kind command.Kind, body []byte) (any, error) {
	entry := command.AppendCommand(command.AppendEntry(nil), command.Command{Kind: kind, Body: body})
	results, err := b.st.Apply(b.st.Applied()+1, entry)
	if err != nil {
		return nil, err
	}
	return results[0], nil
}

// The batches have passed checkBatches, so the delete came just before their push.
func TestDeletedTopicDoesNotFailTheOthersOfItsPush(t *testing.T) {
	st, _ := statetest.New(t, vfs.NewMem())
	broker := directBroker{st: st}
	bootstrap := command.Bootstrap{ClusterID: [16]byte{1}, Version: command.MaxClusterVersion}
	_, err := broker.Propose(t.Context(), command.KindBootstrap, bootstrap.Append(nil))
	expectError(t, err, nil)

	svc, err := service.New(service.Options{
		Broker: broker, MaxBody: 1 << 20, Now: time.Now, Rand: rand.Reader, NoAutoCreate: true,
	})
	expectError(t, err, nil)
	admin := service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}}
	call, err := svc.Begin(t.Context(), service.Client{Principal: admin}, service.Request{})
	expectError(t, err, nil)
	defer call.End()
	_, err = call.Configure(asTopic("orders", 0))
	expectError(t, err, nil)

	var batches []*batch
	for _, topic := range []string{"orders", "deleted", "orders", "deleted"} {
		b := &batch{topic: topic}
		b.header.ProducerID = -1
		b.records = service.Batch{
			Queue: topic, Partition: "0", Data: []byte("{}"), Records: []service.RecordSize{{Payload: 2}},
		}
		batches = append(batches, b)
	}
	expectError(t, new(conn).store(call, batches, new(maxPushes)), nil)

	for i, b := range batches {
		stored := !b.failed() && b.offset == int64(i/2)
		if (b.topic == "orders" && !stored) || (b.topic == "deleted" && b.code != kerr.UnknownTopicOrPartition) {
			t.Errorf("batch %d of %s: offset %d, %v", i, b.topic, b.offset, b.code)
		}
	}
}
