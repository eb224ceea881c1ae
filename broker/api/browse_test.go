package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/typed"
)

// noColumns is a ColumnsFunc for queues without typed columns. internal/node tests the columns.
func noColumns(context.Context, *state.QueueConfig) ([]typed.Column, func([]byte) []protocol.ColumnValue, error) {
	return nil, func([]byte) []protocol.ColumnValue { return nil }, nil
}

// withConsole mounts Browse where the console does.
func withConsole(o *options) {
	handle := func(w http.ResponseWriter, r *Request, _ []string) error {
		body, err := Browse(r, noColumns)
		if err == nil {
			WriteRawJSON(w, http.StatusOK, body)
		}
		return err
	}
	o.Routes = []Route{NewRoute("GET", "/api/v1/console/messages", service.AccessReadOnly, ScopeTenant, handle)}
}

const browsePath = "GET console/messages?queue=q&"

func (f *fixture) browse(t testing.TB, query string) protocol.BrowseResponse {
	t.Helper()
	return decodeAs[protocol.BrowseResponse](t, f.contains(t, 200, browsePath+query, ""))
}

// browseAll follows the cursors. It returns the transaction IDs, and the sum of Examined.
func (f *fixture) browseAll(t testing.TB, query string) (ids []string, examined int) {
	t.Helper()
	for cursor := ""; ; {
		page := f.browse(t, query+"&cursor="+cursor)
		for _, m := range page.Messages {
			ids = append(ids, string(m.TransactionID))
		}
		examined += page.Examined
		if page.Next == "" {
			return ids, examined
		}
		if page.Next == cursor {
			t.Fatalf("%s: the cursor stays at %s", query, cursor)
		}
		cursor = page.Next
	}
}

func (f *fixture) expectBrowsed(t testing.TB, query, want string) {
	t.Helper()
	if ids, _ := f.browseAll(t, query); strings.Join(ids, " ") != want {
		t.Errorf("%s: got %q, want %q", query, ids, want)
	}
}

// The pages end inside appends, and between appends with the same timestamp.
func TestBrowsingListsEveryMessageOnce(t *testing.T) {
	rounds.Slow(t)
	type message struct {
		id, partition, time string
		offset              int
		rare                bool
	}

	f := newFixture(t, withConsole)
	rng := rand.New(rand.NewPCG(1, 2))

	var log []message
	next := map[string]int{}
	for range 300 {
		var items []string
		for _, p := range rng.Perm(4)[:1+rng.IntN(4)] {
			for range []int{1, 1, 1, 2, 40}[rng.IntN(5)] {
				m := message{id: fmt.Sprint(len(log)), partition: fmt.Sprint("p", p), rare: rng.IntN(30) == 0}
				m.offset = next[m.partition]
				m.time = (f.clock + 1_000_000).ISO()
				next[m.partition]++
				log = append(log, m)
				items = append(items, fmt.Sprintf(`{"queue":"q","partition":%q,"transactionId":%q,"payload":%v}`,
					m.partition, m.id, m.rare))
			}
		}
		f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+strings.Join(items, ",")+`]}`)
	}

	from, to := log[len(log)/3].time, log[len(log)/2].time
	for filter, includes := range map[string]func(message) bool{
		"":                            func(message) bool { return true },
		"partition=p1":                func(m message) bool { return m.partition == "p1" },
		"partition=p2&fromOffset=333": func(m message) bool { return m.partition == "p2" && m.offset >= 333 },
		"from=" + from + "&to=" + to:  func(m message) bool { return from <= m.time && m.time < to },
		"partition=p3&from=" + from + "&to=" + to: func(m message) bool {
			return m.partition == "p3" && from <= m.time && m.time < to
		},
	} {
		for _, search := range []string{"", "true"} {
			var want []string
			inRange := 0
			for _, m := range log {
				if includes(m) {
					inRange++
				}
				if includes(m) && (search == "" || m.rare) {
					want = append(want, m.id)
				}
			}

			for _, order := range []string{"oldest", ""} {
				query := filter + "&search=" + search + "&order=" + order
				if got, examined := f.browseAll(t, query); !slices.Equal(got, want) || examined != inRange {
					t.Errorf("%s: examined %d of %d, got\n%v, want\n%v", query, examined, inRange, got, want)
				}
				slices.Reverse(want)
			}
		}
	}
}

func TestPushesDoNotMoveTheCursor(t *testing.T) {
	f := newFixture(t, withConsole)
	f.pushPartitions(t, 30)
	cursor := f.browse(t, "").Next
	f.pushPartitions(t, 30)
	if page := f.browse(t, "cursor="+cursor); len(page.Messages) != 5 || page.Messages[0].Partition != "4" ||
		page.Messages[0].Offset != 0 || page.Next != "" {
		t.Errorf("%+v", page)
	}
}

// expectSearchInSteps searches for the oldest message. The first request must stop after examining
// low to high messages.
func (f *fixture) expectSearchInSteps(t *testing.T, low, high, total int) {
	t.Helper()
	page := f.browse(t, "search=needle")
	if len(page.Messages) != 0 || page.Next == "" || page.Examined < low || page.Examined > high {
		t.Errorf("the first request: %+v", page)
	}
	if ids, examined := f.browseAll(t, "search=needle"); !slices.Equal(ids, []string{"needle"}) || examined != total {
		t.Errorf("found %q in %d messages", ids, examined)
	}
}

func TestSearchStopsAtItsBudgetAndContinues(t *testing.T) {
	rounds.Slow(t)
	t.Run("records", func(t *testing.T) {
		f := newFixture(t, withConsole)
		f.pushIDs(t, "0", "needle")
		f.pushPartitions(t, 1000)
		f.pushPartitions(t, 100_000)
		if page := f.browse(t, ""); page.Examined != browsePageSize || page.Messages[0].Partition != "99999" {
			t.Errorf("without a search: %+v", page)
		}
		f.expectSearchInSteps(t, browseRecords, browseRecords+batchAppends, 101_001)
	})

	t.Run("bytes before compression", func(t *testing.T) {
		f := newFixture(t, withConsole)
		f.pushIDs(t, "0", "needle")
		items := repeatJSON(32, `{"queue":"q","payload":"`+strings.Repeat("x", 128<<10)+`"}`) // 4 MiB
		for range 18 {
			f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+items+`]}`)
		}

		if size := f.segments.View(1).Size(); size > 1<<20 {
			t.Fatalf("setup: the log has %d bytes", size)
		}
		f.expectSearchInSteps(t, 16*32, 16*32, 18*32+1)
	})

	t.Run("time", func(t *testing.T) {
		now := time.Date(2026, 10, 2, 10, 0, 0, 0, time.UTC)
		f := newFixture(t, func(o *options) {
			withConsole(o)
			o.Now = func() time.Time {
				now = now.Add(browseTime)
				return now
			}
		})

		f.pushIDs(t, "0", "needle")
		f.pushPartitions(t, 1000)
		f.expectSearchInSteps(t, 1, batchAppends, 1001)
	})
}

func TestSearchIgnoresHowAProducerWritesAValue(t *testing.T) {
	f := newFixture(t, withConsole)
	for id, payload := range map[string]string{
		"python":    `{"city": "K\u00f6ln", "mood": "\ud83d\ude00"}`,
		"node":      `{"city":"KÖLN","mood":"😀"}`,
		"php":       `{"url":"https:\/\/a.example\/b"}`,
		"backslash": `"C:\\u00f6 \"x\" cut \ud83d"`,
		"quote":     `"she said \"hello\""`,
		"path":      `["C:\\temp\\file.txt","a\\\\b"]`,
		"kafka":     `{"kafka":1,"timestamp":7,"key":"ada","headers":[{"name":"via","value":"web"}],"value":{"sku":1}}`,
		"decoded":   `{"kafka":1,"timestamp":7,"valueBase64":"AHJhdw==","value":"readable"}`,
		"lookalike": `{"kafka":1,"timestamp":7,"more":2}`,
		"number":    `[9007199254740993,42.00]`,
	} {
		f.expect(t, 201, "POST", "/api/v1/push",
			fmt.Sprintf(`{"items":[{"queue":"q","transactionId":%q,"payload":%s}]}`, id, payload))
	}

	for search, want := range map[string]string{
		`köln`: "node python", `"city":"Köln","mood"`: "node python", ` "city": "k\u00F6ln" `: "node python",
		`😀`: "node python", `https://a.example/b`: "php", `:\/\/`: "php", `ö`: "node python",
		`C:\\u00f6 \"x\"`: "backslash", `\ud83d"`: "backslash", `40993, 42.00`: "number",
		`40992`: "", `k ln`: "", `.*`: "", `Python`: "python", `pytho`: "",
		`said "hello"`: "quote", `said \"hello\"`: "quote", `C:\u00f6 "x"`: "backslash",
		`C:\temp\file.txt`: "path", `C:\\temp\\file.txt`: "path", `a\\b`: "path",
		`timestamp`: "lookalike", `value`: "", `name`: "", `ada`: "decoded kafka", `via`: "kafka", `web`: "kafka",
		`"sku": 1`: "kafka", `raw`: "decoded", `readable`: "decoded",
	} {
		ids, _ := f.browseAll(t, "search="+url.QueryEscape(search))
		slices.Sort(ids)
		if got := strings.Join(ids, " "); got != want {
			t.Errorf("%s: got %q, want %q", search, got, want)
		}
	}
}

func TestSearchFindsEveryPartOfAnIndentedPayload(t *testing.T) {
	const compact = `{"a":{"b":[1,{"c":"x  y, {z }"}],"d":[]},"e":[[true]]}`
	var indented bytes.Buffer
	if err := json.Indent(&indented, []byte(compact), "", "  "); err != nil {
		t.Fatal(err)
	}
	shown := indented.String()

	for _, payload := range []string{compact, shown, strings.ReplaceAll(compact, ":", " : ")} {
		for from := range len(shown) {
			for to := from + 1; to <= len(shown); to++ {
				search := newTextSearch(shown[from:to])
				if search == nil {
					continue
				}
				if ok, _ := search.matches([]byte(payload), func(int) error { return nil }); !ok {
					t.Fatalf("%q does not find %s", shown[from:to], payload)
				}
			}
		}
	}

	if ok, _ := newTextSearch("xy").matches([]byte(compact), func(int) error { return nil }); ok {
		t.Error("the search ignores the space between two words")
	}
}

func TestSearchFindsTextAcrossItsWindows(t *testing.T) {
	const text = `\ud83d\ude00é":  "b"                    }`
	search := newTextSearch(`😀É":"B"}`)
	for before := searchWindow - len(text) - 1; before <= searchWindow; before++ {
		payload := strings.Repeat("a", before) + text
		if ok, _ := search.matches([]byte(payload), func(int) error { return nil }); !ok {
			t.Errorf("no match after %d bytes", before)
		}
	}
}

// A search in one large payload must let the tenant's other long reads run meanwhile.
func TestSearchInALargePayloadTakesManyTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, withConsole)
		const turns = 16
		f.expect(t, 201, "POST", "/api/v1/push", string(pushBody([]byte(`"`+strings.Repeat("x", turns*turnBytes)+`"`))))

		// Take all turns of the tenant. Then give one back, and count how often it returns.
		tenant := record.DefaultTenant
		var end func()
		for {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			another, err := f.st.BeginTurn(ctx, tenant)
			cancel()
			if err != nil {
				break
			}
			if end != nil {
				defer end()
			}
			end = another
		}

		var client sync.WaitGroup
		done := false
		client.Go(func() {
			f.do("GET", protocol.ConsolePath+"messages?queue=q&search=y", nil)
			done = true
		})

		got := 0
		for synctest.Wait(); !done; synctest.Wait() {
			// Queue up behind the search before it runs. While nobody waits, it may take turn after turn.
			next := make(chan func())
			go func() {
				another, _ := f.st.BeginTurn(t.Context(), tenant)
				next <- another
			}()
			synctest.Wait()

			end()
			end = <-next
			got++
		}
		end()
		client.Wait()

		if got < turns {
			t.Errorf("another read got %d turns during the search", got)
		}
	})
}

func TestBrowsingShortensLongTexts(t *testing.T) {
	f := newFixture(t, withConsole)
	payload := `"` + strings.Repeat("é", 1<<20) + `needle"`
	f.expect(t, 201, "POST", "/api/v1/push",
		`{"items":[{"queue":"q","transactionId":"`+strings.Repeat("i", 60_000)+`","payload":`+payload+`}]}`)
	f.addGroups(t, record.DefaultTenant, "q", 100)
	text := f.contains(t, 200, browsePath+"search=needle", "", `i…"`)
	m := decodeAs[protocol.BrowseResponse](t, text).Messages[0]
	if len(text) > 10<<10 || !m.Truncated || string(m.Payload) != payload[:shownPayloadBytes-1] ||
		m.PassedBy.Count != 100 || len(m.PassedBy.Names) != shownGroups || m.Status != "completed" {
		t.Errorf("%d bytes: %.300s", len(text), text)
	}
}

func TestBrowsingReportsWhatRetentionHasRemoved(t *testing.T) {
	f := newFixture(t, withConsole)
	f.pushIDs(t, "p", strings.Fields(strings.ReplaceAll(repeatJSON(30, "#"), ",", " "))...)

	overtaken := map[string]string{}
	for _, query := range []string{"order=oldest", "order=newest", "order=oldest&partition=p&fromOffset=0"} {
		page := f.browse(t, query)
		if page.RemovedBefore != "" {
			t.Errorf("%s: nothing is removed yet: %+v", query, page)
		}
		overtaken[query] = query + "&cursor=" + page.Next
	}

	f.setOptions(t, `"retentionEnabled":true,"retentionSeconds":1`)
	f.retain(t)
	f.pushIDs(t, "p", "kept")

	for _, c := range []struct {
		query, ids string
		removed    bool
		below      int64
	}{
		{query: "", ids: "kept", removed: true},
		{query: "search=1", removed: true},
		{query: "from=2026-10-01T00:00:00Z&order=oldest", ids: "kept", removed: true},
		{query: "to=2026-10-02T10:00:02Z", removed: true},
		{query: "to=2026-10-02T10:00:02Z&partition=p", removed: true},
		{query: "from=" + f.clock.ISO(), ids: "kept"},
		{query: "partition=p&fromOffset=0&order=oldest", ids: "kept", removed: true, below: 30},
		{query: "partition=p&fromOffset=29", ids: "kept", removed: true, below: 30},
		{query: "partition=p&fromOffset=30", ids: "kept"},
		{query: overtaken["order=oldest"], ids: "kept", removed: true},
		{query: overtaken["order=newest"], removed: true},
		{query: overtaken["order=oldest&partition=p&fromOffset=0"], ids: "kept", removed: true, below: 30},
	} {
		page := f.browse(t, c.query)
		if (page.RemovedBefore != "") != c.removed || page.RemovedBelow != c.below {
			t.Errorf("%s: %+v", c.query, page)
		}
		if len(page.Messages) != len(strings.Fields(c.ids)) || (c.ids != "" && page.Messages[0].Offset != 30) {
			t.Errorf("%s: %+v", c.query, page.Messages)
		}
	}
}

func TestBrowsingCountsGivenUpMessages(t *testing.T) {
	f := newFixture(t, withConsole)
	for _, ids := range [][]string{{"a"}, {"b", "c"}, {"d"}} {
		f.pushIDs(t, "p", ids...)
	}
	giveUp := f.damage(t, "b")
	f.contains(t, 500, browsePath+"search=c", "", "damaged")
	giveUp()
	f.expectBrowsed(t, "", "d a")
	f.contains(t, 200, browsePath+"search=c", "", `"messages":[],"examined":2,`, `"unreadable":2`)
}

func TestBrowsingDecryptsPayloads(t *testing.T) {
	f := newFixture(t, func(o *options) {
		withConsole(o)
		withKey(t, strings.Repeat("ab", 32))(o)
	})
	f.setEncryption(t, "q", true)
	f.pushIDs(t, "p", "secret", "other")
	f.contains(t, 200, browsePath+"search=secret", "", `"payload":"\"secret\""`)
	f.expectBrowsed(t, "search=authTag", "") // a field of the stored envelope

	// A node without the key must not report that nothing matches.
	keyless, err := newHandler(options{Broker: f.fakeBroker, Options: Options{Routes: f.handler.opts.Routes},
		serviceOptions: service.Options{MaxBody: 1 << 20, Rand: &counterReader{}, Now: time.Now}})
	if err != nil {
		t.Fatal(err)
	}
	f.handler = keyless
	for _, query := range []string{"", "search=absent"} {
		f.contains(t, 409, browsePath+query, "", "QUEEN_ENCRYPTION_KEY")
	}
}

func TestBrowsingRejectsBadInput(t *testing.T) {
	f := newFixture(t, withConsole)
	f.pushIDs(t, "p", "a")
	for _, query := range []string{
		"order=random", "fromOffset=1", "from=yesterday", "search=%ff",
		"search=" + strings.Repeat("x", maxSearchBytes+1),
		"cursor=x", "cursor=1-2", "cursor=1-2-3x", "cursor=0-1-0", "cursor=9223372036854775807-1-0",
	} {
		name, _, _ := strings.Cut(query, "=")
		f.contains(t, 400, browsePath+query, "", name+" is ")
	}
	f.contains(t, 404, browsePath+"partition=other", "", `no partition \"other\"`)
	f.contains(t, 404, "GET console/messages?queue=other", "", `no queue \"other\"`)
}
