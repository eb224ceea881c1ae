package api

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/service"
)

func TestWriteOnlyCannotRemoveTimersOfOthers(t *testing.T) {
	f := newFixture(t, nil)
	for i, c := range []struct {
		subject string
		level   service.Access
		op      string
		keys    string
		want    string
	}{
		{subject: "alice", level: service.AccessWriteOnly, op: "schedule", keys: "a", want: `"scheduled"`},
		{subject: "alice", level: service.AccessWriteOnly, op: "reschedule", keys: "a", want: `"rescheduled"`},
		{subject: "alice", level: service.AccessWriteOnly, op: "cancel", keys: "a", want: "forbidden"},
		{subject: "bob", level: service.AccessWriteOnly, op: "cancel", keys: "a", want: "forbidden"},
		{subject: "bob", level: service.AccessWriteOnly, op: "reschedule", keys: "a", want: "forbidden"},
		{subject: "bob", level: service.AccessWriteOnly, op: "schedule", keys: "b a", want: "forbidden"},
		{subject: "", level: service.AccessWriteOnly, op: "schedule", keys: "b", want: `"scheduled"`},
		{subject: "", level: service.AccessWriteOnly, op: "schedule", keys: "b", want: "forbidden"},
		{subject: "bob", level: service.AccessReadWrite, op: "schedule", keys: "a", want: `"rescheduled"`},
		{subject: "alice", level: service.AccessReadWrite, op: "cancel", keys: "a", want: `"cancelled"`},
	} {
		var ops []string
		for key := range strings.FieldsSeq(c.keys) {
			ops = append(ops,
				fmt.Sprintf(`{"op":%q,"queue":"q","timerKey":%q,"delayMs":1000000,"payload":"MQ=="}`, c.op, key))
		}

		p := &service.Principal{Tenant: tenantA, Subject: c.subject, Levels: []service.Access{c.level}}
		w := f.send(p, "POST", "/api/v1/timers", `{"operations":[`+strings.Join(ops, ",")+`]}`)
		if !strings.Contains(w.Body.String(), c.want) || (w.Code == 403) != (c.want == "forbidden") {
			t.Errorf("step %d, %+v: %d %s", i, c, w.Code, w.Body)
		}
	}
}
