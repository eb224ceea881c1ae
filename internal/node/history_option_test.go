package node

import (
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

func TestHistoryOptionIsRefusedWithTheReason(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	expect := func(status int, queue, options, want string) {
		t.Helper()
		if text := f.configure(status, queue, options); !strings.Contains(text, want) {
			t.Errorf("%s: no %q in %s", options, want, text)
		}
	}

	const history = `"sinkHistoryDays":30`
	expect(400, "other", history, "needs a sink that mirrors the queue")
	expect(400, "orders", history+`,"sinkEnabled":false`, "needs a sink that mirrors the queue")
	expect(200, "other", history+`,"sinkEnabled":true`, history)

	for name, value := range map[string]string{
		"encryptionEnabled": "true", "removeEmptyPartitions": "true", "sinkTableDays": "29",
	} {
		option := `"` + name + `":` + value
		expect(400, "orders", history+","+option, name+"="+value)
		expect(400, "other", option, name+"="+value)
		f.configure(200, name, `"sinkEnabled":true,`+option)
		expect(400, name, history, name+"="+value)
	}
	expect(200, "other", `"sinkTableDays":30`, history)
	expect(200, "other", `"sinkEnabled":false`, history)
	expect(200, "other", `"sinkHistoryDays":7`, `"sinkHistoryDays":7`)

	for _, retention := range []string{
		`"completedRetentionSeconds":604800`, `"retentionSeconds":604800`, `"retentionSeconds":2592000`,
	} {
		text := f.configure(200, "orders", history+`,"retentionEnabled":true,`+retention)
		if strings.Contains(text, "warnings") {
			t.Error(text)
		}
	}
	expect(200, "orders", `"maxWaitTimeSeconds":604800`, "raise maxWaitTimeSeconds above 604800")
}

func TestOnlyAnAdministratorChangesTheHistoryOptionAndItEndsWithTheQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	n, _, _ := openCatalog(t)
	hasHistory := func(role string, status int, fields string) bool {
		t.Helper()
		text := withRole(t, n, role).expect(t, status, "POST", "/api/v1/configure", `{"queue":"orders",`+fields+`}`)
		return strings.Contains(text, `"sinkHistoryDays":30`)
	}

	hasHistory("read-write", 403, `"sinkHistoryDays":30`)
	hasHistory("admin", 200, `"sinkHistoryDays":30,"sinkEnabled":true`)
	hasHistory("read-write", 403, `"sinkHistoryDays":31`)
	hasHistory("read-write", 403, `"sinkHistoryDays":null`)
	if !hasHistory("read-write", 200, `"mode":"replace"`) {
		t.Error("a replace has removed the option")
	}

	withRole(t, n, "admin").expect(t, 200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	if hasHistory("admin", 200, `"leaseTime":7`) {
		t.Error("a new queue has inherited the option")
	}
}

func TestTenantGetsNoHistory(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	cmd := command.Configure{Tenant: record.TenantID{1}, Queue: "orders", Options: []command.Option{
		{Number: command.OptSinkHistoryDays, Type: command.TypeInt, Int: 1},
	}}
	result, err := f.node.broker.Propose(t.Context(), command.KindConfigure, cmd.Append(nil))
	conflict, refused := result.(*state.OptionConflict)
	if !refused || !strings.Contains(conflict.Message, "only for the default tenant") {
		t.Error(result, err)
	}
}
