package compat

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// readWebhooks returns the examples of GitHub's webhooks that `make compat` has installed, by their event.
func readWebhooks(t *testing.T, bins harness.Binaries) map[string][]string {
	text, err := os.ReadFile(filepath.Join(bins.Root, "bin", "webhooks", "package", "api.github.com", "index.json"))
	var events []struct {
		Name     string
		Examples []json.RawMessage
	}
	if err := cmp.Or(err, json.Unmarshal(text, &events)); err != nil {
		t.Fatal(err)
	}
	payloads := map[string][]string{}
	for _, e := range events {
		for _, example := range e.Examples {
			var line bytes.Buffer
			_ = json.Compact(&line, example) // it was parsed above
			payloads[e.Name] = append(payloads[e.Name], line.String())
		}
	}
	return payloads
}

type listedColumn struct {
	Name, Type string
	Path       []string
}

// totals returns the count and the sum that a column must have, according to the payloads.
func (c listedColumn) totals(payloads []string) []string {
	count, sum := 0, 0.0
	for _, payload := range payloads {
		var v any
		_ = json.Unmarshal([]byte(payload), &v) // the broker has accepted it
		for _, name := range c.Path {
			object, _ := v.(map[string]any)
			v = object[name]
		}
		if text, isString := v.(string); isString && c.Type != "string" {
			_ = json.Unmarshal([]byte(text), &v) // converts a number or a boolean
		}

		isHeld := c.Type == "string"
		switch v := v.(type) {
		case float64:
			if c.Type == "double" || c.Type == "long" {
				isHeld = true
				sum += v
			}
		case bool:
			isHeld = isHeld || c.Type == "boolean"
		case string:
			_, err := time.Parse(time.RFC3339, v)
			isHeld = isHeld || (c.Type == "timestamptz" && err == nil)
		case nil:
			continue
		}

		if isHeld {
			count++
		}
	}
	return []string{fmt.Sprint(count), fmt.Sprintf("%.0f", sum)}
}

// checkTotals compares every column of a table with the payloads, in one query.
func checkTotals(t *testing.T, s *session, table string, columns []listedColumn, payloads []string) {
	t.Helper()
	var selected, want []string
	for _, c := range columns {
		sum := "0"
		if c.Type == "double" || c.Type == "long" {
			sum = fmt.Sprintf("CAST(sum(%q) AS bigint)", c.Name)
		}
		selected = append(selected, fmt.Sprintf("'%s', count(%[1]q), %s", c.Name, sum))
		want = slices.Concat(want, []string{c.Name}, c.totals(payloads))
	}
	s.check(t, wantCells("SELECT "+strings.Join(selected, ", ")+" FROM "+table, [][]string{want}))
}

// testAutomaticColumns pushes real events to fresh queues of a cluster, and runs no command about columns.
// Trino and DuckDB then read the tables themselves, not a view that could compute a missing value.
func (r *typedReader) testAutomaticColumns(t *testing.T) {
	l, today := newTypedLake(t), time.Now()
	c := harness.NewCluster(t, l.env.With("PORT", "", "QUEEN_S3_LEASE_TTL_MS", "3000", "QUEEN_S3_AUTO_COLUMNS", "true"))
	start := func(dateTime string) {
		for _, node := range c.Nodes {
			node.Kill()
		}
		l.setClock(t, dateTime)
		for id := 1; id <= 3; id++ {
			c.Nodes[id] = harness.LaunchBroker(t, c.Dir(id), c.Env(id), "sh", "-c", `exec "$0"`, l.bins.Queen)
		}

		for _, l.broker = range c.Nodes {
			l.broker.WaitHealthy(t)
		}
	}

	pushed := map[string][]string{}
	// push returns the owner of the queue, once the table has the records and so many compactions.
	push := func(queue string, compactions int64, payloads ...string) (owner int) {
		var items []harness.Item
		for _, payload := range payloads {
			id := fmt.Sprint(len(pushed[queue]))
			items = append(items, harness.Item{Queue: queue, Partition: "p", TxID: id, Payload: payload})
			pushed[queue] = append(pushed[queue], payload)
		}

		harness.Eventually(t, time.Minute, func() (bool, string) { // an election may be under way
			err := l.broker.TryPush(items...)
			return err == nil, fmt.Sprint(err)
		})

		harness.Eventually(t, time.Minute, func() (bool, string) {
			for owner = range c.Nodes {
				s, _ := c.Nodes[owner].QueueStatus(queue)
				if s.Iceberg.Records == int64(len(pushed[queue])) && s.Iceberg.Compactions >= compactions {
					return true, ""
				}
			}
			return false, "no node has published the records of " + queue
		})
		return owner
	}

	catalogs := 0
	compare := func(queue string, mustHave ...string) {
		t.Helper()
		var columns []listedColumn
		harness.Eventually(t, time.Minute, func() (bool, string) { // this node may be an entry behind
			list := l.queen(t, "queue", "columns", "list", queue, "--json", "--broker", l.broker.URL)
			lacks := func(name string) bool { return !bytes.Contains(list, []byte(`"`+name+`"`)) }
			return json.Unmarshal(list, &columns) == nil && !slices.ContainsFunc(mustHave, lacks), string(list)
		})

		catalogs++
		catalog := fmt.Sprint("automatic", catalogs)
		r.createCatalog(t, l, catalog, "iceberg", "iceberg.catalog.type", "rest",
			"iceberg.rest-catalog.uri", l.broker.URL+"/iceberg")
		duckDB := startSession(t, l.bins, "duckdb")
		duckDB.execute(t, l.ddl(t, "duckdb", "s3://tables", "--iceberg", "--broker", l.broker.URL), "none")

		checkTotals(t, r.session, catalog+".queen."+queue, columns, pushed[queue])
		checkTotals(t, duckDB, "lake.queen."+queue, columns, pushed[queue])
		checkTotals(t, duckDB, queue, columns, pushed[queue])

		_, athenaView, _ := strings.Cut(l.ddl(t, "athena", "s3://tables", "--iceberg", "--queue", queue), `__view" AS`)
		athenaView = strings.ReplaceAll(athenaView, `FROM "`+queue+`"`, "FROM "+catalog+".queen."+queue)
		checkTotals(t, r.session, "("+strings.TrimSuffix(athenaView, ";\n")+")", columns, pushed[queue])
	}

	events := readWebhooks(t, l.bins)
	var all []string
	for _, name := range slices.Sorted(maps.Keys(events)) {
		all = append(all, events[name]...)
	}

	start(daysAgo(today, 2, "12:00:00"))
	push("github", 0, append(all, `{"in_last_record":7}`)...)
	compare("github", "action", "sender__id", "repository__name", "in_last_record")

	// The engines use some of these names themselves.
	const odd = `{"filename":"a","file_row_number":1,"line":"b","head":"c","select":2,"Hour":3,"_file":"d"}`
	owner := push("stars", 0, events["watch"]...) // these leave room for later fields
	c.Nodes[owner].Kill()
	delete(c.Nodes, owner)
	l.broker = cmp.Or(c.Nodes[1], c.Nodes[2])
	push("stars", 0, append(events["star"], odd, `{"action":5,"after_failover":11,"tags":["a",{"b":1}]}`,
		`{"action":["started"],"tags":[]}`, `{"action":{"a":1},"tags":null}`)...)
	compare("stars", "after_failover", "filename", "payload_Hour", "tags")

	plain := startSession(t, l.bins, "duckdb")
	plain.execute(t, l.ddl(t, "duckdb", l.lake), "")
	const query = "SELECT filename, line, head FROM stars WHERE file_row_number = 1"
	plain.check(t, wantCells(query, [][]string{{"a", "b", "c"}}))

	start(daysAgo(today, 1, "12:00:00"))
	push("stars", 1, append(events["issue_comment"], `{"after_compaction":13}`)...)
	compare("stars", "after_failover", "after_compaction")
	l.queen(t, "lake", "verify", "s3://tables", "--broker", l.broker.URL)
}
