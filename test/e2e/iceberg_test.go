package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/testutil/tabletest"
	"queen/test/harness"
)

func icebergEnv(s3 string) harness.Env {
	return harness.SinkEnv(s3, "lake").With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true",
		"QUEEN_S3_ICEBERG_INTERVAL_MS", "1000", // these tests need many versions
		"QUEEN_S3_MAX_WINDOW_MS", "100", "QUEEN_S3_SAFE_GUARD_MS", "20", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "20")
}

// tableOfOrders checks every snapshot in the lake. It returns the current version of the table
// "orders", according to version-hint.text.
func tableOfOrders(t *testing.T, lake string) tabletest.Head {
	t.Helper()
	heads, err := tabletest.Check(tabletest.Dir(lake))
	if err != nil {
		t.Fatal(err)
	}
	return heads["orders"]
}

// TestCrashPointsOfTables crashes a broker after each of the four PUTs that publish a table
// version. Each crash is tried in version 1, and again in version 2, which merges its Iceberg
// manifest file with that of version 1.
func TestCrashPointsOfTables(t *testing.T) {
	t.Parallel()
	testCrashPointsOfTables(t, harness.GatewayBucket)
}

func testCrashPointsOfTables(t *testing.T, newBucket harness.NewBucket) {
	for _, point := range []string{"manifest", "list", "metadata", "hint"} {
		t.Run(point, func(t *testing.T) {
			t.Parallel()
			dir := filepath.Join(t.TempDir(), "data")
			bucket := newBucket(t)
			env := icebergEnv(bucket.URL).With(bucket.Settings...).With("QUEEN_S3_LAYOUT", "per-partition")

			for k := int64(1); k <= 2; k++ {
				b := harness.StartBroker(t, dir, env.With("QUEEN_S3_CRASH_AT", "after_iceberg_"+point))
				if err := b.Push(
					harness.Item{Queue: "orders", Partition: "a", TxID: fmt.Sprint(k), Payload: "1"},
					harness.Item{Queue: "orders", Partition: "b", TxID: fmt.Sprint(k), Payload: "2"},
				); err != nil {
					t.Fatal(err)
				}
				if code, err := b.Wait(time.Minute); err != nil || code != 128+6 {
					t.Fatalf("exit %d (want SIGABRT), %v", code, err)
				}

				visible := k - 1
				if point == "hint" {
					visible = k
				}
				if got := tableOfOrders(t, bucket.Lake()); got.Records != 2*visible {
					t.Errorf("after crash %d: %+v", k, got)
				}
				before := harness.Keys(t, bucket.Lake())

				b = harness.StartBroker(t, dir, env)
				b.WaitTable(t, "orders", k, time.Minute)
				want := tabletest.Head{Version: k, K: uint64(k), Records: 2 * k}
				if got := tableOfOrders(t, bucket.Lake()); got != want {
					t.Errorf("after restart %d: %+v, want %+v", k, got, want)
				}

				after := harness.Keys(t, bucket.Lake())
				for key, sum := range before {
					if after[key] != sum && !strings.HasSuffix(key, "/version-hint.text") {
						t.Errorf("%s has changed", key)
					}
				}
				b.Kill()
			}
		})
	}
}

// TestCompactionSurvivesACrash crashes a broker at the two points that only a compaction has. A
// special build, whose clock is set back, first stores the records of a day that is over.
func TestCompactionSurvivesACrash(t *testing.T) {
	t.Parallel()
	adjustable, err := harness.BuildInto(t.TempDir(), "-tags", "chaosclock")
	if err != nil {
		t.Fatal(err)
	}
	dir, clock := t.TempDir(), filepath.Join(t.TempDir(), "clock")
	if err := os.WriteFile(clock, fmt.Append(nil, -2*24*60*60), 0o600); err != nil {
		t.Fatal(err)
	}

	push := func(b *harness.Broker, id string) {
		t.Helper()
		if err := b.Push(
			harness.Item{Queue: "orders", Partition: "a", TxID: id, Payload: "1"},
			harness.Item{Queue: "orders", Partition: "b", TxID: id, Payload: "2"},
		); err != nil {
			t.Fatal(err)
		}
		b.Kill()
	}

	push(harness.StartBroker(t, dir, harness.Env{"CHAOS_CLOCK_FILE": clock}, "sh", "-c", `exec "$0"`, adjustable.Queen),
		"old")
	push(harness.StartBroker(t, dir, nil), "new")

	g := harness.StartGateway(t, t.TempDir(), "lake")
	env := icebergEnv(g.URL).With("QUEEN_S3_LAYOUT", "per-partition", "QUEEN_S3_START", "earliest",
		"QUEEN_S3_ICEBERG_COMPACT", "true", "QUEEN_S3_MEMORY_MB", "256")
	for _, point := range []string{"copy", "copy_manifest"} {
		b := harness.LaunchBroker(t, dir, env.With("QUEEN_S3_CRASH_AT", "after_iceberg_"+point))
		if code, err := b.Wait(time.Minute); err != nil || code != 128+6 {
			t.Fatalf("%s: exit %d (want SIGABRT), %v", point, code, err)
		}
		if got := tableOfOrders(t, g.Lake("lake")); got.Records != 4 {
			t.Errorf("after the crash at %s: %+v", point, got)
		}
	}
	before, head := harness.Keys(t, g.Lake("lake")), tableOfOrders(t, g.Lake("lake"))

	b := harness.StartBroker(t, dir, env)
	head.Version += 3 // each crash has used a number
	harness.Eventually(t, time.Minute, func() (bool, string) {
		got := tableOfOrders(t, g.Lake("lake"))
		return got == head, fmt.Sprintf("%+v, want %+v", got, head)
	})

	b.Kill()
	after := harness.Keys(t, g.Lake("lake"))
	for key, sum := range before {
		if after[key] != sum && !strings.HasSuffix(key, "/version-hint.text") {
			t.Errorf("%s has changed", key)
		}
	}
}

func TestDropRoute(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	b := harness.StartBroker(t, filepath.Join(t.TempDir(), "data"), icebergEnv(g.URL))
	if err := b.Push(harness.Item{Queue: "orders", Partition: "a", TxID: "1", Payload: "1"}); err != nil {
		t.Fatal(err)
	}
	b.WaitTable(t, "orders", 1, time.Minute)

	for body, want := range map[string]string{
		`{"before":"2020-01-01"}`:                  `200 {"dryRun":false,"tables":[{"queue":"orders","table":"orders","records":0}]}`,
		`{}`:                                       `not a date`,
		`{"before":"2020-1-1"}`:                    `not a date`,
		`{"before":"2999-01-01"}`:                  `after today`,
		`{"before":"2020-01-01","dryrn":true}`:     `dryrn`,
		`{"before":"2020-01-01","queue":"Orders"}`: `no such table`,
		`{"before":"2020-01-01","tenant":"00000000-0000-0000-0000-000000000002"}`: `runs no sink`,
	} {
		status, text, err := b.Do(http.MethodPost, protocol.DropPath, []byte(body))
		got := fmt.Sprint(status, " ", string(text))
		rejected := status == http.StatusBadRequest
		if err != nil || !strings.Contains(got, want) || rejected == strings.HasPrefix(want, "200") {
			t.Errorf("%s: %s, %v", body, got, err)
		}
	}

	if got := tableOfOrders(t, g.Lake("lake")); got.Version != 1 || got.Records != 1 {
		t.Errorf("a drop that removes nothing must write no version: %+v", got)
	}
}
