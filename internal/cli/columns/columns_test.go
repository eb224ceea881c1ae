package columns

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"queen/internal/cli/client"
	"queen/stages/sinkapi"
)

func mustParse(t *testing.T, args ...string) (columns []sinkapi.Column) {
	t.Helper()
	for _, arg := range args {
		c, err := Parse(arg)
		if err != nil {
			t.Fatal(err)
		}
		columns = append(columns, c)
	}
	return columns
}

// suggest returns a line for each proposal and each omission, and checks that the broker would
// accept the proposals.
func suggest(t *testing.T, payloads [][]byte, existing []sinkapi.Column, limit int) (lines []string) {
	t.Helper()
	s := Suggest(payloads, existing, limit)
	all := slices.Clone(existing)
	for _, p := range s.Proposed {
		all = append(all, p.Column)
		lines = append(lines, fmt.Sprintf("%s:%s:%s %d", p.Name, p.Type, FormatPath(p.Path), p.Filled))
	}
	for _, o := range s.Omitted {
		lines = append(lines, o.Path+": "+o.Reason)
	}
	if err := sinkapi.CheckColumns(all); err != nil {
		t.Error(err)
	}
	return lines
}

func TestSuggestProposesTheNarrowestTypeAndExplainsTheRest(t *testing.T) {
	payloads := [][]byte{[]byte(`{"total":1.5,"day":"today","mixed":"x","rare":1}`), []byte(`[]`)}
	for i := range 30 {
		payloads = append(payloads, fmt.Appendf(nil, `{"id":%d,"total":2,"day":"2026-01-12T10:00:00Z","mixed":1,
			"ts":"2026-01-12T10:00:00Z","order":{"isPaid":%[2]t,"isPaid":7,"is.paid":%[2]t,"v":1},"tags":[],"note":null,
			"stock":{"sku%[1]d":1},"byYear":{"2026":1},"big":12345678901234567890,"名":"x"}`, i, i == 0))
	}
	want := []string{
		"total_2:double:total 31",
		"day:string:day 31",
		"payload_ts:timestamptz:ts 30",
		"order_is_paid:boolean:order.isPaid 30",
		`order_is_paid_2:boolean:["order","is.paid"] 30`,
		"member:string:名 30",
		"(payload): 1 of 32 are not objects",
		"mixed: no single type fits all values",
		"rare: rare: 1 of 32 records have a value",
		"id: already the column key",
		"order.v: the same value in all 30 records that have it",
		"tags: an array",
		"note: always null",
		"stock.*: names that look like the keys of a map: 30",
		"byYear.*: names that look like the keys of a map: 1",
		"big: integers that are too large for long; double would round them",
	}
	got := suggest(t, payloads, mustParse(t, "key:double:id", "Total:long:total"), 20)
	if d := cmp.Diff(want, got); d != "" {
		t.Error("-want +got:\n", d)
	}
}

func TestSuggestOpensTheEnvelopeOfKafka(t *testing.T) {
	payloads := [][]byte{
		[]byte(`{"kafka":1,"timestamp":1,"key":"a","value":{"total":1.5,"address":{"city":"Lyon"}}}`),
		[]byte(`{"kafka":1,"timestamp":2,"key":"b"}`),
	}
	want := []string{
		"total:double:value.total 1", "address_city:string:value.address.city 1",
		"kafka_timestamp:timestamptz:timestamp 2",
	}
	if d := cmp.Diff(want, suggest(t, payloads, nil, 20)); d != "" {
		t.Error("-want +got:\n", d)
	}
}

func TestSuggestStaysWithinTheLimits(t *testing.T) {
	deep := strings.Repeat(`{"d":`, 20) + "1" + strings.Repeat("}", 20)
	long := strings.Repeat("x", sinkapi.MaxPathBytes)
	payloads := [][]byte{
		[]byte(`{"half":1,"a":{"b":1},"` + long + `":1,"d":` + deep + `}`), []byte(`{"a":{"b":1},"` + long + `":1}`),
	}
	want := []string{
		long[:52] + ":long:" + long + " 2",
		"d.d.d.d.d.d.d.d.d: the path must have 1 to 8 names, with at most 128 bytes in all",
		"a.b: a long, but beyond --limit",
		"half: a long, but beyond --limit",
	}
	if d := cmp.Diff(want, suggest(t, payloads, mustParse(t, "other:long"), 2)); d != "" {
		t.Error("-want +got:\n", d)
	}
}

// The events are those of Debezium for a table with 12 fields: inserts, updates and deletes.
func TestSuggestFindsTheFieldsOfAChangedRow(t *testing.T) {
	const fields = 12
	row := func(n int) string {
		var members []string
		for i := range fields {
			members = append(members, fmt.Sprintf(`"f%d":%d`, i, n))
		}
		return "{" + strings.Join(members, ",") + "}"
	}
	event := func(n int) string {
		before, after, op := row(n), row(n+1), "u"
		switch n % 10 {
		case 0, 1:
			before, op = "null", "c"
		case 3:
			after, op = "null", "d"
		}
		return fmt.Sprintf(`{"schema":{"type":"struct","fields":[],"optional":false,"name":"db.Envelope","version":2},
			"payload":{"before":%s,"after":%s,"source":{"version":"3.0","connector":"postgresql","name":"db",
			"ts_ms":%[3]d,"snapshot":"false","db":"shop","sequence":"%[3]d","ts_us":%[3]d,"ts_ns":%[3]d,
			"schema":"public","table":"orders","txId":%[3]d,"lsn":%[3]d,"xmin":null},
			"transaction":null,"op":%[4]q,"ts_ms":%[3]d,"ts_us":%[3]d,"ts_ns":%[3]d}}`, before, after, n, op)
	}
	for _, envelope := range []string{`%[2]s`, `{"kafka":1,"timestamp":%[1]d,"key":"%[1]d","value":%[2]s}`} {
		for _, events := range []int{4, 100} {
			var payloads [][]byte
			for n := range events {
				payloads = append(payloads, fmt.Appendf(nil, envelope, n, event(n)))
			}
			var paths string
			for _, p := range Suggest(payloads, nil, 20).Proposed {
				paths += FormatPath(p.Path) + " "
			}
			if strings.Count(paths, "payload.after.") != fields || !strings.Contains(paths, "payload.op ") ||
				strings.Contains(paths, "schema") {
				t.Errorf("%d events in %s: %s", events, envelope, paths)
			}
		}
	}
}

// Another client adds a column between the read and the write of the first attempt.
func TestAddKeepsAConcurrentColumn(t *testing.T) {
	var stored []sinkapi.Column
	concurrent := mustParse(t, "theirs:long")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct {
			Options struct{ Columns []sinkapi.Column }
		}
		_ = json.NewDecoder(r.Body).Decode(&body) // a GET has no body
		switch {
		case r.Method == http.MethodGet:
		case stored == nil:
			stored = concurrent
			w.WriteHeader(http.StatusBadRequest)
		default:
			stored = body.Options.Columns
		}
		list, _ := json.Marshal(stored)
		fmt.Fprintf(w, `{"id":"1","createdAt":"now","options":{"columns":%s}}`, list)
	}))
	defer server.Close()
	address, _ := url.Parse(server.URL)
	broker, err := client.New(client.Options{URL: address})
	if err != nil {
		t.Fatal(err)
	}
	approvals := 0
	result, err := Add(t.Context(), broker, "q", mustParse(t, "ours:long"), func([]sinkapi.Column, bool) error {
		approvals++
		return nil
	})
	want := mustParse(t, "theirs:long", "ours:long")
	if err != nil || !cmp.Equal(result.Columns, want) || !cmp.Equal(result.Added, want[1:]) || approvals != 1 {
		t.Errorf("%+v, %v, %d approvals", result, err, approvals)
	}
}
