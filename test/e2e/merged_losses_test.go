package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/test/harness"
)

// churnFixture is a queue that removes its empty partitions, and that a sink mirrors only at times.
type churnFixture struct {
	*retentionFixture
	unmirrored int64 // records that were pushed while no sink mirrored the queue
}

func (c *churnFixture) configure(b *harness.Broker, retentionSeconds int) {
	c.t.Helper()
	requestOK(c.t, b, "POST", "/api/v1/configure", fmt.Sprintf(`{"queue":"orders","options":{"retentionEnabled":true,`+
		`"retentionSeconds":%d,"dedupWindowSeconds":0,"removeEmptyPartitions":true}}`, retentionSeconds))
}

// loseUnmirrored unregisters the sink. For each number in rounds, it then pushes that many thousand
// records, and waits until retention has removed the records and their partitions.
func (c *churnFixture) loseUnmirrored(rounds ...int) {
	c.t.Helper()
	b := harness.StartBroker(c.t, c.dir, nil)
	harness.Eventually(c.t, 30*time.Second, func() (bool, string) { // the sink lease has to expire first
		code, out := harness.RunCommand(c.t, "sink", "unregister", "default", "--abandon", "--broker", b.URL)
		return code == 0, out
	})

	for _, thousands := range rounds {
		c.configure(b, 3600)
		for i := range thousands {
			item := harness.Item{Queue: "orders", Partition: fmt.Sprint("p-", i), Payload: "1"}
			if err := b.Push(slices.Repeat([]harness.Item{item}, 1000)...); err != nil {
				c.t.Fatal(err)
			}
			c.unmirrored += 1000
		}

		c.configure(b, 1)
		harness.Eventually(c.t, time.Minute, func() (bool, string) {
			detail := requestOK(c.t, b, "GET", "/api/v1/resources/queues/orders", "")
			return !strings.Contains(detail, `"p-`), "partitions are left"
		})
	}

	c.configure(b, 3600)
	expectCleanExit(c.t, b)
}

// checkReports checks that every report about the lake has the right number of lost records.
func (c *churnFixture) checkReports(b *harness.Broker) {
	t, lake := c.t, c.g.Lake("lake")
	manifests, err := filepath.Glob(filepath.Join(lake, "queen/_queen/tenant=*/queue=orders/windows/*.json"))
	if err != nil {
		t.Fatal(err)
	}
	status := b.WaitWindows(t, "orders", int64(len(manifests)), time.Minute)
	harness.MustBeClean(t, lake, b.URL, "--align", "none")
	harness.MustBeClean(t, lake, "", "--align", "none")

	for _, command := range [][]string{{"verify", "--align", "none"}, {"ls"}, {"stats"}} {
		code, out := harness.RunCommand(t, slices.Concat([]string{"lake"}, command, []string{lake})...)
		if code != 0 || !strings.Contains(out, fmt.Sprint(" ", c.unmirrored, " ")) {
			t.Errorf("lake %s: exit code %d, want %d lost records in:\n%s", command, code, c.unmirrored, out)
		}
	}

	var inConsole int64
	for k := range status.K {
		var page struct {
			Window struct {
				Error string
				Lost  int64
			}
			RecordsError string
		}
		text := requestOK(t, b, "GET", fmt.Sprint("/api/v1/console/window?queue=orders&k=", k+1), "")
		if err := json.Unmarshal([]byte(text), &page); err != nil || page.Window.Error+page.RecordsError != "" {
			t.Errorf("window %d in the console: %v: %s", k+1, err, text)
		}
		inConsole += page.Window.Lost
	}
	if inConsole != c.unmirrored {
		t.Errorf("the console's windows have %d lost records, want %d", inConsole, c.unmirrored)
	}
}

// waitForLostMetric waits until the sink has counted this many lost records.
func (c *churnFixture) waitForLostMetric(b *harness.Broker, want int64) {
	c.t.Helper()
	harness.Eventually(c.t, 30*time.Second, func() (bool, string) {
		for line := range strings.Lines(requestOK(c.t, b, "GET", "/metrics/prometheus", "")) {
			if strings.HasPrefix(line, "queen_s3_records_lost_total{") && strings.Contains(line, `"orders"`) {
				return strings.HasSuffix(line, fmt.Sprintln("", want)), fmt.Sprint(line, "want ", want)
			}
		}
		return false, "the metric is missing"
	})
}

// TestLakeCountsTheLossesOfRemovedPartitions loses over 100,000 records while no sink mirrors the
// queue. The broker then merges the lost ranges of the partitions that it removes, and the
// manifests have ranges without a partition.
func TestLakeCountsTheLossesOfRemovedPartitions(t *testing.T) {
	rounds.SkipUnlessLong(t, "waits for several rounds of retention")
	t.Parallel()
	c := &churnFixture{retentionFixture: newRetentionFixture(t, "earliest")}
	c.env = c.env.With("QUEEN_S3_ALIGN", "none") // the end of an hour must not split window 2
	lake := c.g.Lake("lake")
	c.withBroker(func(b *harness.Broker) { c.push(b, 2) })
	c.runUntilWindow(1)
	c.loseUnmirrored(2, 101) // the ranges of the first round keep their partitions

	// Window 2 stays open while the broker merges more ranges.
	c.crash("before_commit")
	ranges, _ := c.lost(2)
	if !slices.Contains(ranges, "p-1 2-1001") || !strings.HasPrefix(ranges[0], " 0-") {
		t.Fatalf("window 2 lists %q, want ranges with and without a partition", ranges)
	}
	manifest := filepath.Join(lake, "queen/_queen/tenant="+record.DefaultTenant.String(),
		"queue=orders/windows/0000000002.json")
	uploaded, err := os.ReadFile(manifest)
	if err != nil {
		t.Fatal(err)
	}
	c.loseUnmirrored(3)

	// Without the manifest, the sink has to list window 2 again.
	if err := os.Remove(manifest); err != nil {
		t.Fatal(err)
	}
	b := harness.StartBroker(t, c.dir, c.env)
	c.push(b, 3) // creates p-0 and p-1 again
	waitForCounts(t, lake, "orders", 10, c.unmirrored)
	if redone, err := os.ReadFile(manifest); err != nil || !bytes.Equal(redone, uploaded) {
		t.Errorf("window 2 has changed (%v) from\n%s\nto\n%s", err, uploaded, redone)
	}
	c.waitForLostMetric(b, c.unmirrored)
	c.checkReports(b)
}
