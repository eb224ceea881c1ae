package abuse

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

// The history has 128 MiB, in windows of about 2 MiB.
const (
	historyPartitions = 4
	historyRecords    = 8192 // of each partition
	historyCacheMiB   = 16
	historyReaders    = 100
	historySeeks      = 3 // of each reader
	// historyMemoryMiB is what the readers may add to the broker's memory, garbage included. Keeping the history,
	// or a window for each reader, would take more.
	historyMemoryMiB = 120
)

// historyPayload returns the 4 KiB of JSON that belong at an offset.
func historyPayload(partition int32, offset int64) string {
	random := make([]byte, 2047)
	_, _ = rand.NewChaCha8([32]byte{byte(partition), byte(offset), byte(offset >> 8)}).Read(random) // never fails
	return `"` + hex.EncodeToString(random) + `"`
}

func TestHistory(t *testing.T) {
	rounds.SkipUnlessLong(t, "overloads the machine for a minute")
	t.Run("100 readers seek at random in a history", func(t *testing.T) {
		bucket := harness.StartProxy(t, harness.StartGateway(t, t.TempDir(), "lake").URL)
		a := startBroker(t, harness.SinkEnv(bucket.URL, "lake").With(
			"QUEEN_S3_FORMAT", "parquet",
			"QUEEN_S3_HISTORY_CACHE_MB", fmt.Sprint(historyCacheMiB),
			"QUEEN_S3_MAX_WINDOW_MS", "1000",
			"QUEEN_S3_QUEUES", "*",
			"QUEEN_S3_SAFE_GUARD_MS", "0",
			"QUEEN_S3_TARGET_MB", "2",
		))
		a.fillHistory(t)

		// The memory that the pushes have left would hide that of the readers.
		a.Signal(syscall.SIGTERM)
		if _, err := a.Wait(hangLimit); err != nil {
			t.Fatal(err)
		}
		a.Broker = harness.StartBroker(t, a.Dir, a.env)
		a.proxyURL = a.URL
		a.attackHistory(t, bucket)
	})
}

// fillHistory fills the queue "orders", and waits until only the lake has its records.
func (a *abuser) fillHistory(t *testing.T) {
	if _, err := a.send(t.Context(), "POST /api/v1/configure", `{"queue":"orders","options":{"retentionEnabled":true,`+
		`"retentionBytes":1,"sinkHistoryDays":1}}`); err != nil {
		t.Fatal(err)
	}

	const perPush = 32
	for first := int64(0); first < historyRecords; first += perPush {
		var items []harness.Item
		for n := range int64(perPush * historyPartitions) {
			partition, offset := int32(n/perPush), first+n%perPush
			items = append(items, harness.Item{Queue: "orders", Partition: fmt.Sprint(partition),
				TxID: fmt.Sprint(offset), Payload: historyPayload(partition, offset)})
		}
		if err := a.Push(items...); err != nil {
			t.Fatal(err)
		}
	}

	// Retention keeps the newest push.
	if err := a.Push(harness.Item{Queue: "orders", Partition: "newest", TxID: "1", Payload: "1"}); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, hangLimit, func() (bool, string) {
		body, err := a.send(t.Context(), "POST /api/v1/fetch",
			array("entries", 0, historyPartitions, `{"queue":"orders","partition":"{n}","offset":0}`))
		removed := strings.Count(string(body), fmt.Sprint(`"logStartOffset":`, historyRecords))
		return removed == historyPartitions, fmt.Sprintf("%.300s %v", body, err)
	})
}

func (a *abuser) attackHistory(t *testing.T, bucket *harness.Proxy) {
	ctx, cancel := context.WithTimeout(t.Context(), hangLimit)
	var observers, readers errgroup.Group
	over := make(chan struct{})
	stop := sync.OnceValue(func() error {
		err := readers.Wait()
		close(over)
		return errors.Join(err, observers.Wait())
	})
	defer stop() //nolint:errcheck // only after a failure
	defer cancel()

	// At first, the downloads hang.
	hanging, release := context.WithCancel(ctx)
	defer release()
	isDownload := func(r harness.Request) bool {
		return r.Method == http.MethodGet && strings.HasSuffix(r.Key, ".parquet")
	}
	bucket.Hold(func(r harness.Request) <-chan struct{} {
		if isDownload(r) {
			return hanging.Done()
		}
		return nil
	})

	idleMiB, err := a.peakMemoryMiB(closed())
	if err != nil {
		t.Fatal(err)
	}
	var memoryMiB, cacheBytes, fileBytes float64
	var logWait time.Duration
	observers.Go(func() (err error) {
		memoryMiB, err = a.peakMemoryMiB(over)
		return err
	})
	observers.Go(func() error {
		_, err := longestWait(ctx, over, func() error {
			cached, err := a.metric(ctx, "queen_history_cache_bytes")
			cacheBytes = max(cacheBytes, cached)
			// The files are not listed at one instant, so a closed file and its successor may both count.
			fileBytes = max(fileBytes, min(a.cacheFileBytes(), a.cacheFileBytes()))
			return err
		})
		return err
	})

	begin := time.Now()
	for i := range historyReaders {
		readers.Go(func() error { return a.seekAtRandom(ctx, i) })
	}
	harness.Eventually(t, hangLimit, func() (bool, string) {
		return slices.ContainsFunc(bucket.InFlight(), isDownload), "no download"
	})
	if err := a.pushAndFetch(ctx, 0); err != nil {
		t.Fatal("while the downloads hang:", err)
	}
	a.WaitWindows(t, "live", 1, hangLimit)
	release()

	observers.Go(func() (err error) {
		offset := 0
		logWait, err = longestWait(ctx, over, func() error {
			offset++
			return a.pushAndFetch(ctx, offset)
		})
		return err
	})
	if err := stop(); err != nil {
		t.Error(err)
	}

	downloaded, _ := a.metric(ctx, "queen_history_downloaded_bytes_total") // only for the log
	t.Logf("%v, %.0f MiB downloaded; memory %.0f MiB, %.0f before; cache %.1f MiB, its files %.1f MiB",
		time.Since(begin).Round(time.Second), downloaded/(1<<20), memoryMiB, idleMiB, cacheBytes/(1<<20),
		fileBytes/(1<<20))
	if memoryMiB > idleMiB+historyMemoryMiB {
		t.Errorf("the readers may add at most %d MiB of memory", historyMemoryMiB)
	}
	if min(cacheBytes, fileBytes) == 0 || max(cacheBytes, fileBytes) > historyCacheMiB<<20 {
		t.Errorf("the cache must be used, and may have at most %d MiB", historyCacheMiB)
	}
	checkTime(t, "the slowest push with a fetch from the log", logWait, time.Second)
}

func closed() <-chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}

// pushAndFetch appends a record to the queue "live", and reads it from the log.
func (a *abuser) pushAndFetch(ctx context.Context, offset int) error {
	payload := fmt.Sprintf(`"live %d"`, offset)
	item := harness.Item{Queue: "live", Partition: "0", TxID: fmt.Sprint(offset), Payload: payload}
	if err := a.Push(item); err != nil {
		return err
	}
	body, err := a.send(ctx, "POST /api/v1/fetch",
		fmt.Sprintf(`{"history":true,"entries":[{"queue":"live","partition":"0","offset":%d}]}`, offset))
	if err == nil && !strings.Contains(string(body), payload) {
		return fmt.Errorf("the fetch lacks %s: %s", payload, body)
	}
	return err
}

// seekAtRandom reads from random offsets, and checks the records. Half of the readers use Kafka.
func (a *abuser) seekAtRandom(ctx context.Context, reader int) error {
	conn := a.kafkaConn(0, hangLimit)
	defer conn.close()
	random := rand.New(rand.NewPCG(uint64(reader), 0))

	for range historySeeks {
		partition, offset := random.Int32N(historyPartitions), random.Int64N(historyRecords)
		var records []historyRecord
		for len(records) == 0 {
			var err error
			if reader%2 == 0 {
				records, err = fetchWithKafka(conn, partition, offset)
			} else {
				records, err = a.fetchWithHTTP(ctx, partition, offset)
			}
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return fmt.Errorf("reader %d, at offset %d of partition %d: %w", reader, offset, partition, err)
			}
		}

		for i, r := range records {
			if want := offset + int64(i); r.Offset != want || string(r.Payload) != historyPayload(partition, want) {
				return fmt.Errorf("reader %d wants offset %d, and got %d with %.40s", reader, want, r.Offset, r.Payload)
			}
		}
	}
	return nil
}

type historyRecord struct {
	Offset  int64
	Payload json.RawMessage
}

func (a *abuser) fetchWithHTTP(ctx context.Context, partition int32, offset int64) ([]historyRecord, error) {
	body, err := a.send(ctx, "POST /api/v1/fetch", fmt.Sprintf(`{"history":true,"maxWaitMs":500,`+
		`"entries":[{"queue":"orders","partition":"%d","offset":%d}]}`, partition, offset))
	if err != nil {
		return nil, err
	}

	var resp struct {
		Entries [1]struct {
			Records []historyRecord
			Error   string
		}
	}
	if err := json.Unmarshal(body, &resp); err != nil || resp.Entries[0].Error != "" {
		return nil, fmt.Errorf("unexpected response: %.300s", body)
	}
	return resp.Entries[0].Records, nil
}

func fetchWithKafka(conn *kafkaConn, partition int32, offset int64) (records []historyRecord, _ error) {
	resp, err := conn.roundTrip(encodeKafka(&kmsg.FetchRequest{
		Version: 4, MaxWaitMillis: 500, MinBytes: 1, MaxBytes: 1 << 20,
		Topics: []kmsg.FetchRequestTopic{{Topic: "orders", Partitions: []kmsg.FetchRequestTopicPartition{
			{Partition: partition, FetchOffset: offset, PartitionMaxBytes: 1 << 20},
		}}},
	}))
	if err != nil {
		return nil, err
	}

	fetched, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{},
		&resp.(*kmsg.FetchResponse).Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
	for _, r := range fetched.Records {
		records = append(records, historyRecord{Offset: r.Offset, Payload: r.Value})
	}
	return records, fetched.Err
}

// metric returns the value of a metric without labels.
func (a *abuser) metric(ctx context.Context, name string) (value float64, _ error) {
	body, err := a.send(ctx, "GET /metrics/prometheus", "")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(body), "\n"+name+" ")
	if _, err := fmt.Sscan(rest, &value); err != nil {
		return 0, fmt.Errorf("metric %s: %w", name, err)
	}
	return value, nil
}

// cacheFileBytes adds up the tables and downloads that the broker has open. They have no names on the disk.
func (a *abuser) cacheFileBytes() (size float64) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", a.Pid())) // the pattern is valid
	for _, link := range links {
		info, err := os.Stat(link)
		name, _ := os.Readlink(link) // "" if the file was closed
		isCache := strings.HasPrefix(name, a.Dir+"/history-") || strings.HasPrefix(name, a.Dir+"/queen-lake-")
		if err == nil && isCache {
			size += float64(info.Size())
		}
	}
	return size
}
