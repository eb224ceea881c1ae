package health

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
)

func TestLimitIsAProblemFrom80Percent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNodeWith(t, func(n *testNode) Sinks {
			n.limits = state.Counts{Queues: 10, Partitions: 2000}
			return nil
		})
		n.push("orders", 1599)
		n.expectProblems(10*time.Second, "")
		n.push("clicks", 1)
		n.expectProblems(10*time.Second, "near_limit[]", "The cluster has 1600 of 2000 partitions")

		n.do("DELETE", "/api/v1/resources/queues/orders", "")
		for group := range 820 {
			n.do("GET", fmt.Sprint("/api/v1/pop/queue/clicks?subscriptionMode=new&consumerGroup=g", group), "")
		}
		n.commit("clicks", "billing", 1, 1)
		n.expectProblems(10*time.Second, "near_limit[]", `Queue "clicks" has 820 of 1024 consumer groups`)
		if got := n.monitor.limits.Load().highest(limitSubscriptions); got != 1.0/10_000 {
			t.Errorf("one Kafka subscription uses %v of the limit", got)
		}

		n.do("DELETE", "/api/v1/resources/queues/clicks", "")
		tenant := record.TenantID{1}
		for queue := range 4 {
			create := command.Configure{Tenant: tenant, Queue: fmt.Sprint(queue)}
			_, err := n.broker.Propose(t.Context(), command.KindConfigure, create.Append(nil))
			n.must(err)
		}
		n.pass(10 * time.Second)
		n.expectTexts(fmt.Sprint(n.overview(ConsoleRequest{Tenant: tenant}).Problems), "has 4 of 5 queues")
	})
}
