package root_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"queen/broker/protocol"
	"queen/internal/cli"
	"queen/internal/testutil/clitest"
)

func TestSetVotersAsksOnlyBeforeADemotion(t *testing.T) {
	t.Parallel()
	members := protocol.Membership{Voters: []int{1, 2, 3}}
	for id := 1; id <= 4; id++ {
		members.Members = append(members.Members, protocol.Member{NodeID: id, Voter: id <= 3})
	}

	var changes atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			changes.Add(1)
		}
		_ = json.NewEncoder(w).Encode(protocol.MembershipResponse{OK: true, Membership: members})
	}))
	defer server.Close()

	sh := clitest.Shell{T: t, Env: []string{"QUEEN_BROKER=" + server.URL}}
	sh.Expect(cli.ExitUsage, "cluster set-voters 1 4",
		"add --yes to take the vote from node 2 and node 3, and leave 2 voters, of which 0 may fail")
	sh.Expect(cli.ExitFailed, "cluster set-voters 1 2 33", "node 33 is not a member")
	if changes.Load() != 0 {
		t.Error("the voters were changed without a confirmation")
	}

	sh.Expect(cli.ExitOK, "cluster set-voters 1 2 3 4")
	sh.Expect(cli.ExitOK, "cluster set-voters 1 2 4 --yes")
	if changes.Load() != 2 {
		t.Errorf("%d changes were sent, want 2", changes.Load())
	}
}

func TestBackupKeepsTheNewestFilesOfADirectory(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t)
	sh.Expect(cli.ExitOK, "push orders {}")

	dir := t.TempDir()
	const older, newer, foreign = "queen-20200101T000000Z.backup", "queen-20200102T000000Z.backup", "queen-old.backup"
	for _, name := range []string{older, newer, foreign, newer + ".123.tmp"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	list := func() []string {
		paths, _ := filepath.Glob(dir + "/*")
		for i := range paths {
			paths[i] = filepath.Base(paths[i])
		}
		return paths
	}

	sh.Expect(cli.ExitFailed, "backup "+dir, "add --keep")
	sh.Expect(cli.ExitUsage, "backup --keep 0 "+dir, "at least 1")
	sh.Expect(cli.ExitFailed, "backup --keep 1 --broker 127.0.0.1:1 "+dir)
	if got := list(); !slices.Equal(got, []string{older, newer, foreign}) {
		t.Fatalf("after a failed backup, the directory has %v", got)
	}

	sh.Expect(cli.ExitOK, "backup --keep 2 "+dir, "kept: "+newer)
	got := list()
	if len(got) != 3 || got[0] != newer || got[2] != foreign {
		t.Fatalf("the directory has %v", got)
	}

	sh.Expect(cli.ExitOK, "restore "+dir+" --dir "+t.TempDir(), got[1], "ok: restore")
	sh.Expect(cli.ExitFailed, "restore "+t.TempDir()+" --dir "+t.TempDir(), "has no backup")
	if err := os.Rename(filepath.Join(dir, newer), filepath.Join(dir, "queen-29990101T000000Z.backup")); err != nil {
		t.Fatal(err)
	}
	sh.Expect(cli.ExitFailed, "restore "+dir+" --dir "+t.TempDir(), "dated in the future")
}
