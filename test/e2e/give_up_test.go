package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"queen/test/harness"
)

// damagePayload flips a bit in the first occurrence of a text in the segments of a running node.
func damagePayload(t *testing.T, b *harness.Broker, text string) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(b.Dir, "segments", "*", "*"))
	for _, path := range paths {
		data, _ := os.ReadFile(path)
		at := bytes.Index(data, []byte(text))
		if at < 0 {
			continue
		}
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err == nil {
			_, err = file.WriteAt([]byte{data[at] ^ 1}, int64(at))
			err = errors.Join(err, file.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Fatalf("no segment has %q", text)
}

// This test follows "Records that no node can read" in docs/recovery.md. It waits two minutes for
// late requests.
func TestOperatorGivesUpRecordsThatNoNodeCanRead(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	env := harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_LEASE_TTL_MS", "3000")
	b := harness.StartBroker(t, t.TempDir(), env)
	push := func(names ...string) {
		t.Helper()
		for _, name := range names {
			if err := b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: `"order-` + name + `"`}); err != nil {
				t.Fatal(err)
			}
		}
	}
	push("a", "b")
	waitForCounts(t, lake, "orders", 2, 0)
	expectCommand(t, b, 0, "queue give-up orders", "no record to give up")
	push("c", "d", "e", "f")
	for _, name := range []string{"b", "d", "f"} { // the lake already has b
		damagePayload(t, b, "order-"+name)
	}
	harness.Eventually(t, time.Minute, func() (bool, string) {
		status, err := b.QueueStatus("orders")
		return status.LastError != nil, fmt.Sprintf("the sink is not stuck: %+v, %v", status, err)
	})

	expectCommand(t, b, 1, "status", "queen queue give-up orders")
	expectCommand(t, b, 64, "queue give-up orders", "PARTITION", "add --yes to give up 3 records")
	expectCommand(t, b, 0, "queue give-up orders --dry-run", "would give up 3 records")
	expectCommand(t, b, 0, "queue give-up orders --yes", "gave up 3 records")
	expectCommand(t, b, 1, "status", `Records missing from sink "default": 2`)
	for _, want := range []string{"order-a", "order-c", "order-e"} {
		var popped struct{ Messages []struct{ Data string } }
		out := requestOK(t, b, "GET", "/api/v1/pop/queue/orders?batch=10&autoAck=true", "")
		if json.Unmarshal([]byte(out), &popped) != nil || len(popped.Messages) != 1 || popped.Messages[0].Data != want {
			t.Fatalf("popped %s, want %s", out, want)
		}
	}
	expectCommand(t, b, 0, "tail orders --from start", "order-a", "order-e")

	b.WaitWindows(t, "orders", 2, 4*time.Minute)
	waitForCounts(t, lake, "orders", 4, 2)
	expectCommand(t, b, 0, "lake verify "+lake, "ok")

	_, status := harness.RunCommand(t, "status", "--broker", b.URL)
	expectCommand(t, b, 0, regexp.MustCompile("sink acknowledge [^`]+").FindString(status))
	expectCommand(t, b, 0, "status", "1 warning", "has missed messages")

	b.Kill()
	b = harness.StartBroker(t, b.Dir, env)
	push("g")
	waitForCounts(t, lake, "orders", 5, 2)
	expectCommand(t, b, 0, "lake verify "+lake, "ok")
	backup := filepath.Join(t.TempDir(), "backup")
	expectCommand(t, b, 0, "backup "+backup)
	if code, out := harness.RunCommand(t, "restore", backup, "--dir", t.TempDir()); code != 0 {
		t.Errorf("restore: exit code %d: %s", code, out)
	}
}
