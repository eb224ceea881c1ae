package queue

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"queen/encode/infer"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/console"
	"queen/stages/typed"
)

func mustParse(t *testing.T, args ...string) (columns []typed.Column) {
	t.Helper()
	for _, arg := range args {
		c, err := parseColumn(arg)
		if err != nil {
			t.Fatal(err)
		}
		columns = append(columns, c)
	}
	return columns
}

const envelope = `{"kafka":1,"timestamp":1,"key":"k","value":%s}`

func TestSuggestKnowsWhatAnExistingColumnReads(t *testing.T) {
	for rules, want := range map[typed.Rules]string{typed.Converts: "kafka_timestamp", 0: "total_double"} {
		total := console.Column{Column: mustParse(t, "total:double")[0], ID: 6, Rules: rules}
		payloads := [][]byte{fmt.Appendf(nil, envelope, `{"total":1}`)}
		proposed, _ := inferColumns(payloads, console.QueueDetail{Columns: []console.Column{total}})
		if proposed[0].Name != want || proposed[0].Filled != 1 {
			t.Errorf("with the rules %d: %+v", rules, proposed)
		}
	}
}

func TestAdvisedCommandHoldsTheValueAndSettlesItsNotice(t *testing.T) {
	var full []typed.Column
	for i := range typed.MaxColumns {
		full = append(full, mustParse(t, fmt.Sprintf("c%d:long", i))...)
	}
	command := regexp.MustCompile("`queen queue columns add q (?:'([^'`\u202e]+)'|([\\pL\\w:./]+))(?: --from (\\w+))?`")

	for _, value := range []string{
		`N`, `{"цена":N}`, `{"ts":N}`, `{"text":N}`, `{"value":{"a":N}}`, `{"a.b":{"":N}}`, "{\"'`$(x)[\u202e\":N}",
	} {
		payloads := [][]byte{fmt.Appendf(nil, envelope, strings.ReplaceAll(value, "N", "20000000000000000001"))}
		for _, existing := range [][]typed.Column{nil, full} { // the value is rounded, or has no room
			schema := infer.FromSample(typed.Schema{}.WithAutomatic(existing, 0), payloads)
			for i, n := range console.DescribeNotices("q", schema, nil) {
				match := command.FindStringSubmatch(n.Advice)
				if n.Reason == typed.NoticeHidden {
					continue
				} else if match == nil {
					t.Fatalf("%s: %+v", value, n)
				}

				added := mustParse(t, match[1]+match[2])
				added[0].From = typed.Root(match[3])
				next := typed.Schema{Columns: typed.NextColumns(schema.Columns, added, 0)}
				trial := tryColumns(payloads, added, nil)[0]
				isRounded := n.Reason == typed.NoticeRounded
				if trial.Filled != 1 || trial.Warnings != nil || !next.IsSettled(schema.Notices[i]) ||
					(added[0].Type == typed.String) != (isRounded || added[0].Name == "kafka_key") {
					t.Errorf("%s: %+v gives %+v", value, n, trial)
				}
			}
		}
	}
}

// Another client adds a column between the read and the write of the first attempt.
func TestAddKeepsAConcurrentColumn(t *testing.T) {
	var stored []typed.Column
	concurrent := mustParse(t, "theirs:long")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct {
			Options struct{ Columns []typed.Column }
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

	broker, err := adminclient.New(brokerhttp.Options{Address: server.URL})
	if err != nil {
		t.Fatal(err)
	}

	approvals := 0
	ours := mustParse(t, "ours:long")
	result, err := storeColumns(t.Context(), broker, "q", ours, func([]typed.Column, bool) error {
		approvals++
		return nil
	})
	want := mustParse(t, "theirs:long", "ours:long")
	if err != nil || !cmp.Equal(result.Columns, want) || !cmp.Equal(result.Added, want[1:]) || approvals != 1 {
		t.Errorf("%+v, %v, %d approvals", result, err, approvals)
	}
}

func TestTrialSuggestsOnlyAScaleThatLeavesRoomForTheLargestValue(t *testing.T) {
	for values, want := range map[string]string{
		`1.50 59.970000000000006 null`: "",
		`0.001 "-0.0042" 7`:            "2 of 3 values would be rounded, such as -0.0042 to 0.00: use decimal(18,4)",
		`0.333333333333333 -123456`:    "use decimal(18,12) to round less, or string",
		`0.001 1234567890123456`:       "no decimal has room",
	} {
		var payloads [][]byte
		for value := range strings.FieldsSeq(values) {
			payloads = append(payloads, fmt.Appendf(nil, envelope, `{"fee":`+value+`}`))
		}
		got := strings.Join(tryColumns(payloads, mustParse(t, "fee:decimal(18,2)"), nil)[0].Warnings, "\n")
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: got %q, want %q", values, got, want)
		}
	}
}
