package api

import (
	"io"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/raftnode/snapshot"
)

func TestBackupRoute(t *testing.T) {
	content := strings.Repeat("x", 2*backupChunkBytes+1)
	var backupErr error
	f := newFixture(t, func(o *options) {
		o.Backup = func() (io.ReadCloser, int64, error) {
			return io.NopCloser(strings.NewReader(content)), int64(len(content)), backupErr
		}
	})
	if got := f.expect(t, 200, "GET", protocol.BackupPath, ""); got != content {
		t.Errorf("got %d bytes, want %d", len(got), len(content))
	}
	f.expect(t, 400, "GET", protocol.BackupPath+"?stale=maybe", "")

	f.proposeErr = raftnode.ErrNoLeader
	f.expect(t, 503, "GET", protocol.BackupPath, "")
	f.expect(t, 200, "GET", protocol.BackupPath+"?stale=true", "")

	backupErr = snapshot.ErrBackupRunning
	f.expect(t, 409, "GET", protocol.BackupPath+"?stale=true", "")
}
