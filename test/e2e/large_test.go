package e2e

import (
	"fmt"
	"math/rand/v2"
	"strings"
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
			dir := t.TempDir()
			stop := func(b *harness.Broker) {
				t.Helper()
				b.Signal(syscall.SIGTERM)
				if code, err := b.Wait(30 * time.Second); err != nil || code != 0 {
					t.Fatalf("stop: exit %d, %v", code, err)
				}
			}
			b := harness.StartBroker(t, dir, nil)
			random := rand.NewChaCha8([32]byte{})
			for i := range c.records {
				if err := b.Push(harness.Item{
					Queue: "orders", Partition: fmt.Sprint(i % 3), TxID: fmt.Sprint(i),
					Payload: randomPayload(random, c.mib<<10-1),
				}); err != nil {
					t.Fatal(err)
				}
			}
			stop(b)
			b = harness.StartBroker(t, dir, nil)
			off := rssAnon(t, b)
			stop(b)
			for format, times := range map[string]int64{"parquet": 8, "jsonl": 3} {
				g := harness.StartGateway(t, t.TempDir(), format) // a second sink needs another lake
				env := harness.SinkEnv(g.URL, format).With("QUEEN_S3_SINK", format, "QUEEN_S3_FORMAT", format,
					"QUEEN_S3_MEMORY_MB", fmt.Sprint(c.memory), "QUEEN_S3_TARGET_MB", "5120",
					"QUEEN_S3_ALIGN", "none", "QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "100")
				b := harness.StartBroker(t, dir, env)
				peak := peakRSSAnon(t, b, func() (bool, string) {
					queue, err := b.QueueStatus("orders")
					return err == nil && queue.K == 1, strings.TrimSpace(fmt.Sprintf("%+v %v", queue, err))
				})
				queue, err := b.QueueStatus("orders")
				if err != nil || queue.Records != int64(c.records) {
					t.Errorf("%s: %+v %v: not one window", format, queue, err)
				}
				bound := int64(c.memory+64)<<20 + times*int64(c.mib)<<20
				t.Logf("%s: RssAnon %d MiB, with the sink off %d MiB: the sink %d MiB of %d",
					format, peak>>20, off>>20, (peak-off)>>20, bound>>20)
				if peak-off > bound {
					t.Errorf("%s: the sink took %d MiB, its bound is %d", format, (peak-off)>>20, bound>>20)
				}
				stop(b)
				harness.MustBeClean(t, g.Lake(format), "", "--align", "none")
			}
		})
	}
}
