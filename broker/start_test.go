package broker

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"queen/broker/command"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestUnsetStartDuringTheUpgradeToVersion11(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, map[int]int{1: command.Version10, 2: command.Version10, 3: command.Version10})
		defer c.stopAll()
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)

		register := func(id int, start, selector, want string) {
			t.Helper()
			spec := sinkapi.SinkSpec{Name: "s", Lake: "s3://lake/s", Start: start, Queues: []string{selector}}
			must(t, c.nodes[id].RegisterSink(t.Context(), record.DefaultTenant, spec))
			registered, err := c.nodes[id].State().Registrations(record.DefaultTenant)
			must(t, err)

			var got []string
			for _, s := range registered[0].Selections {
				got = append(got, fmt.Sprint(s.Names(), " ", s.Start, " ", s.Default))
			}
			if text := strings.Join(got, ", "); text != want {
				t.Fatalf("after %q, the selections are %s, want %s", selector, text, want)
			}
		}

		stored := "[orders] latest false"
		register(1, "latest", "orders", stored)
		c.upgrade(1)
		register(1, "", "orders", stored)

		// Nodes at version 10 read these selections, and take every earliest for an explicit one.
		stored += ", [c*] earliest false"
		register(1, "", "c*", stored)
		stored += ", [o*] latest false"
		register(1, "", "o*", stored)

		c.upgrade(2)
		c.upgrade(3)
		register(3, "", "*", stored+", [*] earliest true")
	})
}
