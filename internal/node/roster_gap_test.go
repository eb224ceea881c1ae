package node

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

func ordersCheckpoint(k uint64) string {
	return upload.CheckpointKey("queen", record.DefaultTenant, "orders", k)
}

// expectStart checks the earliest offset of a partition, as ListOffsets and a fetch at that offset report it.
func (f *historyFixture) expectStart(partition int32, want int64) {
	f.t.Helper()
	f.expectOffset(partition, earliestOffset, want)
	response := f.client().roundTrip(fetchRequest("orders", partition, want, 0)).(*kmsg.FetchResponse)
	if got := response.Topics[0].Partitions[0]; got.LogStartOffset != want || got.ErrorCode != 0 {
		f.t.Errorf("a fetch of partition %d has the log start offset %d and error %d, want %d and no error",
			partition, got.LogStartOffset, got.ErrorCode, want)
	}
}

// expectBegin checks that a partition begins at the offset first, and that a consumer at any older offset gets
// the values in want, and no error.
func (f *historyFixture) expectBegin(partition int32, first int64, want string) {
	f.t.Helper()
	f.expectStart(partition, first)

	c := f.client()
	for _, older := range []int64{0, 1, 700, first - 1} {
		offset := older
		var values []string
		waitUntil(f.t, "the consumer is at the end", func() bool {
			response := c.roundTrip(fetchRequest("orders", partition, offset, 5*time.Millisecond))
			got := response.(*kmsg.FetchResponse).Topics[0].Partitions[0]
			if got.ErrorCode != 0 {
				f.t.Fatalf("partition %d at offset %d: %s", partition, offset, fetchOutcome(response))
			}
			var batch kmsg.RecordBatch
			if batch.ReadFrom(got.RecordBatches) == nil {
				offset = batch.FirstOffset + int64(batch.LastOffsetDelta) + 1
				values = append(values, strings.Fields(fetchOutcome(response))...)
			}
			return offset == got.HighWatermark
		})
		c.expect(fmt.Sprintf("partition %d from offset %d", partition, older), strings.Join(values, " "), want)
	}
	c.expect("a negative offset", fetchOutcome(c.roundTrip(fetchRequest("orders", partition, -1, 0))), outOfRange)
}

// expectHTTPBounds checks the bounds that both HTTP routes report for a partition with its history.
func (f *historyFixture) expectHTTPBounds(partition string, low, high int64) {
	f.t.Helper()
	for path, from := range map[string]string{"/api/v1/fetch": "offset", "/api/v1/fetch/offsets": "timestamp"} {
		body := fmt.Sprintf(`{"entries":[{"queue":"orders","partition":%q,%q:0}],"history":true}`, partition, from)
		var response struct{ Entries []fetchedEntry }
		must(f.t, json.Unmarshal([]byte(f.call(200, "POST", path, body)), &response))
		if e := response.Entries[0]; e.LogStartOffset != low || e.HighWatermark != high || e.Error != "" {
			f.t.Errorf("%s of partition %s: %+v, want the bounds %d and %d", path, partition, e, low, high)
		}
	}
}

// continueEmpty replaces the cluster by one that continues from the lake, and returns the end of the gap.
func (f *historyFixture) continueEmpty() int64 {
	f.stop()
	f.startEmpty()
	return f.next()
}

func TestPartitionWithoutOlderRecordsBeginsAfterTheGap(t *testing.T) {
	f := newHistoryFixture(t)
	f.windows("1")
	waitUntil(t, "the window has a checkpoint", func() bool {
		_, found := f.store.Object(ordersCheckpoint(1))
		return found
	})
	first := f.continueEmpty()
	c := f.client()
	c.expect("add a partition", c.grow("orders", 17), "ok")
	const empty, added = 1, 16

	for _, partition := range []int32{empty, added} {
		f.expectBegin(partition, first, "")
		f.expectOffset(partition, latestOffset, first)
	}
	f.expectHTTPBounds("9", first, first)
	commit := commitRequest("billing", "orders", 0)
	commit.Topics[0].Partitions[0].Partition = added
	c.sendCommit(commit)
	c.expect("a group at offset 0", c.committed("billing"), fmt.Sprint("orders/16:", first))

	f.send("1:2", "16:3", "16:4", "9:5")
	f.expectBegin(empty, first, "2")
	f.expectBegin(added, first, "3 4")
	f.expectOffset(added, 0, first)
	f.expectHTTPBounds("9", first, first+1)
	f.expectMetrics(`queen_consumer_lag_messages{group="billing",protocol="kafka",queue="orders"} 2`)

	if n := f.downloads(func() { f.expectOffset(0, earliestOffset, 0) }); n > 0 {
		t.Errorf("the start of a partition with older records took %d downloads", n)
	}
}

func TestPartitionBeginsAfterTheGapOnceItsOlderRecordsAreGone(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(f *historyFixture){
		"the objects have expired":  func(f *historyFixture) { f.store.Delete(f.object(1)) },
		"the history is turned off": func(f *historyFixture) { f.configure(200, "orders", `"sinkHistoryDays":null`) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newHistoryFixture(t)
			f.windows("1 2")
			first := f.continueEmpty()
			remove(f)

			f.expectBegin(0, first, "")
			f.send("3")
			f.expectBegin(0, first, "3")
		})
	}
}

// If a window is newer than the roster and has no checkpoint, the loader assumes that any partition has its records.
func TestPartitionBeginsAfterAGapWhoseStartIsEstimated(t *testing.T) {
	f := newHistoryFixture(t)
	f.windows("1")
	must(t, f.node.roster.Sync(t.Context()))
	old := f.roster()
	f.windows("2")
	f.stop()
	f.putRoster(old)
	f.store.Delete(ordersCheckpoint(2))
	f.startEmpty()

	f.send("1:3")
	if n := f.downloads(func() { f.expectBegin(1, f.next(), "3") }); n != 1 {
		t.Errorf("%d downloads, want only the window without a checkpoint", n)
	}
	f.expectStart(0, 0)
}

func TestEarliestOffsetFollowsTheRecordsThroughTwoGaps(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1 2")
	first := f.continueEmpty()
	f.takeOver()
	f.client().grow("orders", 19)
	f.removeAll(24)
	f.windows("3 16:4 9:5")
	f.removeAll(2)
	f.expectBegin(16, first, "4")
	f.expectHTTPBounds("9", first, first+1)

	second := f.continueEmpty()
	f.takeOver()
	f.removeAll(22) // two days after the first window, which is the last day on which it is served
	f.windows("6 1:7 16:8 17:9")
	expectAdded := func() {
		t.Helper()
		f.expectBegin(1, second, "7")
		f.expectBegin(17, second, "9")
		f.expectBegin(18, second, "")
	}
	expectAdded()
	f.expectStart(0, 0)
	f.expectBegin(16, first, "4 8")

	// Each day removes the oldest window from the history.
	f.removeAll(24)
	expectAdded()
	f.expectBegin(0, first, "3 6")
	f.removeAll(24)
	f.expectBegin(0, second, "6")
	f.expectBegin(16, second, "8")

	// Now records after the gap are gone too, and consumers must be told.
	f.removeAll(24)
	f.expectOffset(0, earliestOffset, second+1)
	f.expectFetch(0, outOfRange)
}
