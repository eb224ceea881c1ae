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
			"ts":"2026-01-12T10:00:00Z","order":{"isPaid":true,"isPaid":7,"is.paid":false},"tags":[],"note":null,
			"stock":{"sku%[1]d":1},"byYear":{"2026":1},"big":12345678901234567890,"名":"x"}`, i))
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
	result, err := Add(t.Context(), broker, "q", mustParse(t, "ours:long"))
	want := mustParse(t, "theirs:long", "ours:long")
	if err != nil || !cmp.Equal(result.Columns, want) || !cmp.Equal(result.Added, want[1:]) {
		t.Errorf("%+v, %v", result, err)
	}
}
