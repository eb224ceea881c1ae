package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// TestMemoryOfLargeRecords checks the sink's memory limit with one window of very large records.
// The window is larger than the memory budget. The sink may add at most QUEEN_S3_MEMORY_MB + 64 MB
// to the broker's RssAnon, plus 8 times the largest record for Parquet, or 3 times for JSONL. The
// largest records here have 32 MiB less 1 KiB, about the most that a push accepts by default.
func TestMemoryOfLargeRecords(t *testing.T) {
	for _, c := range []struct{ records, mib, memory int }{{64, 4, 64}, {20, 32, 512}} {
		t.Run(fmt.Sprintf("%d of %d MB in %d", c.records, c.mib, c.memory), func(t *testing.T) {
			random := rand.NewChaCha8([32]byte{})
			l := newBacklog(t, c.records, 1, func() string { return randomPayload(random, c.mib<<10-1) })
			l.checkSinkMemory(t, c.memory, 1)
		})
	}
}

// TestMemoryOfSixteenWorkers checks the same limit on a machine with 16 cores, for payloads that
// hardly compress and for payloads that compress more than a thousand times. The backlog has
// three windows of the default size, which overlap if the budget allows it.
func TestMemoryOfSixteenWorkers(t *testing.T) {
	const kib = 64
	random := rand.NewChaCha8([32]byte{})
	for name, payload := range map[string]func() string{
		"random":   func() string { return randomPayload(random, kib) },
		"repeated": func() string { return `"` + strings.Repeat("x", kib<<10) + `"` },
	} {
		t.Run(name, func(t *testing.T) {
			l := newBacklog(t, 180, 32, payload) // 360 MiB
			for _, memory := range []int{64, 512} {
				overlapped := l.checkSinkMemory(t, memory, 3,
					"GOMAXPROCS", "16", "QUEEN_S3_FETCH_CONCURRENCY", "16", "QUEEN_S3_TARGET_MB", "128")
				if name == "random" && memory == 512 && !overlapped { // the other objects have no parts
					t.Error("window 2 sent no part while window 1 was uploaded")
				}
			}
		})
	}
}

// backlog is the data directory of a stopped broker that has never mirrored its queue.
type backlog struct {
	dir     string
	records int64
	largest int64 // bytes of the largest payload
	rss     int64 // the broker's RssAnon without a sink
}

// newBacklog makes the given number of pushes, with batch records each.
func newBacklog(t *testing.T, pushes, batch int, payload func() string) *backlog {
	l := &backlog{dir: t.TempDir()}
	b := harness.StartBroker(t, l.dir, nil)
	for i := range pushes {
		items := make([]harness.Item, batch)
		for j := range items {
			items[j] = harness.Item{
				Queue: "orders", Partition: fmt.Sprint(i % 3), TxID: fmt.Sprint(l.records), Payload: payload(),
			}
			l.records++
			l.largest = max(l.largest, int64(len(items[j].Payload)))
		}
		if err := b.Push(items...); err != nil {
			t.Fatal(err)
		}
	}
	l.stop(t, b)

	b = harness.StartBroker(t, l.dir, nil)
	l.rss = rssAnon(t, b)
	l.stop(t, b)
	return l
}

func (*backlog) stop(t *testing.T, b *harness.Broker) {
	t.Helper()
	b.Signal(syscall.SIGTERM)
	if code, err := b.Wait(30 * time.Second); err != nil || code != 0 {
		t.Fatalf("stop: exit %d, %v", code, err)
	}
}

// slowDown delays the completion of each multipart upload, each manifest, and each first part, behind
// which the window's buffers fill up. early is set if window 2 sends a part before window 1 has its
// manifest.
func slowDown(p *harness.Proxy) (early *atomic.Bool) {
	early = new(atomic.Bool)
	p.SetFault(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		query := r.URL.Query()
		manifest := r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/windows/")
		if manifest || query.Get("partNumber") == "1" || (r.Method == http.MethodPost && query.Has("uploadId")) {
			<-time.After(time.Second)
		}
		if manifest && strings.HasSuffix(r.URL.Path, "/0000000001.json") && p.Uploads("/w-0000000002-") > 0 {
			early.Store(true)
		}
		next.ServeHTTP(w, r)
	})
	return early
}

// checkSinkMemory mirrors the backlog to a slow store in each format, with a budget of memory MiB. It
// expects the given number of windows, and reports whether their uploads overlapped in both formats.
func (l *backlog) checkSinkMemory(t *testing.T, memory, windows int, settings ...string) (overlapped bool) {
	overlapped = true
	for format, times := range map[string]int64{"parquet": 8, "jsonl": 3} {
		name := fmt.Sprintf("%s-%d", format, memory)
		g := harness.StartGateway(t, t.TempDir(), name) // a second sink needs another lake
		proxy := harness.StartProxy(t, g.URL)
		early := slowDown(proxy)
		env := harness.SinkEnv(proxy.URL, name).With("QUEEN_S3_SINK", name, "QUEEN_S3_FORMAT", format,
			"QUEEN_S3_MEMORY_MB", fmt.Sprint(memory), "QUEEN_S3_TARGET_MB", "5120",
			"QUEEN_S3_ALIGN", "none", "QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "100")

		b := harness.StartBroker(t, l.dir, env.With(settings...))
		peak := peakRSSAnon(t, b, func() (bool, string) {
			queue, err := b.QueueStatus("orders")
			return err == nil && queue.Records == l.records, strings.TrimSpace(fmt.Sprintf("%+v %v", queue, err))
		})
		queue, err := b.QueueStatus("orders")
		if err != nil || int(queue.K) != windows {
			t.Errorf("%s: %+v %v: want %d windows", name, queue, err, windows)
		}

		bound := int64(memory+64)<<20 + times*l.largest
		t.Logf("%s: RssAnon %d MiB, with the sink off %d MiB: the sink %d MiB of %d",
			name, peak>>20, l.rss>>20, (peak-l.rss)>>20, bound>>20)
		if peak-l.rss > bound {
			t.Errorf("%s: the sink took %d MiB, its bound is %d", name, (peak-l.rss)>>20, bound>>20)
		}

		l.stop(t, b)
		harness.MustBeClean(t, g.Lake(name), "", "--align", "none")
		overlapped = overlapped && early.Load()
	}
	return overlapped
}
