package kafka

import (
	"fmt"
	"slices"
	"testing"

	"queen/test/harness"
)

var (
	oldPython     = []string{bin + "old-venv/bin/python", "client.py"}
	oldLibrdkafka = client{name: "librdkafka 2.3", command: with(oldPython, "librdkafka")}
	oldSarama     = client{name: "Sarama 1.45", command: []string{bin + "oldsarama"}}
)

// librdkafka sizes a buffer by the length of a Metadata response, which short names make small.
func TestLibrdkafkaWritesAndReadsManyShortTopics(t *testing.T) {
	const topics = 300
	for _, c := range []client{oldLibrdkafka, librdkafka} {
		t.Run(c.name, func(t *testing.T) {
			addr, env := listener(t, nil)
			harness.StartBroker(t, t.TempDir(), env)
			var want []string
			for i := range topics {
				want = append(want, fmt.Sprint("t", i))
			}

			got := c.run(t, nil, "spread", "t", fmt.Sprint(topics), bootstrap(addr))
			slices.Sort(got)
			slices.Sort(want)
			mustMatch(t, c.name+" read", got, want)
		})
	}
}

func TestOldSaramaProducesConsumesAndManagesTopics(t *testing.T) {
	const count = 100
	addr, env := listener(t, harness.Env{"QUEEN_DEFAULT_RETENTION_SECONDS": "86400"})
	harness.StartBroker(t, t.TempDir(), env)
	run := func(input []string, args ...string) []string {
		t.Helper()
		return oldSarama.run(t, input, with([]string{addr, "3.6.0"}, args...)...)
	}

	for round := range 2 { // the second round starts at the group's commit
		values := orderValues(round*count, (round+1)*count)
		run(values, "produce", "orders")
		mustMatch(t, "Sarama read", run(nil, "subscribe", "orders", fmt.Sprint(count)), values)
	}

	want := []string{
		"2 map[retention.ms:604800000 segment.ms:604800000]",
		"kafka server: Configuration is invalid - AlterConfigs resets the configs that it does not list, " +
			"which would shorten this topic's retention or history: also list retention.ms=604800000",
		"3 map[compression.type:lz4 retention.ms:604800000]",
		"exists: false",
		"billing Empty orders 200",
	}
	if got := run(nil, "manage", "clicks"); !slices.Equal(got, want) {
		t.Errorf("Sarama printed\n%q, want\n%q", got, want)
	}
}

// Telegraf's consumer is Sarama with the Version 0.10.2.0, unless kafka_version is set.
func TestLogExplainsWhyTelegrafCannotFetch(t *testing.T) {
	addr, env := listener(t, nil)
	b := harness.StartBroker(t, t.TempDir(), env)
	values := orderValues(0, 1)
	oldSarama.run(t, values, addr, "2.8.0", "produce", "orders")
	mustMatch(t, "Sarama read", oldSarama.run(t, nil, addr, "2.8.0", "subscribe", "orders", "1"), values)

	oldSarama.mustFail(t, "EOF", addr, "0.10.2.0", "subscribe", "orders", "1")
	_, err := b.WaitLine("client_id=old-sarama request=Fetch version=3 accepted_versions=4-12", timeLimit)
	check(t, err)
}
