package kafka

import (
	"strings"
	"testing"

	"queen/test/harness"
)

func TestProducersCreateNoTopicIfAutoCreateIsOff(t *testing.T) {
	addr, env := listener(t, harness.Env{"QUEEN_AUTO_CREATE_QUEUES": "false"})
	harness.StartBroker(t, t.TempDir(), env)
	records := orders(10, 1)
	for _, p := range []struct {
		client
		giveUp, want string
	}{
		{client: java, giveUp: "max.block.ms=3000", want: "UNKNOWN_TOPIC_OR_PARTITION"},
		{client: librdkafka, giveUp: "topic.metadata.propagation.max.ms=500", want: "UNKNOWN_TOPIC_OR_PART"},
	} {
		cmd := p.cmd(t, "produce", p.name, bootstrap(addr), p.giveUp)
		cmd.Stdin = strings.NewReader(records[0] + "\n")
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), p.want) {
			t.Errorf("%s: %v, want %s:\n%s", p.name, err, p.want, out)
		}

		p.run(t, nil, "create", p.name, "1", bootstrap(addr)) // fails if the topic exists
		p.produce(t, addr, p.name, records)
	}
	kafkaConfigs.mustPrint(t, addr, 1, ` ?auto.create.topics.enable=false .*`, "--describe", "--all", "--broker", "1")
}
