package kafka

import (
	"strings"
	"testing"

	"queen/test/harness"
)

func TestKafkaToolsManageATieredTopic(t *testing.T) {
	_, env := startLake(t)
	addr, env := listener(t, env)
	b := harness.StartBroker(t, t.TempDir(), env)
	queueHas := func(queue string, options ...string) {
		t.Helper()
		_, out := harness.RunCommand(t, "queue", "describe", queue, "--json", "--broker", b.URL)
		for _, want := range options {
			if !strings.Contains(strings.Join(strings.Fields(out), ""), want) {
				t.Errorf("the queue lacks %s:\n%s", want, out)
			}
		}
	}
	const tiered = `(remote.storage.enable=true|retention.ms=31536000000|local.retention.ms=3600000)`

	kafkaTopics.mustPrint(t, addr, 1, `Created topic orders.`, "--create", "--topic", "orders",
		"--config", "remote.storage.enable=true", "--config", "retention.ms=31536000000",
		"--config", "local.retention.ms=3600000")
	queueHas("orders", `"sinkHistoryDays":365`, `"retentionSeconds":3600`)
	kafkaConfigs.mustPrint(t, addr, 3, ` `+tiered+` sensitive=false .*`, "--describe", "--topic", "orders")

	// A queue that got its history from Queen's command looks the same.
	queen(t, "queue", "create", "clicks", "retentionEnabled=true", "retentionSeconds=3600", "sinkHistoryDays=365",
		"--broker", b.URL)
	kafkaTopics.mustPrint(t, addr, 2, `Topic: (orders|clicks) .*Configs: (.*\b`+tiered+`\b){3}.*`, "--describe")

	alter := []string{"--alter", "--topic", "orders"}
	kafkaConfigs.mustFail(t, "whole days",
		with(alter, "--bootstrap-server", addr, "--add-config", "retention.ms=1000")...)
	kafkaConfigs.mustFail(t, "`queen queue configure orders sinkHistoryDays=`",
		with(alter, "--bootstrap-server", addr, "--delete-config", "remote.storage.enable")...)

	queen(t, "queue", "configure", "orders", "sinkHistoryDays=", "--broker", b.URL)
	kafkaConfigs.mustPrint(t, addr, 2, ` (remote.storage.enable=false|retention.ms=3600000) sensitive=false .*`,
		"--describe", "--all", "--topic", "orders")

	kafkaConfigs.mustPrint(t, addr, 1, `Completed updating config for topic orders.`,
		with(alter, "--add-config", "remote.storage.enable=true,retention.ms=2592000000,local.retention.ms=7200000")...)
	queueHas("orders", `"sinkHistoryDays":30`, `"retentionSeconds":7200`)
}
