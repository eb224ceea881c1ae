package node

import (
	"archive/zip"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/testutil/rounds"
)

func TestForgottenPinShowsUntilItIsRemoved(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	archive, err := zip.OpenReader(filepath.Join(releasesDir, "version-9.zip"))
	must(t, err)
	defer archive.Close()
	f := &releaseFixture{healthFixture: newHealthFixture(t)}
	unpackData(t, archive, f.dir)
	f.load(archive)

	// warning moves the clock ahead, and returns the warning. The fixture has other problems too.
	warning := func(skip time.Duration) string {
		f.skipped.Add(int64(skip))
		for _, p := range getJSON[console.Overview](t, f.node, protocol.ConsolePath+"overview").Problems {
			if p.Cause == health.CauseUpgradeUnfinished {
				return fmt.Sprint(p.Severity, ": ", p.Detail, " ", p.Advice)
			}
		}
		return ""
	}

	const pin = "QUEEN_RAFT_CLUSTER_VERSION_MS=0"
	f.startAt(f.facts.Killed, pin)
	f.expectMetrics("queen_cluster_version 9",
		fmt.Sprint("queen_cluster_version_supported ", command.MaxClusterVersion))
	if got := warning(time.Minute); got != "" {
		t.Errorf("after a minute: %s", got)
	}

	f.skipped.Add(int64(2 * time.Minute))
	var got string
	waitUntil(t, "the status warns", func() bool {
		got = warning(0)
		return got != ""
	})
	for _, want := range []string{
		"warning: ", "at version 9", fmt.Sprint("supports version ", command.MaxClusterVersion),
		"node 1 without " + pin,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the warning lacks %q: %s", want, got)
		}
	}
	f.call(200, "GET", "/health", "") // a rollout waits for this

	f.startAt(f.now(), "QUEEN_RAFT_CLUSTER_VERSION_MS=10")
	f.expectMetrics(fmt.Sprint("queen_cluster_version ", command.MaxClusterVersion))
	if got := warning(3 * time.Minute); got != "" {
		t.Errorf("without the pin: %s", got)
	}
}
