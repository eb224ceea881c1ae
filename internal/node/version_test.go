package node

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"queen/internal/config"
)

func TestNewNodeDelaysRetriesFromItsFirstRequest(t *testing.T) {
	// With this interval, the whole test runs before the node first tries to raise its version.
	n, _ := openNode(t, t.TempDir(), "QUEEN_RAFT_CLUSTER_VERSION_MS=3600000")
	call := func(method, path, body string, want int) string {
		t.Helper()
		status, text := doRequest(t, method, n.URL()+"/api/v1/"+path, body)
		if status != want {
			t.Fatalf("%s %s: %d %s, want status %d", method, path, status, text, want)
		}
		return text
	}

	call("POST", "configure", `{"queue":"q","options":{"retryDelay":3600000}}`, http.StatusOK)
	call("POST", "push", `{"items":[{"queue":"q","transactionId":"a","payload":1}]}`, http.StatusCreated)
	var popped struct {
		Messages []struct{ PartitionID, LeaseID string }
	}
	if err := json.Unmarshal([]byte(call("GET", "pop/queue/q", "", http.StatusOK)), &popped); err != nil {
		t.Fatal(err)
	}

	m := popped.Messages[0]
	nack := fmt.Sprintf(`{"transactionId":"a","partitionId":%q,"leaseId":%q,"status":"failed"}`,
		m.PartitionID, m.LeaseID)
	if text := call("POST", "ack", nack, http.StatusOK); !strings.Contains(text, `"success":true`) {
		t.Fatal(text)
	}
	call("GET", "pop/queue/q", "", http.StatusNoContent)
}

func TestDirectoryOfADevelopmentBuildIsRefusedUntouched(t *testing.T) {
	for format := 1; format <= 7; format++ {
		dir := t.TempDir()
		// A normal start would add a lock file, close the directory to other users, and remove the
		// remains of the interrupted backup.
		for name, text := range map[string]string{
			"FORMAT":                  fmt.Sprintf("queen data %d\nseed %032x\n", format, 1),
			"BALLAST":                 "ballast",
			"raft/1.wal":              "entries",
			"snapshots-outgoing/part": "files",
		} {
			path := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		before := describeFiles(t, dir)

		c, err := config.FromEnv([]string{"PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR=" + dir})
		if err != nil {
			t.Fatal(err)
		}
		n, err := New(Options{
			Config:  c,
			Now:     time.Now,
			Log:     zerolog.Nop(),
			Fatal:   func(err error) { t.Error("fatal:", err) },
			Restart: func() { t.Error("unexpected restart") },
		})
		if err != nil {
			t.Fatal(err)
		}

		refusal := fmt.Sprint(n.Open(t.Context()))
		for _, want := range []string{dir, "development build", fmt.Sprint("queen data ", format), "QUEEN_RAFT_DIR"} {
			if !strings.Contains(refusal, want) {
				t.Errorf("the error lacks %q: %s", want, refusal)
			}
		}

		if result := Check(t.Context(), c, nil, time.Now)[0]; result.OK {
			t.Errorf("the check passes: %+v", result)
		}
		if diff := cmp.Diff(before, describeFiles(t, dir)); diff != "" {
			t.Errorf("format %d: the directory was changed:\n%s", format, diff)
		}
	}
}

// describeFiles returns the mode, size and modification time of everything in dir, by path.
func describeFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := make(map[string]string)
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			files[path] = fmt.Sprint(info.Mode(), info.Size(), info.ModTime())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
