package encode_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/encode"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/window"
)

// These tests list, sort, read and encode a window from a real segment store, as the sink does when
// it catches up with a backlog.

// newStore returns a log with the given numbers of appends, records per append, and partitions. A
// record has about 300 bytes.
func newStore(t testing.TB, o segment.Options, appends, records, partitions int) *segment.Store {
	t.Helper()
	o.Generation = 3
	s, err := segment.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})

	next := make([]int64, partitions)
	var frames []segment.Frame
	n := 0
	for i := range appends {
		p := i * 7919 % partitions
		f := segment.Frame{
			Partition: record.PartitionID(p + 1), TS: record.Micros(1791009457501942 + int64(i)*1000), Base: next[p],
			Count: int32(records),
		}

		for range records {
			n++
			m := segment.Message{
				Payload: fmt.Appendf(nil, `{"order":%d,"status":"status %d","total":%d.50,"text":"%0*d"}`,
					n, n%9, n%1000, 220, n),
			}
			m.ID[0], m.ID[9], m.ID[15] = byte(n), byte(n>>8), byte(n>>16)
			if n%3 == 0 {
				m.TxID = fmt.Appendf(nil, "tx-%d", n)
			}
			f.Body = segment.AppendMessage(f.Body, m)
			f.Weight += int32(record.Weight(36, 11, len(m.Payload)))
		}

		next[p] += int64(records)
		frames = append(frames, f)
		if len(frames) == 64 || i == appends-1 {
			if _, _, err := s.Append(1, frames); err != nil {
				t.Fatal(err)
			}
			frames = frames[:0]
		}
	}
	return s
}

// rowsOf lists and sorts the whole store as window k. The store memory-maps its files if k > 0, and
// reads them with system calls if k is 0.
func rowsOf(t testing.TB, s *segment.Store, k uint64) encode.Rows {
	t.Helper()
	list, err := s.View(1).List(context.Background(), record.Beginning, 1<<62)
	if err != nil {
		t.Fatal(err)
	}
	list.K = k
	for i := range list.Partitions {
		list.Partitions[i].Name = fmt.Sprintf("cust-%06d", list.Partitions[i].ID)
	}
	sorted := window.Sort(list)
	return encode.Rows{Appends: sorted, List: &list, Workers: 3,
		Read: func(ctx context.Context, appends []record.Append, into func(int, record.Body) error) error {
			return s.Bodies(ctx, &list, appends, into)
		}}
}

// The bytes of an object do not depend on how its records were read: from memory-mapped files, with
// read calls on the same files, or from an in-memory file system.
func TestMappedAndReadBytes(t *testing.T) {
	rounds.Slow(t)
	appends, seal := rounds.Of(30_000, 3_000), int64(rounds.Of(4<<20, 400<<10))
	const records, partitions = 3, 500
	onDisk := newStore(t, segment.Options{FS: vfs.Default, Dir: t.TempDir(), SealBytes: seal}, appends,
		records, partitions)
	inMemory := newStore(t, segment.Options{FS: vfs.NewMem(), Dir: "segments", SealBytes: seal}, appends,
		records, partitions)
	if n := onDisk.View(1).Tail().Seg; n < 5 {
		t.Fatalf("the log ends in segment %d: too few are sealed", n)
	}

	for _, f := range encode.NewRegistry() {
		var sums []string
		for _, r := range []encode.Rows{rowsOf(t, onDisk, 1), rowsOf(t, onDisk, 0), rowsOf(t, inMemory, 1)} {
			var out bytes.Buffer
			stats, err := f.Encode(t.Context(), &out, r)
			if err != nil || stats.Records != int64(appends*records) || stats.Partitions != partitions {
				t.Fatalf("%s: %+v, %v", f.Ext(), stats, err)
			}
			sum := sha256.Sum256(out.Bytes())
			sums = append(sums, hex.EncodeToString(sum[:8]))
		}

		if sums[0] != sums[1] || sums[0] != sums[2] {
			t.Errorf("%s: mapped, read, in memory: %v", f.Ext(), sums)
		}
	}
}

// Listing and sorting a window allocates at most record.AppendBytes per append and
// record.PartitionBytes per partition, including garbage. The partition names are not counted,
// because a listing shares them with the broker's state.
func TestListingMemory(t *testing.T) {
	const n = 100_000
	s := newStore(t, segment.Options{FS: vfs.Default, Dir: t.TempDir()}, n, 1, n)
	names := make([]string, n+1)
	for i := range names {
		names[i] = fmt.Sprintf("cust-%06d", i)
	}

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	list, err := s.View(1).List(t.Context(), record.Beginning, 1<<62)
	for i := range list.Partitions {
		list.Partitions[i].Name = names[list.Partitions[i].ID]
	}
	sorted := window.Sort(list)
	runtime.ReadMemStats(&after)
	if err != nil || len(sorted) != n || len(list.Partitions) != n {
		t.Fatal(err, len(sorted), len(list.Partitions))
	}

	if cap(list.Partitions) != n {
		t.Errorf("capacity for %d partitions, there are %d", cap(list.Partitions), n)
	}
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > n*(record.AppendBytes+record.PartitionBytes)+
		64<<10 {
		t.Errorf("%d bytes per append and partition, want at most %d + %d",
			allocated/n, record.AppendBytes, record.PartitionBytes)
	}
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkWindow reports the CPU time of three phases: listing, sorting, and reading with
// formatting. Each time is the minimum over all rounds, because other programs disturb the
// measurement.
func BenchmarkWindow(b *testing.B) {
	for _, records := range []int{1, 10, 100} {
		for _, partitions := range []int{100, 100_000} {
			appends := 300_000 / records
			partitions = min(partitions, appends)
			b.Run(fmt.Sprintf("%d/%d", records, partitions), func(b *testing.B) {
				s := newStore(b, segment.Options{FS: vfs.Default, Dir: b.TempDir()}, appends, records, partitions)
				plain, err := encode.NewRegistry().Lookup("jsonl", "none", 0)
				if err != nil {
					b.Fatal(err)
				}
				var lines bytes.Buffer
				if _, err := plain.Encode(b.Context(), &lines, rowsOf(b, s, 1)); err != nil {
					b.Fatal(err)
				}

				list, sort, format := time.Hour, time.Hour, time.Hour
				b.ReportAllocs()
				for b.Loop() {
					start := cpuTime()
					l, err := s.View(1).List(b.Context(), record.Beginning, 1<<62)
					if err != nil {
						b.Fatal(err)
					}
					list = min(list, cpuTime()-start)

					l.K = 1
					for i := range l.Partitions {
						l.Partitions[i].Name = fmt.Sprintf("cust-%06d", l.Partitions[i].ID)
					}
					start = cpuTime()
					sorted := window.Sort(l)
					sort = min(sort, cpuTime()-start)

					r := rowsOf(b, s, 1)
					r.Appends, r.List = sorted, &l
					start = cpuTime()
					if _, err := plain.Encode(b.Context(), io.Discard, r); err != nil {
						b.Fatal(err)
					}
					format = min(format, cpuTime()-start)
				}

				per := func(d time.Duration) float64 { return float64(d.Nanoseconds()) / float64(appends) }
				b.ReportMetric(per(list), "ns-list/append")
				b.ReportMetric(per(sort), "ns-sort/append")
				b.ReportMetric(per(format), "ns-format/append")
				b.ReportMetric(float64(format.Nanoseconds())/float64(lines.Len()), "ns-format/byte")
			})
		}
	}
}
