package node

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/broker"
	"queen/broker/command"
	"queen/broker/protocol"
	"queen/internal/health"
	"queen/internal/testutil/rounds"
)

func TestDecimalsAndDatesWaitForClusterVersion10(t *testing.T) {
	checkColumnsWait(t, command.Version10, `"type":"decimal(18,2)"`, `"type":"date"`)
}

func TestUnitUTCWaitsForClusterVersion11(t *testing.T) {
	const utc = `"type":"timestamptz","unit":"utc"`
	checkColumnsWait(t, command.Version11, utc, utc)
}

// checkColumnsWait restores a backup of cluster version 8 twice. The first copy is upgraded, and writes a column
// of one type into the lake, and one of another into the roster. The second copy is pinned, so it must take
// them from neither.
func checkColumnsWait(t *testing.T, needed int, inLake, inRoster string) {
	rounds.Slow(t)
	t.Parallel()
	archive, err := zip.OpenReader(filepath.Join(releasesDir, "history", "format-14.zip"))
	must(t, err)
	defer archive.Close()
	release := &releaseFixture{healthFixture: newHealthFixture(t)}
	release.load(archive)
	backup, err := fs.ReadFile(archive, "backup")
	must(t, err)

	f := &historyFixture{healthFixture: release.healthFixture}
	f.skipped.Store(int64(time.Until(release.facts.Killed)))
	settings := append(historySettings(f.healthFixture), "QUEEN_S3_QUEUES=*")
	restore := func(upgradeInterval string) {
		f.dir = t.TempDir()
		_, err = broker.Restore(t.Context(), f.dir, bytes.NewReader(backup))
		must(t, err)
		f.restart(append(settings, "QUEEN_RAFT_CLUSTER_VERSION_MS="+upgradeInterval)...)
	}
	amount := `"columns":[{"name":"amount",` + inLake + `}]`
	due := `"columns":[{"name":"due",` + inRoster + `}]`
	needs := fmt.Sprint("needs cluster version ", needed)

	restore("10")
	f.expectMetrics(fmt.Sprint("queen_cluster_version ", command.MaxClusterVersion))
	f.confirm(200, protocol.AnswerOriginalStopped)
	f.call(200, "POST", protocol.ResumePath, `{"acceptLoss":true}`)
	f.configure(200, "invoices", due+`,"sinkEnabled":true,"sinkHistoryDays":1`)
	f.configure(200, "orders", amount)
	f.windows(`0:{"amount":1.28}`)
	f.stop()

	f.skipped.Add(int64(2 * quietPeriod))
	restore("0")
	expectRefusal := func(route, answer, column string) {
		t.Helper()
		needs := needs
		if route == "resume" && strings.Contains(inLake, "timestamptz") { // the lake's column has the latest rules
			needs = "needs cluster version 12"
		}
		if !strings.Contains(answer, column) || !strings.Contains(answer, needs+", but the cluster is at version 8") {
			t.Errorf("%s: %s", route, answer)
		}
	}
	expectRefusal("configure", f.configure(503, "held", amount), "amount")
	expectRefusal("create", f.configure(503, "new", due), "due")
	f.confirm(200, protocol.AnswerOriginalStopped)
	expectRefusal("resume", f.call(200, "POST", protocol.ResumePath, `{"acceptLoss":true}`), "amount")
	waitUntil(t, "the status says why a queue of the roster is not loaded", func() bool {
		return strings.Contains(fmt.Sprint(problemsOf(t, f.node, health.CauseNotLoaded)), needs)
	})

	// This is what the refusals advise.
	f.restart(append(settings, "QUEEN_RAFT_CLUSTER_VERSION_MS=10")...)
	f.expectMetrics(fmt.Sprint("queen_cluster_version ", command.MaxClusterVersion))
	f.configure(200, "held", amount)
	if answer := f.call(200, "POST", protocol.ResumePath, `{"acceptLoss":true}`); strings.Contains(answer, `"error"`) {
		t.Errorf("the resume after the upgrade: %s", answer)
	}
	f.windows(`0:{"amount":-1.29}`)
	f.expectInBody("/api/v1/resources/queues/invoices", inRoster)
}
