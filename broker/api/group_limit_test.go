package api

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"

	"queen/broker/command"
	"queen/broker/state"
)

// heldBroker blocks each command until the channel for its kind in hold is closed.
type heldBroker struct {
	Broker
	hold map[command.Kind]chan struct{}
}

func (b *heldBroker) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	if b.hold[kind] != nil {
		<-b.hold[kind]
	}
	return b.Broker.Propose(ctx, kind, body)
}

// Each case sends 200 pops, and each pop would create a new group. No pop is applied until every
// pop has been admitted or is waiting for the limiter.
func TestConcurrentPopsCannotExceedTheLimit(t *testing.T) {
	partitions := func(n int) string {
		var targets []string
		for i := range n {
			targets = append(targets, fmt.Sprint("q/", i))
		}
		return pushTo(targets...)
	}

	for _, tc := range []struct {
		name           string
		before, during string // bodies of the pushes that are sent before and during the pops
		route          string
	}{
		{name: "20 groups of 5 partitions", before: partitions(5), route: "/queue/q?"},
		{name: "by namespace", before: partitions(5), route: "?namespace=q&"},
		{name: "no queue", route: "/queue/q?"},
		{name: "partitions in flight", during: partitions(5), route: "/queue/q?"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				broker := &heldBroker{}
				f := newFixture(t, func(o *options) {
					o.MaxPartitions = 100
					broker.Broker = o.Broker
					o.Broker = broker
				})
				if tc.before != "" {
					f.expect(t, http.StatusCreated, "POST", "/api/v1/push", tc.before)
				}

				broker.hold = map[command.Kind]chan struct{}{
					command.KindPop:  make(chan struct{}),
					command.KindPush: make(chan struct{}),
				}

				var clients sync.WaitGroup
				if tc.during != "" {
					clients.Go(func() { f.do("POST", "/api/v1/push", []byte(tc.during)) })
					synctest.Wait()
				}
				for i := range 200 {
					clients.Go(func() { f.do("GET", fmt.Sprint("/api/v1/pop", tc.route, "consumerGroup=", i), nil) })
				}
				synctest.Wait()

				close(broker.hold[command.KindPop])
				synctest.Wait()
				close(broker.hold[command.KindPush])
				clients.Wait()

				_ = f.st.Read(func(rd *state.Reader) error {
					if got := rd.Counts().Partitions; got != 100 {
						t.Errorf("%d partitions are counted, want the limit of 100", got)
					}
					return nil
				})
			})
		})
	}
}
