package e2e

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// smallDiskNode is a broker on a file system of 600 MB.
type smallDiskNode struct {
	*harness.Broker
	t     *testing.T
	enter []string
	root  string // the file system, as this process sees it
}

func startOnSmallDisk(t *testing.T) *smallDiskNode {
	t.Helper()
	dir, enter := mountSmallDisk(t)
	n := &smallDiskNode{t: t, enter: enter, root: "/proc/" + enter[2] + "/root" + dir}
	n.Broker = harness.StartBroker(t, dir, nil, enter...)
	return n
}

func (n *smallDiskNode) restart() {
	n.t.Helper()
	n.Kill()
	n.Broker = harness.StartBroker(n.t, n.Dir, nil, n.enter...)
}

func (n *smallDiskNode) freeMiB() int64 {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(n.root, &disk); err != nil {
		n.t.Fatal(err)
	}
	return int64(disk.Bavail) * int64(disk.Bsize) >> 20
}

// awaitRecovery waits until the node accepts pushes and has its ballast file. The ballast is filler
// that a node deletes if it has to start on a full disk.
func (n *smallDiskNode) awaitRecovery() {
	n.t.Helper()
	harness.Eventually(n.t, 90*time.Second, func() (bool, string) {
		_, err := os.Stat(n.root + "/BALLAST")
		if err == nil {
			err = n.Push(harness.Item{Queue: "probe", Partition: "p", Payload: "1"})
		}
		return err == nil, fmt.Sprintf("%d MiB free: %v", n.freeMiB(), err)
	})
}

// fill sends request(0), request(1) and so on from several clients, until each has got a 507.
func (n *smallDiskNode) fill(clients int, request func(i int64) (method, path string, body []byte)) {
	n.t.Helper()
	var next atomic.Int64
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for {
				method, path, body := request(next.Add(1) - 1)
				status, text, err := n.Do(method, path, body)
				if status == 507 {
					return
				}
				if err != nil || status > 201 {
					n.t.Errorf("%s %s: %d %.200s %v", method, path, status, text, err)
					return
				}
			}
		})
	}

	running.Wait()
	n.t.Logf("507 after %d requests, %d MiB free", next.Load(), n.freeMiB())
}

// fillWithForeignFile fills the disk with one file, as another program might, and returns the name
// of the file.
func (n *smallDiskNode) fillWithForeignFile() string {
	n.t.Helper()
	f, err := os.Create(n.root + "/foreign")
	for block := make([]byte, 1<<20); err == nil; {
		_, err = f.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		n.t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		n.t.Fatal(err)
	}
	return f.Name()
}

// randomString returns a JSON string of about size bytes, which compression hardly shrinks.
func randomString(size int) string {
	data := make([]byte, size*3/4)
	_, _ = rand.Read(data) // never fails
	return `"` + base64.StdEncoding.EncodeToString(data) + `"`
}

// popForDeadLetter pops the first message of the queue "q" with a new group. It returns an ack that
// turns the message into a dead letter.
func (n *smallDiskNode) popForDeadLetter(group int) []byte {
	n.t.Helper()
	path := fmt.Sprintf("/api/v1/pop/queue/q?subscriptionMode=all&consumerGroup=g%d", group)
	status, text, err := n.Do("GET", path, nil)
	var head struct{ PartitionID, LeaseID string }
	before, _, _ := bytes.Cut(text, []byte(`,"messages"`))
	if err != nil || status != 200 || json.Unmarshal(append(before, '}'), &head) != nil {
		n.t.Fatalf("pop: %d %.200s %v", status, text, err)
	}
	return fmt.Appendf(nil, `{"transactionId":"big","partitionId":%q,"leaseId":%q,"consumerGroup":"g%d","status":"dlq"}`,
		head.PartitionID, head.LeaseID, group)
}

// 69 groups each turn the same 8 MB message into a dead letter. The disk has no room for so many
// copies.
func TestDeadLettersCannotFillTheDisk(t *testing.T) {
	t.Parallel()
	n := startOnSmallDisk(t)
	n.awaitRecovery()
	expectReply(t, n.Broker, "POST", "/api/v1/push",
		[]byte(`{"items":[{"queue":"q","transactionId":"big","payload":`+randomString(8e6)+`}]}`), 201, "")
	var acks [69][]byte
	for i := range acks {
		acks[i] = n.popForDeadLetter(i)
	}

	var refused atomic.Int64
	var clients sync.WaitGroup
	for _, ack := range acks {
		clients.Go(func() {
			status, text, err := n.Do("POST", "/api/v1/ack", ack)
			if status == 507 {
				refused.Add(1)
			} else if err != nil || status != 200 {
				t.Errorf("ack: %d %s %v", status, text, err)
			}
		})
	}
	clients.Wait()

	t.Logf("%d acks were refused, %d MiB free", refused.Load(), n.freeMiB())
	if refused.Load() == 0 {
		t.Fatal("no ack got 507")
	}
	n.restart()

	// Let another program fill the disk, and then follow the runbook for a full disk.
	foreign := n.fillWithForeignFile()
	n.restart()
	if n.Count("removing the ballast file") != 1 {
		t.Errorf("the ballast was not released: %s", n.Lines())
	}
	expectReply(t, n.Broker, "GET", "/health", nil, 200, `"status":"storage_full"`)
	expectReply(t, n.Broker, "GET", "/api/v1/pop/queue/q?consumerGroup=new", nil, 507, "")
	expectReply(t, n.Broker, "POST", "/api/v1/configure", []byte(`{"queue":"new"}`), 507, "")

	expectReply(t, n.Broker, "DELETE", "/api/v1/dlq?queue=q", nil, 200, `"success":true`)
	harness.Eventually(t, 90*time.Second, func() (bool, string) {
		return n.freeMiB() > 150, fmt.Sprintf("%d MiB free after the dead letters were deleted", n.freeMiB())
	})

	if err := os.Remove(foreign); err != nil {
		t.Fatal(err)
	}
	n.awaitRecovery()
}

// A delete of a missing key stores nothing, but it still takes space in the raft log. This test
// sends more bytes of such deletes than the disk holds.
func TestRaftLogCannotFillTheDisk(t *testing.T) {
	t.Parallel()
	n := startOnSmallDisk(t)
	n.awaitRecovery()
	push := harness.PushBody([]harness.Item{{Queue: "q", Partition: "p", Payload: randomString(4 << 20)}})
	n.fill(8, func(int64) (string, string, []byte) { return "POST", "/api/v1/push", push })

	var ops []string
	for i := range 256 {
		ops = append(ops, fmt.Sprintf(`{"op":"delete","ns":"n","key":"%0470d"}`, i))
	}
	deletes := []byte("[" + strings.Join(ops, ",") + "]")

	var clients sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			for range 600_000_000 / len(deletes) / 16 {
				// Retry after a 429. Batches that wait for a raft snapshot hold memory, so other
				// batches may find no memory for their response.
				status, text, err := n.Do("POST", "/api/v1/kv", deletes)
				for tries := 1; status == 429 && tries < 10; tries++ {
					status, text, err = n.Do("POST", "/api/v1/kv", deletes)
				}
				if status != 200 && status != 507 {
					t.Errorf("%d %.200s %v", status, text, err)
					return
				}
			}
		})
	}
	clients.Wait()

	// The node exits when another program fills the disk. It can start again, because it then
	// deletes its ballast file.
	foreign := n.fillWithForeignFile()
	if _, err := n.Wait(time.Minute); err != nil {
		t.Logf("the node is still running: %v", err)
	}
	n.restart()

	expectReply(t, n.Broker, "DELETE", "/api/v1/resources/queues/q", nil, 200, "")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		return n.freeMiB() > 130, fmt.Sprintf("%d MiB free after the queue was deleted", n.freeMiB())
	})

	if err := os.Remove(foreign); err != nil {
		t.Fatal(err)
	}
	n.awaitRecovery()
}

func TestStoringRequestsEndIn507(t *testing.T) {
	t.Parallel()
	value := randomString(60_000)
	large := randomString(900_000)
	kvBatch := func(i int64, format string) (method, path string, body []byte) {
		var ops []string
		for j := range 16 {
			ops = append(ops, fmt.Sprintf(`{"ns":"n","key":"%d-%d",%s}`, i, j, format))
		}
		return "POST", "/api/v1/kv", []byte("[" + strings.Join(ops, ",") + "]")
	}

	for name, request := range map[string]func(i int64) (method, path string, body []byte){
		"transactions": func(int64) (string, string, []byte) {
			return "POST", "/api/v1/transaction",
				[]byte(`{"operations":[{"type":"push","queue":"q","payload":` + large + `}]}`)
		},
		"timers": func(i int64) (string, string, []byte) {
			return "POST", "/api/v1/timers", fmt.Appendf(nil,
				`{"operations":[{"op":"schedule","queue":"q","timerKey":"%d","txn":"%[1]d",`+
					`"delayMs":3600000,"payload":%q}]}`,
				i, base64.StdEncoding.EncodeToString([]byte(randomString(600_000))))
		},
		"kv": func(i int64) (string, string, []byte) { return kvBatch(i, `"op":"put","forever":true,"value":`+value) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startOnSmallDisk(t)
			n.awaitRecovery()
			var last atomic.Int64
			n.fill(8, func(i int64) (string, string, []byte) {
				last.Add(1)
				return request(i)
			})

			n.restart()
			expectReply(t, n.Broker, "DELETE", "/api/v1/resources/queues/q", nil, 200, "")
			for i := range last.Load() {
				method, path, body := kvBatch(i, `"op":"delete"`)
				expectReply(t, n.Broker, method, path, body, 200, "")
			}

			// The disk has 572 MiB. One raft log file and the ballast still take 136 MiB.
			harness.Eventually(t, 90*time.Second, func() (bool, string) {
				return n.freeMiB() > 410, fmt.Sprintf("%d MiB free after everything was deleted", n.freeMiB())
			})
			n.awaitRecovery()
		})
	}
}
