package lake

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"queen/stages/sinkapi"
)

func itoa(n int64) string { return strconv.FormatInt(n, 10) }

// broker serves reads by offset from the lines of a lake, with two records per page.
type broker map[string][]string // partition -> lines, offset i at i

func (b broker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case strings.HasPrefix(r.URL.Path, sinkEntriesPath):
		fmt.Fprint(w, `{"index":0,"op":"get","found":false}`)
		return
	case r.URL.Path == sinkapi.SinksPath:
		http.NotFound(w, r)
		return
	case r.URL.Path == queuesPath:
		fmt.Fprint(w, `{"queues":[{"name":"orders"}],"stats":"lanes"}`)
		return
	case r.Method == http.MethodGet: // of the queue itself, which is older than its records
		fmt.Fprint(w,
			`{"id":"x","name":"orders","options":{"a":[1]},"createdAt":"2026-10-03T06:37:37.501942Z","partitions":[`)
		return // the response need not be read to its end
	}
	var ask struct {
		Entries []struct {
			Queue, Partition, After string
			Offset                  int
		}
	}
	if err := json.NewDecoder(r.Body).Decode(&ask); err != nil || len(ask.Entries) != 1 {
		http.Error(w, "bad body", http.StatusBadRequest)
		return
	}
	e := ask.Entries[0]
	if r.URL.Path == "/api/v1/partitions/changed" {
		var names []string
		for name, lines := range b {
			last, _ := parseLine([]byte(strings.ReplaceAll(lines[len(lines)-1], "\n", " ")))
			names = append(names,
				fmt.Sprintf(`{"name":%q,"lastOffset":%d,"lastWriteAt":%q}`, name, len(lines)-1, iso(last.TS)))
		}
		fmt.Fprintf(w, `{"safeTime":"2026-10-03T08:00:00.000000Z","entries":[{"partitions":[%s],"next":null}]}`,
			strings.Join(names, ","))
		return
	}
	all := b[e.Partition]
	low := 0
	for low < len(all) && all[low] == "" {
		low++
	}
	var page []string
	for i := e.Offset; i < len(all) && i < e.Offset+2 && e.Offset >= low; i++ {
		page = append(page, strings.Replace(all[i], `"partition":`, `"p":`, 1))
	}
	fmt.Fprintf(w, `{"entries":[{"queue":%q,"partition":%q,"records":[%s],"highWatermark":%d,"logStartOffset":%d}]}`,
		e.Queue, e.Partition, strings.Join(page, ","), len(all), low)
}

// logOf returns the log that a complete lake without its window 2 mirrors.
func logOf() (memStore, broker) {
	l := strings.Split(lines1, "\n")
	return memStore{}, broker{"cust-1": {l[0], l[1]}, "cust-2": {l[2]}}
}

func TestDifferencesFromLogAreReported(t *testing.T) {
	young := `{"partition":"cust-1","offset":2,"transactionId":"t","ts":"2026-10-03T06:37:38.377855Z","payload":1}`
	late := strings.Replace(young, "38.377855", "38.377854", 1)
	cases := map[string]struct {
		change   func(b broker)
		compared int64
		want     string
	}{
		"same": {func(broker) {}, 3, ""},
		"younger records": {func(b broker) {
			b["cust-1"] = append(b["cust-1"], young)
			b["cust-9"] = []string{young}
		}, 3, ""},
		"retention went on": {func(b broker) { b["cust-1"][0] = "" }, 2, ""},
		"pretty payload": {func(b broker) {
			b["cust-2"][0] = strings.Replace(b["cust-2"][0], `,"status"`, ",\n\"status\"", 1)
		}, 3, `has payload "{\"order\":2,\"status\"`},
		"other number": {func(b broker) {
			b["cust-1"][1] = strings.Replace(b["cust-1"][1], "42.00", "42.0", 1)
		}, 3, "line 2 has payload"},
		"other transaction": {func(b broker) {
			b["cust-1"][1] = strings.Replace(b["cust-1"][1], "7003", "7004", 1)
		}, 3, "line 2 has transactionId"},
		"other timestamp": {func(b broker) {
			b["cust-2"][0] = strings.Replace(b["cust-2"][0], "501942", "501943", 1)
		}, 3, "line 3 has ts"},
		"not in the log": {func(b broker) { b["cust-1"] = b["cust-1"][:1] }, 2, "which the log does not have"},
		"not in the lake, end": {func(b broker) { b["cust-1"] = append(b["cust-1"], late, young) }, 3,
			`lacks 1 record of partition "cust-1" that the log has, from offset 2`},
		"not in the lake, whole": {func(b broker) {
			b["cust-9"] = []string{strings.Replace(late, `:2,`, `:0,`, 1), strings.Replace(late, `:2,`, `:1,`, 1)}
		}, 3, `lacks 2 records of partition "cust-9"`},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			m, b := logOf()
			m.put(t, 1, lines1)
			c.change(b)
			server := httptest.NewServer(b)
			defer server.Close()
			s, problems := verify(t, m, Options{Log: HTTPLog{URL: server.URL + "/", Client: server.Client()}})
			if s.Compared != c.compared || strings.Contains(strings.Join(problems, "\n"), c.want) != true ||
				(c.want == "") != (len(problems) == 0) {
				t.Errorf("compared %d, problems %q", s.Compared, problems)
			}
		})
	}
}

// If the node is behind, good records would look foreign. The audit reports that it is behind.
func TestLaggingBrokerIsNotCompared(t *testing.T) {
	m, b := logOf()
	m.put(t, 1, lines1)
	safe := "2026-10-03T06:37:38.000000Z"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == changedPath {
			fmt.Fprintf(w,
				`{"safeTime":%q,"entries":[{"queue":"orders","partitions":[{"name":"cust-1"},{"name":"cust-2"}],"next":null}]}`, safe)
			return
		}
		b.ServeHTTP(w, r)
	}))
	defer server.Close()
	o := Options{Prefix: "queen", Log: HTTPLog{URL: server.URL, Client: server.Client()}}
	if _, problems := verify(t, m, o); len(problems) != 1 ||
		!strings.Contains(problems[0],
			"the node has applied the log only up to "+safe+", and window 1 of queue \"orders\" ends at") {
		t.Errorf("behind: %q", problems)
	}
	safe = "2026-10-03T06:40:00.000000Z"
	if s, err := Verify(t.Context(), m, o, func(f Problem) { t.Errorf("problem %v", f) }); err != nil ||
		s.Compared != 3 {
		t.Errorf("caught up: %d compared, %v", s.Compared, err)
	}
}

// A payload may have the full depth that a push allows, 10,000 levels. The levels of the response
// around it do not count.
func TestDeepPayload(t *testing.T) {
	deep := strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000)
	m, b := logOf()
	lines := strings.Replace(lines1, "42.00", deep[1:len(deep)-1], 1)
	b["cust-1"][0] = strings.Split(lines, "\n")[0]
	m.put(t, 1, lines)
	server := httptest.NewServer(b)
	defer server.Close()
	s, problems := verify(t, m, Options{Log: HTTPLog{URL: server.URL, Client: server.Client()}})
	if s.Compared != 3 || len(problems) > 0 {
		t.Errorf("%d compared, %.300q", s.Compared, problems)
	}
}

func TestLogUnreachable(t *testing.T) {
	m := validLake(t)
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	_, err := Verify(t.Context(), m, Options{Prefix: "queen", Log: HTTPLog{URL: server.URL, Client: server.Client()}},
		func(Problem) {})
	if err == nil || !strings.Contains(err.Error(), "returned 404") {
		t.Errorf("%v", err)
	}
}
