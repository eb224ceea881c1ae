package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// TestManyPartitions writes a window of very many partitions with the smallest recommended memory.
// All records have the same timestamp, so that no rule can split the window.
func TestManyPartitions(t *testing.T) {
	// This is enough for the manifest to need a multipart upload. 100,000 partitions would take the
	// same memory, but five times as long.
	const partitions = 20_000
	g := harness.StartGateway(t, t.TempDir(), "lake")
	dir := t.TempDir()
	b := harness.StartBroker(t, dir, nil)

	items := make([]harness.Item, partitions)
	for i := range items {
		items[i] = harness.Item{
			Queue: "orders", Partition: fmt.Sprintf("customer-%06d", i), TxID: fmt.Sprint(i), Payload: `{"n":1}`,
		}
	}
	if err := b.Push(items...); err != nil {
		t.Fatal(err)
	}

	b.Signal(syscall.SIGTERM)
	if _, err := b.Wait(20 * time.Second); err != nil {
		t.Fatal(err)
	}

	off := harness.StartBroker(t, dir, nil)
	idle := rssAnon(t, off)
	off.Signal(syscall.SIGTERM)
	if _, err := off.Wait(20 * time.Second); err != nil {
		t.Fatal(err)
	}

	start := time.Now()
	b = harness.StartBroker(t, dir, harness.SinkEnv(g.URL, "lake").
		With("QUEEN_S3_LAYOUT", "per-partition", "QUEEN_S3_MEMORY_MB", "64", "QUEEN_S3_MAX_WINDOW_MS", "1000"))
	peak := peakRSSAnon(t, b, func() (bool, string) {
		queue, err := b.QueueStatus("orders")
		return err == nil && queue.K >= 1, fmt.Sprintf("%+v %v", queue, err)
	})
	t.Logf("%d objects in %v, RssAnon %d MiB, with the sink off %d MiB",
		partitions, time.Since(start), peak>>20, idle>>20)

	queue, err := b.QueueStatus("orders")
	if err != nil || queue.K != 1 || queue.Records != partitions {
		t.Errorf("%+v %v", queue, err)
	}
	if peak > idle+128<<20 {
		t.Errorf("the sink took %d MiB on top of the broker's %d", (peak-idle)>>20, idle>>20)
	}
	harness.MustBeClean(t, g.Lake("lake"), "") // comparing with the log would take one request per partition
}

// distinctPartitions is the default number of partitions in TestDistinctPartitions.
// QUEEN_PARTITIONS overrides it. A million partitions take seven minutes on two busy cores, so add
// -timeout 20m.
const distinctPartitions = 20_000

// TestDistinctPartitions writes one object with very many partitions. They are all new to the
// broker, and are pushed ten thousand at a time. The sink keeps a list of the window's partitions
// and appends, which may take half of the memory budget. The test sets a budget that
// is large enough for this list, and the sink must stay within that budget.
func TestDistinctPartitions(t *testing.T) {
	partitions := distinctPartitions
	if text := os.Getenv("QUEEN_PARTITIONS"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		partitions = n
	}

	memory := max(64, partitions/4000) // MiB
	g := harness.StartGateway(t, t.TempDir(), "lake")
	dir := t.TempDir()
	b := harness.StartBroker(t, dir, nil)

	phaseStart := time.Now()
	for first := 0; first < partitions; first += 10_000 {
		items := make([]harness.Item, min(10_000, partitions-first))
		for i := range items {
			items[i] = harness.Item{
				Queue: "orders", Partition: fmt.Sprintf("customer-%09d", (first+i)*7919%partitions),
				TxID: fmt.Sprint(first + i), Payload: `{"n":1}`,
			}
		}
		if err := b.Push(items...); err != nil {
			t.Fatal(err)
		}
	}
	pushed := time.Since(phaseStart)
	windows := int64(1)
	if phaseStart.UTC().Hour() != time.Now().UTC().Hour() {
		windows = 2 // an object never has records of two hours
	}

	stop := func(b *harness.Broker) {
		t.Helper()
		b.Signal(syscall.SIGTERM)
		if _, err := b.Wait(time.Minute); err != nil {
			t.Fatal(err)
		}
	}

	stop(b)
	restartedAt := time.Now()
	b = harness.StartBroker(t, dir, nil)
	startup, idle := time.Since(restartedAt), rssAnon(t, b)
	stop(b)

	start := time.Now()
	// With a guard, the watermark could lie between two pushes, and the window would close there.
	b = harness.StartBroker(t, dir, harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_ALIGN", "hour", "QUEEN_S3_MEMORY_MB",
		fmt.Sprint(memory), "QUEEN_S3_TARGET_MB", "1024", "QUEEN_S3_MAX_WINDOW_MS", "1000",
		"QUEEN_S3_SAFE_GUARD_MS", "0"))
	var queue harness.QueueStatus
	peak := peakRSSAnon(t, b, func() (ok bool, what string) {
		var err error
		queue, err = b.QueueStatus("orders")
		return err == nil && queue.Records >= int64(partitions), fmt.Sprintf("%+v %v", queue, err)
	})
	t.Logf("%d partitions pushed in %v, startup in %v, in the lake after %v: %d windows, "+
		"RssAnon %d MiB with %d MiB for the sink, with the sink off %d MiB", partitions, pushed, startup,
		time.Since(start), queue.K, peak>>20, memory, idle>>20)

	if queue.K != windows || queue.Records != int64(partitions) {
		t.Errorf("%d records in %d windows, want %d in %d", queue.Records, queue.K, partitions, windows)
	}
	if peak > idle+int64(memory+64)<<20 {
		t.Errorf("the sink took %d MiB on top of the broker's %d, the limit is %d", (peak-idle)>>20, idle>>20, memory)
	}

	phaseStart = time.Now()
	harness.MustBeClean(t, g.Lake("lake"), "")
	t.Logf("audited in %v", time.Since(phaseStart))
}

// peakRSSAnon samples rssAnon every 20 ms until done returns true, and returns the largest sample.
func peakRSSAnon(t *testing.T, b *harness.Broker, done func() (bool, string)) (peak int64) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(8 * time.Minute); ; <-tick.C {
		peak = max(peak, rssAnon(t, b))
		ok, state := done()
		if ok {
			return peak
		}
		if time.Now().After(deadline) {
			t.Fatal("timed out: ", state)
		}
	}
}

var anon = regexp.MustCompile(`RssAnon:\s+(\d+) kB`)

// rssAnon returns the memory of a process that is not backed by files, in bytes.
func rssAnon(t *testing.T, b *harness.Broker) int64 {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", b.Pid()))
	if err != nil {
		t.Fatal(err)
	}
	m := anon.FindStringSubmatch(string(text))
	if m == nil {
		t.Fatalf("no RssAnon in %s", strings.ReplaceAll(string(text), "\n", "; "))
	}
	kb, err := strconv.ParseInt(m[1], 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return kb << 10
}
