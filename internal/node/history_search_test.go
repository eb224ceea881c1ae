package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/state"
	"queen/encode"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// The partitions of a searchFixture, by their timestamps.
const (
	latePartition      = iota // two minutes before the broker's clock
	earlyPartition            // 20 s after it
	unorderedPartition        // up to two minutes before or after it
	rarePartition             // like unorderedPartition, but most windows have no record
	copiedPartition           // a year ago
	extremePartition          // like unorderedPartition, and sometimes at the limits of a timestamp
	searchPartitions
)

// searchFixture pushes records with generated timestamps, and knows what a search by time must find.
type searchFixture struct {
	*historyFixture
	rng   *rand.Rand
	times [searchPartitions][]int64 // by offset
}

func newSearchFixture(t *testing.T, seed uint64, settings ...string) *searchFixture {
	rounds.Slow(t)
	return &searchFixture{historyFixture: newHistoryFixture(t, settings...), rng: rand.New(rand.NewPCG(seed, 1))}
}

func (f *searchFixture) now() int64 { return f.node.broker.State().Now().Time().UnixMilli() }

// value returns a record for send.
func (f *searchFixture) value(partition int, millis int64) string {
	f.times[partition] = append(f.times[partition], millis)
	return fmt.Sprintf(`%d:{"kafka":1,"timestamp":%d,"value":1}`, partition, millis)
}

// generate adds n windows.
func (f *searchFixture) generate(n int) {
	const minutes = 60_000
	for range n {
		var values []string
		now := f.now()
		unordered := func() int64 { return now + f.rng.Int64N(4*minutes) - 2*minutes }
		for i := range 1 + f.rng.Int64N(3) {
			values = append(values,
				f.value(latePartition, now-2*minutes+i),
				f.value(earlyPartition, now+20_000+i),
				f.value(unorderedPartition, unordered()),
				f.value(copiedPartition, now-365*24*60*minutes+i))
		}
		if f.rng.IntN(4) == 0 {
			values = append(values, f.value(rarePartition, unordered()))
		}
		extremes := []int64{unordered(), unordered(), 0, -1, now * 1000, now * 1000_000, math.MaxInt64}
		values = append(values, f.value(extremePartition, extremes[f.rng.IntN(len(extremes))]))
		f.windows(strings.Join(values, " "))
	}
}

// search returns Kafka's answer, with the timestamp of the record.
func (f *searchFixture) search(c *rawClient, partition int, from int64) string {
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition = int32(partition)
	p.Timestamp = from
	request := kmsg.NewPtrListOffsetsRequest()
	request.Version = 6
	request.Topics = []kmsg.ListOffsetsRequestTopic{
		{Topic: "orders", Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}},
	}
	var found kmsg.ListOffsetsResponseTopicPartition
	waitUntil(f.t, "the search has ended", func() bool { // a client asks again while the downloads go on
		found = c.roundTrip(request).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
		return found.ErrorCode != kerr.NotLeaderForPartition.Code
	})
	return fmt.Sprint(outcome(found.ErrorCode, found.Offset), " at ", found.Timestamp)
}

// want returns the right answer, if the partition begins at the offset start.
func (f *searchFixture) want(partition, start int, from int64) string {
	for offset, millis := range f.times[partition] {
		if offset >= start && millis >= from {
			return fmt.Sprint(offset, " at ", millis)
		}
	}
	return "-1 at -1"
}

type searchQuestion struct {
	partition int
	from      int64
}

// answers searches the time of each record, and the milliseconds next to it. It checks all answers.
func (f *searchFixture) answers(when string, partitions ...int) map[searchQuestion]string {
	f.t.Helper()
	c := f.client()
	answers := map[searchQuestion]string{}
	for partition, times := range f.times {
		if len(partitions) > 0 && !slices.Contains(partitions, partition) {
			continue
		}
		for _, millis := range times {
			for _, from := range []int64{max(millis-1, 0), max(millis, 0), max(millis+1, 0)} {
				got := f.search(c, partition, from)
				if want := f.want(partition, 0, from); got != want {
					f.t.Fatalf("%s: a search for %d in partition %d finds %s, want %s",
						when, from, partition, got, want)
				}
				answers[searchQuestion{partition: partition, from: from}] = got
			}
		}
	}
	return answers
}

// expectColdSearch checks a search with an empty cache, and how many data objects it downloads.
func (f *searchFixture) expectColdSearch(partition, start int, from int64, maxDownloads int) {
	f.t.Helper()
	f.restart(f.settings...)
	var got string
	n := f.downloads(func() { got = f.search(f.client(), partition, from) })
	if want := f.want(partition, start, from); got != want || n > maxDownloads {
		f.t.Errorf("a search for %d in partition %d finds %s with %d downloads, want %s with at most %d",
			from, partition, got, n, want, maxDownloads)
	}
}

func checkpointKey(k int) string {
	return upload.CheckpointKey("queen", record.DefaultTenant, "orders", uint64(k))
}

func TestRetentionDoesNotChangeASearchByTime(t *testing.T) {
	t.Parallel()
	settings := []string{"QUEEN_S3_FORMAT=jsonl", "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_LAYOUT=per-partition"}
	for seed, setting := range settings {
		t.Run(setting, func(t *testing.T) {
			f := newSearchFixture(t, uint64(seed), setting)
			for range 2 { // the second round begins with records in both the history and the log
				f.generate(6)
				before := f.answers("before retention")
				f.removeAll(2)
				if !maps.Equal(f.answers("after retention"), before) {
					t.Error("retention has changed an answer")
				}
			}
		})
	}
}

func TestSearchByTimeDownloadsAtMostThreeObjects(t *testing.T) {
	f := newSearchFixture(t, 3)
	f.generate(16)
	f.removeAll(2)

	for partition, times := range f.times[:extremePartition] {
		f.expectColdSearch(partition, 0, slices.Max(times), 1)
	}

	f.restart(f.settings...)
	requests := len(f.store.Requests())
	got := f.search(f.client(), latePartition, slices.Max(f.times[latePartition])+1)
	isRead := func(r fakes3.Request) bool { return r.Op == "get" && strings.Contains(r.Key, "orders") }
	if got != "-1 at -1" || slices.ContainsFunc(f.store.Requests()[requests:], isRead) {
		t.Errorf("a search above all records finds %s, after:\n%s",
			got, fakes3.Transcript(f.store.Requests()[requests:]))
	}

	// A missing checkpoint costs a download, but no record.
	f.store.Delete(checkpointKey(9))
	f.store.Put(checkpointKey(13), []byte("damaged"))
	f.expectColdSearch(earlyPartition, 0, slices.Max(f.times[earlyPartition]), 3)
	f.answers("without two checkpoints")
}

func TestSearchByTimeIsExactInWindowsFromBeforeTheHistory(t *testing.T) {
	f := newSearchFixture(t, 4, "QUEEN_S3_CHECKPOINT_EVERY=4")
	f.configure(200, "orders", `"sinkHistoryDays":null`)
	f.generate(10)
	f.removeAll(2)
	f.configure(200, "orders", `"sinkHistoryDays":2`)

	f.answers("with few checkpoints")
	f.expectColdSearch(earlyPartition, 0, slices.Max(f.times[earlyPartition]), 4)
}

// removeMaxima rewrites the checkpoint of window k as an earlier build wrote it.
func (f *searchFixture) removeMaxima(k int) {
	stored, _ := f.store.Object(checkpointKey(k))
	text, err := lake.Decompress(bytes.NewReader(stored), "zstd")
	must(f.t, err)
	defer text.Close()
	var doc struct {
		TEnd      record.Micros
		Positions [][]json.RawMessage
	}
	must(f.t, json.NewDecoder(text).Decode(&doc))

	positions := make([]sinkapi.Position, len(doc.Positions))
	for i, entry := range doc.Positions {
		p := &positions[i]
		must(f.t, json.Unmarshal(entry[0], &p.Name))
		must(f.t, json.Unmarshal(entry[1], &p.Offset))
		must(f.t, json.Unmarshal(entry[2], (*uuid.UUID)(&p.ID)))
	}
	var old bytes.Buffer
	must(f.t, encode.NewRegistry().Checkpoint(&old, uint64(k), doc.TEnd, positions))
	f.store.Put(checkpointKey(k), old.Bytes())
}

func TestSearchByTimeWithoutMaximaScansFromTheWindowOfThatTime(t *testing.T) {
	f := newSearchFixture(t, 5)
	var punctual []int64
	for range 8 {
		punctual = append(punctual, f.now())
		f.windows(f.value(latePartition, f.now()-120_000) + " " + f.value(rarePartition, punctual[len(punctual)-1]))
	}
	f.removeAll(2)
	for k := 1; k <= 6; k++ {
		f.removeMaxima(k)
	}

	f.answers("with old checkpoints", latePartition, rarePartition)
	f.expectColdSearch(rarePartition, 0, punctual[4], 3)
	f.expectColdSearch(latePartition, 0, f.times[latePartition][7], 1)

	// An earlier build has also removed the records.
	var p sinkstate.HistoryPartition
	must(t, f.node.broker.State().Read(func(r *state.Reader) error {
		config, _ := r.Queue(record.DefaultTenant, "orders")
		partition, _ := r.Partition(config.ID, fmt.Sprint(latePartition))
		q, _, err := r.History(config)
		partition.HasRemovedTime = false
		p = r.HistoryOf(q, partition)
		return err
	}))
	f.restart(f.settings...)
	for _, from := range f.times[latePartition] {
		waitUntil(t, "the search has a result", func() bool {
			offset, millis, found, err := f.node.history.SeekEventTime(&p, from)
			if errors.Is(err, sinkstate.ErrHistoryPending) {
				return false
			}
			got, want := fmt.Sprint(offset, " at ", millis), f.want(latePartition, 0, from)
			if err != nil || !found || got != want {
				t.Errorf("a search for %d finds %s (%t, %v), want %s", from, got, found, err, want)
			}
			return true
		})
	}
}

// Every later checkpoint repeats the time of such a record.
func TestExpiredRecordOfTheFarFutureDoesNotMakeASearchReadTheWholeHistory(t *testing.T) {
	f := newSearchFixture(t, 6)
	f.windows(f.value(latePartition, f.now()*1000) + " " + f.value(earlyPartition, f.now()+1800_000))
	for i := range int64(8) {
		if i == 6 {
			f.removeAll(2)
		}
		f.windows(f.value(latePartition, f.now()) + " " + f.value(earlyPartition, f.times[earlyPartition][0]-100+i))
	}
	f.removeAll(2)
	f.expectColdSearch(latePartition, 0, f.times[latePartition][8], 1)

	f.store.Delete(f.object(1))
	f.expectColdSearch(latePartition, 1, f.times[latePartition][8], 4)
	// A plausible time keeps the search exact, although its record has expired too.
	f.expectColdSearch(earlyPartition, 1, f.times[earlyPartition][5], 5)
}
