package e2e

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

// TestKillLoop kills the broker twenty times with SIGKILL during constant pushes: while it uploads
// an object, between an intent and its pointer, and at random. Afterwards every acknowledged record
// is in the log once, and the lake equals the log.
//
// By default, the test kills six times, and only while the proxy holds a request. It then
// requires no minimum throughput.
func TestKillLoop(t *testing.T) {
	wantKills, wantPushes, points := 20, int64(20_000), []killPoint{duringObject, duringManifest, atRandom}
	if !rounds.Long() {
		wantKills, wantPushes, points = 6, 0, points[:2]
	}

	work := t.TempDir()
	g := harness.StartGateway(t, filepath.Join(work, "s3"), "lake")
	proxy := harness.StartProxy(t, g.URL)
	env := harness.SinkEnv(proxy.URL, "lake").With("QUEEN_S3_MAX_WINDOW_MS", "300", "QUEEN_S3_SAFE_GUARD_MS", "50",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS", "50",
		"QUEEN_S3_LEASE_TTL_MS", "2000")

	load := &load{acked: map[string]string{}}
	var count struct{ open, upload int }
	dir := filepath.Join(work, "data")
	kills := 0
	random := rand.New(rand.NewPCG(1, 2))
	// A slow machine needs more kills for the same number of pushes.
	for ; kills < wantKills || (load.pushes.Load() <= wantPushes && kills < 4*wantKills); kills++ {
		round := kills
		b := harness.StartBroker(t, dir, env)
		stop := load.run(b, round)
		queue := b.WaitWindows(t, "orders", 1, 30*time.Second)
		b.WaitWindows(t, "orders", queue.K+2, 30*time.Second)
		upload, open := killAt(t, b, proxy, points[round%len(points)], random)
		stop()

		if upload {
			count.upload++
		}
		if open {
			count.open++
		}
	}

	b := harness.StartBroker(t, dir, env)
	b.WaitWindows(t, "orders", 1, 30*time.Second)
	waitCaughtUp(t, b)
	harness.MustBeClean(t, g.Lake("lake"), b.URL)
	load.compare(t, b)

	last, _ := b.QueueStatus("orders")
	t.Logf("pushes acknowledged %d, records %d, windows %d, kills %d, with an open intent %d, during an upload %d",
		load.pushes.Load(), len(load.acked), last.K, kills, count.open, count.upload)
	if load.pushes.Load() <= wantPushes || last.K <= int64(2*wantKills) || count.open <= wantKills/4 ||
		count.upload <= wantKills/6 {
		t.Errorf("want pushes > %d, windows > %d, kills with an open intent > %d, during an upload > %d",
			wantPushes, 2*wantKills, wantKills/4, wantKills/6)
	}
}

// killPoint is the moment at which the broker is killed.
type killPoint int

const (
	duringObject killPoint = iota
	duringManifest
	atRandom
)

// killAt kills the broker at a random moment, or while the proxy holds one of its uploads. It
// reports whether a data object was being uploaded, and whether an intent was open. An intent is
// certain to be open while a data object or a manifest is in flight.
func killAt(
	t *testing.T, b *harness.Broker, proxy *harness.Proxy, point killPoint, random *rand.Rand,
) (upload, open bool) {
	t.Helper()
	want := func(r harness.Request) bool {
		return (point == duringObject && r.Data) || (point == duringManifest && r.Manifest)
	}

	hit, release := make(chan struct{}), make(chan struct{})
	var once sync.Once
	if point != atRandom {
		proxy.Hold(func(r harness.Request) <-chan struct{} {
			if !want(r) {
				return nil
			}
			once.Do(func() { close(hit) })
			return release
		})
		select {
		case <-hit:
		case <-time.After(30 * time.Second):
			t.Fatal("no request of a commit within 30 s")
		}
	} else {
		<-time.After(time.Duration(random.IntN(400)) * time.Millisecond)
	}

	for _, r := range proxy.InFlight() {
		upload = upload || r.Data
		open = open || r.Data || r.Manifest
	}

	b.Kill()
	proxy.Hold(nil)
	close(release)
	return upload, open
}

// waitCaughtUp waits until the sink has mirrored all pushed records.
func waitCaughtUp(t *testing.T, b *harness.Broker) {
	t.Helper()
	harness.Eventually(t, 60*time.Second, func() (bool, string) {
		queue, err := b.QueueStatus("orders")
		return err == nil && queue.BufferedBytes == 0 && queue.State == "filling" && queue.LagSeconds != nil &&
			*queue.LagSeconds < 2, fmt.Sprintf("%+v %v", queue, err)
	})
}

// load is a set of producers and the records that were acknowledged to them.
type load struct {
	mu     sync.Mutex
	acked  map[string]string // partition and payload, by transaction id
	pushes atomic.Int64
}

// run starts eight producers, which push until stop is called.
func (l *load) run(b *harness.Broker, round int) (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	for p := range 8 {
		wg.Add(1)
		go func() {
			defer wg.Done()
			l.produce(b, fmt.Sprintf("%d-%d", round, p), done)
		}()
	}
	return func() { close(done); wg.Wait() }
}

func (l *load) produce(b *harness.Broker, name string, done <-chan struct{}) {
	for n := 0; ; n++ {
		items := make([]harness.Item, 1+n%4)
		for i := range items {
			items[i] = harness.Item{
				Queue: "orders", Partition: fmt.Sprintf("cust-%d", (n+i)%40), TxID: fmt.Sprintf("%s-%d-%d", name, n, i),
				Payload: fmt.Sprintf(`{"n":%d, "total":%d.00,"pad":"%s"}`, n, i, strings.Repeat("x", n%200)),
			}
		}

		if b.Push(items...) == nil {
			l.pushes.Add(1)
			l.mu.Lock()
			for _, it := range items {
				l.acked[it.TxID] = it.Partition + " " + it.Payload
			}
			l.mu.Unlock()
		}

		select {
		case <-done:
			return
		case <-b.Done():
			return
		default:
		}
	}
}

// compare reads the whole log and checks that every acknowledged record is there once, as it was
// sent.
func (l *load) compare(t *testing.T, b *harness.Broker) {
	t.Helper()
	found := map[string]int{}
	for p := range 40 {
		partition := fmt.Sprintf("cust-%d", p)
		for _, r := range fetchAll(t, b, "orders", partition) {
			found[r.TransactionID]++
			if want, ok := l.acked[r.TransactionID]; ok && want != partition+" "+string(r.Payload) {
				t.Errorf("%s: log holds %s, the producer sent %s", r.TransactionID, r.Payload, want)
			}
		}
	}

	missing, duplicated := 0, 0
	for tx := range l.acked {
		if found[tx] == 0 {
			missing++
		}
	}
	for _, n := range found {
		if n > 1 {
			duplicated++
		}
	}
	if missing > 0 || duplicated > 0 {
		t.Errorf("of %d acknowledged records %d are missing from the log, %d are there more than once",
			len(l.acked), missing, duplicated)
	}
}
