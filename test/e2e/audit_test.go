package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// TestBothAuditsDetectCorruption corrupts a good lake of each layout in every way that
// test/lakecheck/corrupt.py knows. Both audits (`queen lake verify` and check.py) must accept the
// good lake and reject each corrupt lake.
func TestBothAuditsDetectCorruption(t *testing.T) {
	t.Parallel()
	t.Run("merged", func(t *testing.T) { testAuditsDetectCorruption(t, "merged", 12) })
	t.Run("per-partition", func(t *testing.T) { testAuditsDetectCorruption(t, "per-partition", 8, "per-partition") })
}

func testAuditsDetectCorruption(t *testing.T, layout string, minKinds int, args ...string) {
	g := harness.StartGateway(t, t.TempDir(), "lake")
	b := harness.StartBroker(t, t.TempDir(), harness.SinkEnv(g.URL, "lake").
		With("QUEEN_S3_MAX_WINDOW_MS", "200", "QUEEN_S3_SAFE_GUARD_MS", "20",
			"QUEEN_S3_DISCOVERY_INTERVAL_MS", "50", "QUEEN_S3_LAYOUT", layout))

	for k := range 3 {
		for i := range 4 {
			if err := b.Push(harness.Item{
				Queue: "orders", Partition: fmt.Sprintf("p%d", i%2), Payload: fmt.Sprintf(`{"k":%d,"i":%d}`, k, i),
			}); err != nil {
				t.Fatal(err)
			}
		}
		b.WaitWindows(t, "orders", int64(k+1), 20*time.Second)
	}
	waitCaughtUp(t, b)
	harness.MustBeClean(t, g.Lake("lake"), b.URL)

	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	script := filepath.Join(bins.Root, "test", "lakecheck", "corrupt.py")
	out, err := exec.Command(bins.Python, append([]string{script, "--kinds"}, args...)...).Output()
	if err != nil {
		t.Fatalf("corrupt.py --kinds: %v", err)
	}
	kinds := strings.Fields(string(out))
	if len(kinds) < minKinds {
		t.Errorf("only %d kinds of corruption", len(kinds))
	}

	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			lake := filepath.Join(t.TempDir(), "lake")
			harness.CopyDir(t, g.Lake("lake"), lake)
			if out, err := exec.Command(bins.Python, script, lake, kind).CombinedOutput(); err != nil {
				t.Fatalf("corrupt.py %s: %v\n%s", kind, err, out)
			}
			for _, v := range harness.Audit(t, lake, "") {
				if v.Clean {
					t.Errorf("%s finds nothing wrong after %s", v.Name, kind)
				}
			}
		})
	}
}
