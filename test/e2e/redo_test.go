package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// TestRedoAcrossSettings checks that a retry follows its intent, with real processes. A broker
// crashes during a window, and restarts with other settings. The broker must redo the window with
// the old settings, which the intent has recorded, so that no record is in two objects. The next
// window must use the new settings. The test tries nine changes and every crash point.
func TestRedoAcrossSettings(t *testing.T) {
	origin := filepath.Join(t.TempDir(), "data")
	fill(t, origin, 1, randomPayload)
	j, p := outputFormat{"jsonl", "zstd", "merged", "hour"}, outputFormat{"parquet", "zstd", "merged", "hour"}
	with := func(s outputFormat, change func(s *outputFormat)) outputFormat { change(&s); return s }
	gzip := with(j, func(s *outputFormat) { s.codec = "gzip" })
	perPartition := with(j, func(s *outputFormat) { s.layout = "per-partition" })
	day := with(j, func(s *outputFormat) { s.align = "day" })

	for _, c := range []struct {
		name, point string
		from, to    outputFormat
	}{
		{"format", "after_upload", j, p},
		{"compression", "mid_upload", j, gzip},
		{"codec", "after_upload", p, with(p, func(s *outputFormat) { s.codec = "snappy" })},
		{"layout", "mid_upload", perPartition, j},
		{"align", "before_commit", day, j},
		{"format and layout", "mid_upload", p, perPartition},
		{"compression and align", "after_intent", gzip, day},
		{"to per-partition", "before_commit", j, perPartition},
		{"codec after the commit", "after_commit", with(p, func(s *outputFormat) { s.codec = "snappy" }), p},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			testRedo(t, origin, c.point, c.from, c.to)
		})
	}
}

// testRedo copies the data directory origin, and crashes a broker on the copy during window 1. It
// restarts the broker with other settings, writes one more window, and checks the content of the
// bucket.
func testRedo(t *testing.T, origin, point string, from, to outputFormat) {
	dir := filepath.Join(t.TempDir(), "data")
	harness.CopyDir(t, origin, dir)
	g := harness.StartGateway(t, t.TempDir(), "lake")
	base := harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_MAX_WINDOW_MS", "200", "QUEEN_S3_SAFE_GUARD_MS", "20",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS", "20", "QUEEN_S3_LEASE_TTL_MS", "2000")

	b := harness.LaunchBroker(t, dir, base.With(from.env()...).With("QUEEN_S3_CRASH_AT", point))
	if code, err := b.Wait(60 * time.Second); err != nil || code != 128+6 {
		t.Fatalf("crash at %s: exit %d (want SIGABRT), %v", point, code, err)
	}

	b = harness.StartBroker(t, dir, base.With(to.env()...))
	b.WaitWindows(t, "orders", 1, 60*time.Second)
	if err := b.Push(harness.Item{Queue: "orders", Partition: "p-0", TxID: "behind", Payload: "42.00"}); err != nil {
		t.Fatal(err)
	}
	b.WaitWindows(t, "orders", 2, 60*time.Second)

	lake := g.Lake("lake")
	checkWindowObjects(t, lake, 1, 3, from)
	checkWindowObjects(t, lake, 2, 1, to)
	harness.MustBeClean(t, lake, b.URL)
	checkExactlyOnce(t, lake, b, "queen")
}

// checkWindowObjects compares the data objects of a window with an output format.
func checkWindowObjects(t *testing.T, lake string, k, partitions int, w outputFormat) {
	t.Helper()
	want, ext := 1, map[string]string{"zstd": ".jsonl.zst", "gzip": ".jsonl.gz", "none": ".jsonl"}[w.codec]
	if w.layout == "per-partition" {
		want = partitions
	}
	if w.format == "parquet" {
		ext = ".parquet"
	}

	n := 0
	for key := range harness.Keys(t, lake) {
		if strings.Contains(key, "/_queen/") || !strings.Contains(key, fmt.Sprintf("/w-%010d-", k)) {
			continue
		}
		n++
		if !strings.HasPrefix(key, "queen/tenant=") || !strings.HasSuffix(key, ext) ||
			strings.Contains(key, "-p-") != (w.layout == "per-partition") ||
			strings.Contains(key, "/hour=") != (w.align == "hour") {
			t.Errorf("window %d: %s does not match %v", k, key, w)
		}
	}
	if n != want {
		t.Errorf("window %d: %d data objects, want %d", k, n, want)
	}
}

// checkExactlyOnce checks that every record of the log is in the lake exactly once, counted across
// all prefixes.
func checkExactlyOnce(t *testing.T, lake string, b *harness.Broker, prefixes ...string) {
	t.Helper()
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}

	seen, last := map[string]int{}, ""
	for _, prefix := range prefixes {
		if prefix == last {
			continue
		}
		last = prefix
		out, err := exec.Command(bins.Queen, "lake", "cat", "--prefix", prefix, lake).Output()
		if err != nil {
			t.Fatalf("lake cat of %s: %v", prefix, err)
		}

		for line := range bytes.Lines(out) {
			var r struct {
				Partition string
				Offset    int64
				Payload   json.RawMessage
			}
			if err := json.Unmarshal(line, &r); err != nil {
				t.Fatalf("%v in %.200s", err, line)
			}
			seen[fmt.Sprintf("%s %d %s", r.Partition, r.Offset, r.Payload)]++
		}
	}

	records := 0
	for _, p := range []string{"p-0", "p-1", "p-2"} {
		for _, r := range fetchAll(t, b, "orders", p) {
			records++
			if seen[fmt.Sprintf("%s %d %s", p, r.Offset, r.Payload)] != 1 {
				t.Errorf("%s %d is in the objects %d times",
					p, r.Offset, seen[fmt.Sprintf("%s %d %s", p, r.Offset, r.Payload)])
			}
		}
	}
	if records != 17 || len(seen) != records {
		t.Errorf("%d records in the log, %d in the objects", records, len(seen))
	}
}
