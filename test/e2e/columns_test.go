package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// A field id is never used for two columns, whatever happens to the queue or to the data directory.
func TestTypedColumnsContinueAcrossDeleteAndResume(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	env := l.env.With("QUEEN_S3_FORMAT", "parquet")
	b := harness.StartBroker(t, t.TempDir(), env)

	queue := func(args ...string) string {
		t.Helper()
		code, out := harness.RunCommand(t, append(append([]string{"queue"}, args...), "--broker", b.URL)...)
		if code != 0 {
			t.Fatalf("queen queue %q: exit code %d:\n%s", args, code, out)
		}
		return strings.Join(strings.Fields(out), " ")
	}

	waitForListing := func(want string) {
		t.Helper()
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			out := queue("columns", "list", "orders")
			return strings.Contains(out, want), fmt.Sprintf("want %q in %s", want, out)
		})
	}

	push := func() {
		t.Helper()
		if err := b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: `{"id":1,"total":2.5}`}); err != nil {
			t.Fatal(err)
		}
	}

	expectWindow := func(k int64, want string) {
		t.Helper()
		b.WaitWindows(t, "orders", k, time.Minute)
		if got := manifestColumns(t, l.dir, k); got != want {
			t.Fatalf("window %d has the columns %s, want %s", k, got, want)
		}
	}

	push()
	expectWindow(1, "[]")
	queue("columns", "add", "orders", "id:long", "total:long", "--yes")
	waitForListing("total long total - the next window")
	push()
	expectWindow(2, "[{6 id long 0} {7 total long 1}]")

	waitForText(t, b, "/metrics/prometheus", `queen_s3_column_mismatches_total{column="total",queue="orders"} 1`)
	waitForText(t, b, "/status", `"mismatches":{"total":1}`)
	waitForListing("total long total 1 20") // the year of the first window

	queue("delete", "orders", "--yes")
	queue("columns", "add", "orders", "total:double", "--yes")
	push()
	expectWindow(3, "[{6 id long 0} {8 total double 0}]")
	waitForListing("total double total 0 20")
	waitForListing("from an earlier queue")

	b.Kill()
	before := harness.Keys(t, l.dir)
	b = harness.StartBroker(t, t.TempDir(), env)
	queue("columns", "add", "orders", "id:string", "--yes")
	push()
	l.takeOver(b, before)
	expectWindow(4, "[{8 total double 0} {9 id string 0}]")
}

// manifestColumns returns the id, name, type and mismatches of each column of window k.
func manifestColumns(t *testing.T, lake string, k int64) string {
	t.Helper()
	var manifest struct {
		Columns []struct {
			ID         int
			Name, Type string
			Mismatches int64
		}
	}

	for key := range harness.Keys(t, lake) {
		if !strings.HasSuffix(key, fmt.Sprintf("/windows/%010d.json", k)) {
			continue
		}
		text, err := os.ReadFile(filepath.Join(lake, key))
		if err == nil {
			err = json.Unmarshal(text, &manifest)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return fmt.Sprint(manifest.Columns)
}
