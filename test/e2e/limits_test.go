package e2e

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// lowFileLimit runs a broker with a hard limit of 1,024 open files.
var lowFileLimit = []string{"sh", "-c", `ulimit -n 1024 && exec "$0"`}

// onePerQueue returns one item for each of n queues.
func onePerQueue(prefix string, n int) (items []harness.Item) {
	for i := range n {
		items = append(items, harness.Item{Queue: fmt.Sprint(prefix, i), Partition: "p", Payload: "1"})
	}
	return items
}

// itemOfSize returns an item for the queue q whose payload has about n bytes.
func itemOfSize(n int) harness.Item {
	return harness.Item{Queue: "q", Partition: "p", Payload: `"` + strings.Repeat("x", n) + `"`}
}

// pushWithin pushes on a new connection, and fails the test if that takes longer than limit.
func pushWithin(t *testing.T, b *harness.Broker, limit time.Duration, items ...harness.Item) {
	t.Helper()
	c := openConns(t, b.URL, 1, rawPost("/api/v1/push", "", harness.PushBody(items)))[0]
	defer c.Close()
	expectResponse(t, c, limit, 201)
}

// rawPost returns the text of a request. Each of the extra headers ends with CRLF.
func rawPost(path, headers string, body []byte) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: localhost\r\n%sContent-Length: %d\r\n\r\n%s",
		path, headers, len(body), body)
}

// openConns opens n connections and sends text on each. They stay open until the test ends.
func openConns(t *testing.T, address string, n int, text string) (conns []net.Conn) {
	t.Helper()
	for range n {
		c, err := net.Dial("tcp", strings.TrimPrefix(address, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		if _, err := io.WriteString(c, text); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	return conns
}

func expectResponse(t *testing.T, c net.Conn, limit time.Duration, status int) http.Header {
	t.Helper()
	if err := c.SetReadDeadline(time.Now().Add(limit)); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("want status %d within %s: %v", status, limit, err)
	}
	if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != status {
		t.Fatalf("got %s %.200s, %v; want status %d", resp.Status, body, err, status)
	}
	return resp.Header
}

// expectReply sends a request and checks the status and a part of the body.
func expectReply(t *testing.T, b *harness.Broker, method, path string, body []byte, status int, text string) {
	t.Helper()
	got, out, err := b.Do(method, path, body)
	if err != nil || got != status || !strings.Contains(string(out), text) {
		t.Fatalf("%s %s: got %d %.200s, %v; want %d with %q", method, path, got, out, err, status, text)
	}
}

// Two things need many files here. The restart replays pushes to 600 queues. Then the sink reads
// all those queues while the broker has as many connections as it allows.
func TestManyQueuesStayWithinFileLimit(t *testing.T) {
	const queues = 600
	b := harness.StartBroker(t, t.TempDir(), nil, lowFileLimit...)
	pushWithin(t, b, time.Minute, onePerQueue("q", queues)...)
	b.Kill()

	g := harness.StartGateway(t, t.TempDir(), "lake")
	env := harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "1000",
		"QUEEN_S3_SAFE_GUARD_MS", "100")
	b = harness.StartBroker(t, b.Dir, env, lowFileLimit...)
	openConns(t, b.URL, 300, "")

	pushWithin(t, b, time.Minute, onePerQueue("q", queues)...)
	for i := range queues {
		fetch := fmt.Appendf(nil, `{"entries":[{"queue":"q%d","partition":"p","offset":0}]}`, i)
		expectReply(t, b, "POST", "/api/v1/fetch", fetch, 200, `"highWatermark":2`)
	}

	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		_, status, err := b.Do("GET", "/status", nil)
		mirrored := bytes.Count(status, []byte(`"records":2,`))
		return mirrored == queues, fmt.Sprint(mirrored, " queues are mirrored; ", err)
	})
	if b.Count("too many open files") > 0 {
		t.Error("the broker ran out of file descriptors")
	}
}

func TestIdleConnectionsStayWithinFileLimit(t *testing.T) {
	raft := freeport.Address(t)
	b := harness.StartBroker(t, t.TempDir(), harness.Env{
		"QUEEN_RAFT_PEERS": "1=" + raft + "/127.0.0.1:1", "QUEEN_RAFT_LISTEN": raft,
		"QUEEN_RAFT_TOKEN": "a-token-of-the-test",
	}, lowFileLimit...)
	openConns(t, raft, 1100, "")
	openConns(t, b.URL, 1100, "")
	pushWithin(t, b, 8*time.Second, itemOfSize(1)) // before the idle connections time out
	if b.Count("too many open files") > 0 {
		t.Error("the broker ran out of file descriptors")
	}
}

// A follower forwards each push to the leader, which takes a second connection.
func TestBusyClientsOfClusterStayWithinFileLimit(t *testing.T) {
	var addresses, peers []string
	for id := 1; id <= 3; id++ {
		addresses = append(addresses, freeport.Address(t))
		peers = append(peers, fmt.Sprintf("%d=%s/127.0.0.1:%d", id, addresses[id-1], id))
	}

	var nodes []*harness.Broker
	for i, address := range addresses {
		nodes = append(nodes, harness.LaunchBroker(t, t.TempDir(), harness.Env{
			"QUEEN_RAFT_NODE_ID": fmt.Sprint(i + 1), "QUEEN_RAFT_PEERS": strings.Join(peers, ","),
			"QUEEN_RAFT_LISTEN": address, "QUEEN_RAFT_TOKEN": "a-token-of-the-test",
		}, lowFileLimit...))
	}
	for _, b := range nodes {
		b.WaitHealthy(t)
	}

	var conns []net.Conn
	for _, b := range nodes {
		conns = append(conns,
			openConns(t, b.URL, 1100, rawPost("/api/v1/push", "", harness.PushBody(onePerQueue("q", 1))))...)
	}
	for _, c := range conns {
		expectResponse(t, c, 20*time.Second, 201)
	}
}

func TestHeldConnectionsDoNotLockOutClients(t *testing.T) {
	const fetch = `{"maxWaitMs":30000,"entries":[{"queue":"q","partition":"p","offset":%d}]}`
	for name, request := range map[string]string{
		"stalled body":    strings.TrimSuffix(rawPost("/api/v1/push", "", []byte("{}")), "}"),
		"unread response": rawPost("/api/v1/fetch", "", fmt.Appendf(nil, fetch, 0)),
		"long poll":       rawPost("/api/v1/fetch", "", fmt.Appendf(nil, fetch, 1)),
	} {
		t.Run(name, func(t *testing.T) {
			b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_MAX_CONNECTIONS": "8"})
			pushWithin(t, b, time.Minute, itemOfSize(16<<20))
			openConns(t, b.URL, 8, "")
			openConns(t, b.URL, 12, request)
			pushWithin(t, b, 8*time.Second, onePerQueue("other", 1)...)
			if _, err := b.WaitLine("connection limit reached", 5*time.Second); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestQueueCreationIsLimited(t *testing.T) {
	env := harness.Env{"QUEEN_MAX_QUEUES": "10", "QUEEN_MAX_PARTITIONS": "10"}
	b := harness.StartBroker(t, t.TempDir(), env)
	flood := rawPost("/api/v1/push", "", harness.PushBody(onePerQueue("flood", 50_000)))
	expectResponse(t, openConns(t, b.URL, 1, flood)[0], 10*time.Second, 413)
	expectReply(t, b, "GET", "/api/v1/resources/queues", nil, 200, `"queues":[]`)
	pushWithin(t, b, time.Minute, onePerQueue("q", 10)...)
	b.Signal(syscall.SIGTERM)
	<-b.Done()
	b = harness.StartBroker(t, b.Dir, env)
	expectReply(t, b, "POST", "/api/v1/push", harness.PushBody(onePerQueue("q", 11)), 409, "QUEEN_MAX_QUEUES")
	expectReply(t, b, "POST", "/api/v1/configure", []byte(`{"queue":"new"}`), 409, "QUEEN_MAX_QUEUES")
	partition := harness.PushBody([]harness.Item{{Queue: "q0", Partition: "new", Payload: "1"}})
	expectReply(t, b, "POST", "/api/v1/push", partition, 409, "QUEEN_MAX_PARTITIONS")
	pushWithin(t, b, time.Minute, onePerQueue("q", 10)...)
}

func TestStalledChunkedBodiesDoNotDelayPushes(t *testing.T) {
	const size = 1_100_000
	b := harness.StartBroker(t, t.TempDir(), nil)
	stalled := openConns(t, b.URL, 24, fmt.Sprintf(
		"POST /api/v1/push HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n",
		size, strings.Repeat(" ", size)))
	pushWithin(t, b, 5*time.Second, itemOfSize(2<<20))
	for _, c := range stalled {
		expectResponse(t, c, 20*time.Second, 408)
	}
}

func TestStalledBodiesShareOneBudget(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), nil)
	before := rssAnon(t, b)
	request := rawPost("/api/v1/push", "", make([]byte, 1_000_000))
	openConns(t, b.URL, 500, request[:len(request)-1])
	pushWithin(t, b, 5*time.Second, itemOfSize(100_000))
	if held := (rssAnon(t, b) - before) >> 20; held > 200 {
		t.Errorf("the bodies hold %d MiB", held)
	}
}

func TestUnreadResponsesShareOneBudget(t *testing.T) {
	const list = `{"operations":[{"op":"getPrefix","ns":"n","prefix":"k","limit":1000}]}`
	for name, request := range map[string]string{
		"kv":              rawPost("/api/v1/kv", "", []byte(list)),
		"encrypted fetch": rawPost("/api/v1/fetch", "", []byte(`{"entries":[{"queue":"q","partition":"p"}]}`)),
	} {
		t.Run(name, func(t *testing.T) {
			b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_ENCRYPTION_KEY": strings.Repeat("ab", 32)})
			expectReply(t, b, "POST", "/api/v1/configure",
				[]byte(`{"queue":"q","options":{"encryptionEnabled":true}}`), 200, "")
			pushWithin(t, b, time.Minute, itemOfSize(8<<20))
			for i := range 70 {
				put := fmt.Appendf(nil, `{"value":"%s","forever":true}`, strings.Repeat("x", 60_000))
				expectReply(t, b, "PUT", fmt.Sprint("/api/v1/kv/n/k", i), put, 200, `"applied":true`)
			}

			before := rssAnon(t, b)
			// Send each request twice. The first response may fit into the socket buffers, but then
			// the second response blocks.
			for _, c := range openConns(t, b.URL, 100, request+request) {
				_, _ = c.Read(make([]byte, 1)) // wait until the request is served or rejected
			}
			expectResponse(t, openConns(t, b.URL, 1, request)[0], 10*time.Second, 200)
			if held := (rssAnon(t, b) - before) >> 20; held > 400 { // the limit leaves room for garbage in the heap
				t.Errorf("the responses hold %d MiB", held)
			}
		})
	}
}

func TestSlowSendersDoNotDenySmallPushes(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_BODY_MEMORY_MB": "8"})
	for size := 1 << 20; size > 16<<10; size /= 2 {
		request := rawPost("/api/v1/push", "", make([]byte, size))
		openConns(t, b.URL, 10, request[:len(request)-100])
	}
	for range 10 {
		pushWithin(t, b, 8*time.Second, itemOfSize(40_000))
	}
}

// Like most HTTP clients, this client sends its whole body before it reads the response.
func TestRejectedClientReceivesRetryAfter(t *testing.T) {
	b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_BODY_MEMORY_MB": "8"})
	request := rawPost("/api/v1/push", "", harness.PushBody([]harness.Item{itemOfSize(20 << 20)}))
	const head = 17 << 20
	first := openConns(t, b.URL, 1, request[:head])[0]
	go func() { // send the rest slowly, but fast enough that the broker keeps the connection
		for piece := range slices.Chunk([]byte(request[head:]), 64<<10) {
			time.Sleep(100 * time.Millisecond)
			_, _ = first.Write(piece)
		}
	}()
	if h := expectResponse(t, openConns(t, b.URL, 1, request)[0], 5*time.Second, 429); h.Get("Retry-After") == "" {
		t.Errorf("no Retry-After in %v", h)
	}
	expectResponse(t, first, time.Minute, 201)
}

func TestCompressedPushes(t *testing.T) {
	t.Parallel()
	b := harness.StartBroker(t, t.TempDir(), nil)
	post := func(encoding string, body []byte, status int) {
		t.Helper()
		request := rawPost("/api/v1/push", "Content-Encoding: "+encoding+"\r\n", body)
		expectResponse(t, openConns(t, b.URL, 1, request)[0], time.Minute, status)
	}

	item := itemOfSize(4 << 20)
	for i, encoding := range []string{"gzip", "zstd"} {
		var body bytes.Buffer
		var w io.WriteCloser = gzip.NewWriter(&body)
		if encoding == "zstd" {
			w, _ = zstd.NewWriter(&body)
		}
		_, err := w.Write(harness.PushBody([]harness.Item{item}))
		if err := errors.Join(err, w.Close()); err != nil {
			t.Fatal(err)
		}

		post(encoding, body.Bytes(), 201)
		fetch := fmt.Appendf(nil, `{"entries":[{"queue":"q","partition":"p","offset":%d}]}`, i)
		expectReply(t, b, "POST", "/api/v1/fetch", fetch, 200, item.Payload)
		post(encoding, bytes.Repeat(body.Bytes(), 1024), 413) // 4 GiB when decompressed
	}

	post("br", []byte("{}"), 415)
	if rss := rssAnon(t, b) >> 20; rss > 400 {
		t.Errorf("the broker takes %d MiB", rss)
	}
}

// mountSmallDisk mounts a file system of 600 MB in a new namespace. It returns the mount point and
// a command line that runs a program in that namespace.
func mountSmallDisk(t *testing.T) (dir string, enter []string) {
	t.Helper()
	return mountDisk(t, 600_000_000)
}

func mountDisk(t *testing.T, size int64) (dir string, enter []string) {
	t.Helper()
	dir = t.TempDir()
	holder := harness.Start(t, exec.Command("unshare", "--map-root-user", "--mount", "sh", "-c",
		`mount -t tmpfs -o size="$1" disk "$0" && echo ready && exec sleep 3600`, dir, fmt.Sprint(size)))
	if _, err := holder.WaitLine("ready", time.Minute); err != nil {
		t.Fatalf("cannot mount in a user namespace: %v %s", err, holder.Lines())
	}
	return dir, []string{"nsenter", "--target", fmt.Sprint(holder.Pid()), "--user", "--mount", "--preserve-credentials"}
}

func TestDeleteReclaimsFullDisk(t *testing.T) {
	t.Parallel()
	for _, restart := range []bool{true, false} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			t.Parallel()
			dir, enter := mountSmallDisk(t)
			b := harness.StartBroker(t, dir, nil, enter...)

			item := harness.Item{Queue: "q", Partition: "p", Payload: randomString(4 << 20)}
			var health []byte
			harness.Eventually(t, time.Minute, func() (bool, string) {
				var clients sync.WaitGroup
				for range 4 {
					clients.Go(func() { _ = b.Push(item) })
				}
				clients.Wait()
				_, health, _ = b.Do("GET", "/health", nil)
				return bytes.Contains(health, []byte(`"storageReady":false`)), string(health)
			})
			if !bytes.Contains(health, []byte(`"status":"storage_full"`)) {
				t.Errorf("health on a full disk: %s", health)
			}

			expectReply(t, b, "DELETE", "/api/v1/resources/queues/q", nil, 200, "")
			if restart {
				b.Kill()
				b = harness.StartBroker(t, dir, nil, enter...)
			}

			harness.Eventually(t, 40*time.Second, func() (bool, string) {
				var disk syscall.Statfs_t
				err := syscall.Statfs(fmt.Sprintf("/proc/%d/root%s", b.Pid(), dir), &disk)
				used := int64(disk.Blocks-disk.Bfree) * int64(disk.Bsize) >> 20
				err = errors.Join(err, b.Push(itemOfSize(1)))
				return err == nil && used < 152,
					fmt.Sprintf("%d MiB used, one raft log file has 64, the ballast 72; %v", used, err)
			})
			expectReply(t, b, "GET", "/health", nil, 200, `"status":"healthy"`)
		})
	}
}
