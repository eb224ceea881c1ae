package broker

import (
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/retention"
	"queen/stages/record"
)

func TestPushStoresValidPayloadsAndNothingElse(t *testing.T) {
	t.Parallel()
	b := startBroker(t, diskOptions(t, t.TempDir()))
	encrypt := []command.Option{{Number: command.OptEncryptionEnabled, Type: command.TypeBool, Bool: true}}
	configure := command.Configure{Tenant: record.DefaultTenant, Queue: "secret", Options: encrypt}
	_, err := b.Propose(t.Context(), command.KindConfigure, configure.Append(nil))
	must(t, err)

	for _, c := range []struct{ queue, partition, payload, want string }{
		{"q", "p", "{", "payload 2 is not JSON"},
		{"q", "p", "", "payload 2 is not JSON"},
		{"q", "p", "\"\xff\"", "payload 2 is not JSON"},
		{"", "p", "1", "not empty"},
		{"q", "\xff", "1", "UTF-8"},
		{"q", strings.Repeat("p", 411), "1", "at most 411"},
		{"secret", "p", "1", "encryptionEnabled"},
	} {
		_, err := b.Push(t.Context(), record.DefaultTenant, c.queue, c.partition, []byte("1"), []byte(c.payload))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: the push has ended with %v", c, err)
		}
	}

	for want := range int64(2) {
		offset, err := b.Push(t.Context(), record.DefaultTenant, "q", "p", []byte(" [1,\n2.0] "))
		if offset != want || err != nil {
			t.Fatalf("got the offset %d (%v), want %d", offset, err, want)
		}
	}

	queue, _ := b.Queues(record.DefaultTenant, "s").Find("q")
	view := b.segments.View(queue.ID)
	var h record.Header
	for h, err = range view.Headers(record.Beginning, retention.Forever) {
		must(t, err)
	}
	must(t, view.Read(t.Context(), []record.Header{h}, func(h *record.Header, _ int64, m segment.Message) error {
		if string(m.Payload) != "[1,\n2.0]" || h.Flags != record.FlagLineBreaks {
			t.Errorf("got the payload %q with the flags %d", m.Payload, h.Flags)
		}
		return nil
	}))
}

func TestPushRefusesReservedTenants(t *testing.T) {
	t.Parallel()
	b := startBroker(t, diskOptions(t, t.TempDir()))
	for _, tenant := range []record.TenantID{record.NoTenant, record.ProxyTenant} {
		_, err := b.Push(t.Context(), tenant, "q", "p", []byte("1"))
		if err == nil || !strings.Contains(err.Error(), "reserved") {
			t.Errorf("%s: the push has ended with %v", tenant, err)
		}
		if _, found := b.Queues(tenant, "s").Find("q"); found {
			t.Errorf("%s: the push has created a queue", tenant)
		}
	}
}
