package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

func TestRecordsPerPushAreLimited(t *testing.T) {
	f := newFixture(t, nil)
	items := `{"items":[` + strings.Repeat(`{"queue":"q","payload":1},`, service.MaxPushRecords)
	resp := f.expect(t, 413, "POST", "/api/v1/push", items+"what follows is not parsed")
	if !strings.Contains(resp, "at most 100000 records") {
		t.Error(resp)
	}
	f.checkNoProposals(t, "too many records")
	if err := new(pushRequest).parse([]byte(strings.TrimSuffix(items, ",") + "]}")); err != nil {
		t.Error(err)
	}
}

func TestReplacedTimersAreLimitedInBytes(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t, nil)
	tenant := f.defaultTenant(t)
	block := segment.AppendMessage(nil, segment.Message{Payload: make([]byte, maxTimerPayload)})

	var cancels []string
	for i := range 33 {
		scheduled := command.Push{
			Tenant:  tenant,
			Queues:  []command.PushQueue{{Name: "q"}},
			Appends: []command.PushAppend{{Partition: "p", Count: 1, Block: block}},
		}
		f.run(t, 1, command.KindTransaction, command.Transaction{
			Tenant:    tenant,
			Scheduled: scheduled.Append(nil),
			Timers:    []command.TimerOp{{Queue: "q", Key: fmt.Sprint(i)}},
		}.Append(nil))
		cancels = append(cancels, fmt.Sprintf(`{"op":"cancel","queue":"q","timerKey":"%d"}`, i))
	}

	f.expect(t, 413, "POST", "/api/v1/timers", operations(cancels...))
	f.expect(t, 200, "POST", "/api/v1/timers", operations(cancels[1:]...))
	f.expect(t, 200, "POST", "/api/v1/timers", operations(cancels...))
}

// defaultTenant creates the queue q and returns its tenant.
func (f *fixture) defaultTenant(t *testing.T) (tenant record.TenantID) {
	t.Helper()
	f.expect(t, 200, "POST", "/api/v1/configure", `{"queue":"q"}`)
	if err := f.st.Read(func(rd *state.Reader) error {
		q, _ := rd.QueueByID(1)
		tenant = q.Tenant
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return tenant
}

func TestGetPrefixPagesOverDeletedKeys(t *testing.T) {
	const deleted = 51_200
	f := newFixture(t, nil)
	tenant := f.defaultTenant(t)

	for first := 0; first < deleted; first += kv.MaxOps {
		var puts, deletes []kv.Op
		for i := range kv.MaxOps {
			key := fmt.Sprintf("k%05d", first+i)
			puts = append(puts, kv.Op{Kind: kv.Put, NS: "n", Key: key, Value: []byte("1"), Forever: true})
			deletes = append(deletes, kv.Op{Kind: kv.Delete, NS: "n", Key: key})
		}
		f.run(t, 1, command.KindKV, command.KV{Tenant: tenant, Ops: puts}.Append(nil))
		f.run(t, 1, command.KindKV, command.KV{Tenant: tenant, Ops: deletes}.Append(nil))
	}

	type page struct {
		Rows      []struct{ Key string }
		Truncated bool
		NextAfter string
	}

	batch := func(ops ...string) []page {
		var resp struct{ Results []page }
		body := f.expect(t, 200, "POST", "/api/v1/kv", operations(ops...))
		if err := json.Unmarshal([]byte(body), &resp); err != nil {
			t.Fatal(err)
		}
		return resp.Results
	}
	getPrefix := func(after string) string {
		return fmt.Sprintf(`{"op":"getPrefix","ns":"n","prefix":"k","after":%q}`, after)
	}

	ops := []string{`{"op":"put","ns":"n","key":"kz","value":1,"forever":true}`}
	for len(ops) < kv.MaxOps {
		ops = append(ops, getPrefix("k"))
	}
	pages := batch(ops...)[1:]

	// A scan may take only a limited number of steps. A deleted key costs one step, or two while
	// pebble still has its old value. So the first page ends between k25000 and k50000.
	if p := pages[0]; !p.Truncated || len(p.Rows) > 0 || p.NextAfter < "k25000" || p.NextAfter > "k50000" {
		t.Fatalf("first page: %+v", p)
	}
	for _, p := range pages[1:] {
		if !p.Truncated || p.NextAfter != "k" {
			t.Fatalf("a scan went on after the batch had reached its limit: %+v", p)
		}
	}

	last := pages[0]
	for i := 0; i < 2 && last.Truncated; i++ {
		last = batch(getPrefix(last.NextAfter))[0]
	}
	if last.Truncated || len(last.Rows) != 1 || last.Rows[0].Key != "kz" {
		t.Errorf("last page: %+v", last)
	}
}
