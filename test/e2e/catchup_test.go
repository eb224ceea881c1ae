package e2e

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

const (
	catchUpDiskBytes = 3_200_000_000
	// With the ballast, a file of the raft log and half a segment, these records take 70 % of a disk.
	catchUpRetention = 1790 << 20
	maxSegmentBytes  = 64 << 20
)

// meteredNode is a node with a disk of its own. Its peers reach it through a proxy that counts bytes.
type meteredNode struct {
	*harness.Broker
	env   harness.Env
	dir   string
	enter []string
	root  string // dir, as this process sees it

	requestBytes, responseBytes atomic.Int64 // of the connections that the peers have opened
}

func (n *meteredNode) launch(t *testing.T) {
	n.Broker = harness.LaunchBroker(t, n.dir, n.env, n.enter...)
}

// startProxy forwards connections to the node's raft port, and returns its own address.
func (n *meteredNode) startProxy(t *testing.T, target string) string {
	l, err := net.Listen("tcp", freeport.Address(t))
	if err != nil {
		t.Fatal(err)
	}

	var running sync.WaitGroup
	t.Cleanup(func() { // the nodes have ended by now, and so have their connections
		l.Close()
		running.Wait()
	})

	forward := func(to, from net.Conn, count *atomic.Int64) {
		_, _ = io.Copy(to, io.TeeReader(from, byteCounter{count})) // an error ends the connection
		to.Close()
	}
	running.Go(func() {
		for {
			peer, err := l.Accept()
			if err != nil {
				return
			}
			node, err := net.Dial("tcp", target)
			if err != nil {
				peer.Close()
				continue
			}

			running.Go(func() { forward(node, peer, &n.requestBytes) })
			running.Go(func() { forward(peer, node, &n.responseBytes) })
		}
	})
	return l.Addr().String()
}

type byteCounter struct{ total *atomic.Int64 }

func (c byteCounter) Write(p []byte) (int, error) {
	c.total.Add(int64(len(p)))
	return len(p), nil
}

func (n *meteredNode) usedPercent(t *testing.T) uint64 {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(n.root, &disk); err != nil {
		t.Fatal(err)
	}
	return 100 * (disk.Blocks - disk.Bfree) / disk.Blocks
}

func (n *meteredNode) stateBytes(t *testing.T) (total int64) {
	for _, path := range glob(t, n.root, "state/*.sst") {
		if info, err := os.Stat(path); err == nil { // a compaction may have removed the file
			total += info.Size()
		}
	}
	return total
}

func startMeteredCluster(t *testing.T) (nodes []*meteredNode) {
	c := harness.NewCluster(t, harness.Env{})
	var peers []string
	for id := 1; id <= 3; id++ {
		n := &meteredNode{env: c.Env(id)}
		n.dir, n.enter = mountDisk(t, catchUpDiskBytes)
		n.root = "/proc/" + n.enter[2] + "/root" + n.dir
		peers = append(peers, fmt.Sprintf("%d=%s/127.0.0.1:%[1]d", id, n.startProxy(t, n.env["QUEEN_RAFT_LISTEN"])))
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		n.env["QUEEN_RAFT_PEERS"] = strings.Join(peers, ",")
		n.launch(t)
	}
	for _, n := range nodes {
		n.WaitHealthy(t)
	}
	return nodes
}

// A follower is away twice, while retention holds the disks at 70 %. The disks have no room for a
// second copy of the records. The test needs 8 GB of memory for them.
func TestCatchingUpCostsWhatWasMissed(t *testing.T) {
	rounds.SkipUnlessLong(t, "takes minutes")
	nodes := startMeteredCluster(t)
	leader := nodes[0].Membership(t).Leader - 1
	away := nodes[(leader+1)%3]
	others := []*meteredNode{nodes[leader], nodes[(leader+2)%3]}
	expectReply(t, away.Broker, "POST", "/api/v1/configure", fmt.Appendf(nil,
		`{"queue":"q","options":{"retentionEnabled":true,"retentionBytes":%d}}`, catchUpRetention), 200, "")

	// The client fills the queue at full speed, and then pushes 2 MiB per second. No push may fail.
	var pushed atomic.Int64
	var client sync.WaitGroup
	ctx, stopClient := context.WithCancel(t.Context())
	defer client.Wait()
	defer stopClient()
	client.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			item := harness.Item{Queue: "q", Partition: "p", Payload: randomString(512 << 10)}
			if err := others[i%2].Push(item); err != nil {
				t.Errorf("after %d MiB: %v", pushed.Load()>>20, err)
				<-time.After(time.Second)
			} else if pushed.Add(int64(len(item.Payload))) > catchUpRetention {
				<-time.After(250 * time.Millisecond)
			}
		}
	})

	harness.Eventually(t, 10*time.Minute, func() (bool, string) {
		return pushed.Load() > catchUpRetention+(16<<20), fmt.Sprint(pushed.Load(), " bytes are pushed")
	})

	// The node pulls files in the responses of its peers. Counting all their responses errs on the high side.
	received := func() int64 {
		return away.requestBytes.Load() + others[0].responseBytes.Load() + others[1].responseBytes.Load()
	}
	leaveAndReturn := func(name string, stayAway func()) {
		for _, n := range nodes {
			if used := n.usedPercent(t); used < 68 {
				t.Fatalf("a disk is only %d %% full: the test proves nothing", used)
			}
		}

		pushedBefore := pushed.Load()
		away.Kill()
		left := time.Now()
		receivedBefore := received()
		stayAway()

		returned := time.Now()
		away.launch(t)
		harness.Eventually(t, 3*time.Minute, func() (bool, string) {
			status, out, err := away.Do("GET", "/health", nil)
			return status == 200, fmt.Sprint(status, string(out), err)
		})

		got := received() - receivedBefore
		missed := pushed.Load() - pushedBefore
		limit := 2*missed + others[0].stateBytes(t) + maxSegmentBytes
		t.Logf("%s: away for %.0f s, ready after %.1f s, %d snapshots; missed %d MiB, received %d of at most %d; "+
			"the disks are %d, %d and %d %% full", name, returned.Sub(left).Seconds(), time.Since(returned).Seconds(),
			away.Count("snapshot received"), missed>>20, got>>20, limit>>20,
			away.usedPercent(t), others[0].usedPercent(t), others[1].usedPercent(t))
		for _, line := range away.Lines() {
			if strings.Contains(line, "snapshot") {
				t.Log(line)
			}
		}

		if got > limit || got < missed/2 { // far too little means that the proxies have missed the transfer
			t.Errorf("%s: the node missed %d bytes, and received %d", name, missed, got)
		}
	}

	leaveAndReturn("after a minute", func() { <-time.After(time.Minute) })
	leaveAndReturn("after the trailing log", func() {
		<-time.After(time.Second) // the newest file then has an entry that the node lacks
		files := glob(t, others[0].root, "raft/*.wal")
		waitRemoved(t, files[len(files)-1])
	})
	if away.Count("snapshot received") == 0 {
		t.Error("the node has received no snapshot: the test proves nothing")
	}

	// The node's copy must be right, too. Retention and the open segment settle once the pushes end.
	stopClient()
	client.Wait()
	harness.Eventually(t, time.Minute, func() (bool, string) {
		got, want := hashSegments(t, away.root), hashSegments(t, others[0].root)
		return maps.Equal(got, want), fmt.Sprintf("the node has the segments %v, the leader %v", got, want)
	})
}
