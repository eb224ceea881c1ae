package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// servedRecords returns how many records the table "orders" has according to a node's catalog. It
// returns 0 for a 404, which is the response before the first version. Any other error fails the
// test.
func servedRecords(t *testing.T, b *harness.Broker) (records int) {
	t.Helper()
	status, text, err := b.Do("GET", "/iceberg/v1/namespaces/queen/tables/orders", nil)
	if status == 404 {
		return 0
	}

	var table struct {
		Metadata struct {
			Snapshots []struct {
				Summary struct {
					Records int `json:"total-records,string"`
				}
			}
		}
	}
	if status != 200 || json.Unmarshal(text, &table) != nil {
		t.Fatalf("load the table: %d %s %v", status, text, err)
	}
	return table.Metadata.Snapshots[len(table.Metadata.Snapshots)-1].Summary.Records
}

// TestCatalogAndGCWhilePublishing runs gc over and over, without a minimum age. Meanwhile a cluster
// publishes 20 versions of a table, which keeps only 3 snapshots. No node may serve a version that
// gc has removed, or a version older than one that any node has already served.
func TestCatalogAndGCWhilePublishing(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	c := harness.StartCluster(t, icebergEnv(g.URL).With("QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "0"))
	run := func(want string, args ...string) {
		t.Helper()
		if code, out := harness.RunCommand(t, args...); code != 0 || !strings.Contains(out, want) {
			t.Fatalf("queen %s: exit code %d, want %q:\n%s", args, code, want, out)
		}
	}

	const versions = 20
	served := 0
	for n := 1; n <= versions; n++ {
		item := harness.Item{Queue: "orders", Partition: "a", TxID: fmt.Sprint(n), Payload: "1"}
		harness.Eventually(t, time.Minute, func() (bool, string) {
			err := c.Nodes[1].Push(item)
			return err == nil, fmt.Sprint(err)
		})

		harness.Eventually(t, time.Minute, func() (bool, string) {
			if served > 0 {
				run("removed", "lake", "gc", lake, "--min-age", "0s", "--delete")
			}
			for id, b := range c.Nodes {
				records := servedRecords(t, b)
				if records < served {
					t.Fatalf("node %d serves %d records, after another served %d", id, records, served)
				}
				served = records
			}
			return served == n, fmt.Sprintf("%d of %d records", served, n)
		})
	}

	harness.MustBeClean(t, lake, c.Nodes[1].URL)
	for id, b := range c.Nodes {
		if b.Count("building the table again") > 0 {
			t.Errorf("node %d missed a file of the table", id)
		}
	}
	for key := range harness.Keys(t, lake) {
		if strings.Contains(key, "/snap-1-") || strings.HasSuffix(key, "/v1.metadata.json") {
			t.Errorf("gc has left %s", key)
		}
	}

	drop := []string{"lake", "drop", "--before", "2020-01-01", "--broker", c.Nodes[2].URL}
	run("would drop 0 records", append(drop, "--dry-run")...)
	if code, out := harness.RunCommand(t, drop...); code != 64 || !strings.Contains(out, "add --yes") {
		t.Errorf("drop without --yes: exit code %d:\n%s", code, out)
	}
	run(`"table": "orders"`, append(drop, "--yes", "--json")...)
}
