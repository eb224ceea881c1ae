package kafka

import (
	"regexp"
	"strings"
	"testing"
	"time"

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

func TestLogNamesTheCommandThatCreatesAMissingTopic(t *testing.T) {
	addr, env := listener(t, harness.Env{"QUEEN_AUTO_CREATE_QUEUES": "false"})
	b := harness.StartBroker(t, t.TempDir(), env)
	records := orders(10, 1)
	for _, topic := range []string{"orders", "-orders"} {
		cmd := librdkafka.cmd(t, "produce", topic, bootstrap(addr), "client.id=shop",
			"topic.metadata.propagation.max.ms=500")
		cmd.Stdin = strings.NewReader(records[0] + "\n")
		if cmd.Run() == nil {
			t.Fatalf("librdkafka has produced to the missing topic %s", topic)
		}

		line, err := b.WaitLine("client_id=shop topic="+topic, time.Minute)
		check(t, err)
		follow(t, b, regexp.MustCompile(`command="(.*?)"`).FindStringSubmatch(line)[1])
		librdkafka.produce(t, addr, topic, records)
		librdkafka.consume(t, addr, topic, 1, records)
	}
}
