package segment

import (
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

// An append in a listing takes as much memory as the sink's budget assumes.
func TestAppendSizeMatchesBudget(t *testing.T) {
	if n := unsafe.Sizeof(record.Append{}); n+4 != record.AppendBytes {
		t.Errorf("an append takes %d bytes, and 4 more while it is sorted: AppendBytes is %d", n, record.AppendBytes)
	}
}

// The partitions of a listing take no more memory than the sink's budget assumes, even if their IDs
// are so far apart that partitionMap needs a Go map. The test measures that map and
// Listing.Partitions together.
func TestPartitionSizeFitsBudget(t *testing.T) {
	if n := unsafe.Sizeof(record.Partition{}); n >= record.PartitionBytes {
		t.Errorf("a partition takes %d bytes: PartitionBytes is %d", n, record.PartitionBytes)
	}

	for _, n := range []int{20_000, 50_000, 100_000, 160_000, 230_000} {
		heap := func() int64 {
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			return int64(m.HeapAlloc)
		}

		l := newListingBuilder(1, 1, n)
		before := heap()
		var e []byte
		for i := range n {
			e = appendEntry(e[:0], frameHeader{partition: record.PartitionID(i * 1000), count: 1}, 0, frameHeaderLen+5)
			l.add(1, e)
		}
		list := l.finish()
		held := heap() - before

		if len(list.Partitions) != n || l.seen.sparse == nil ||
			list.Partitions[n-1].ID != record.PartitionID((n-1)*1000) {
			t.Fatal(len(list.Partitions), l.seen.sparse == nil)
		}
		if held > int64(n)*record.PartitionBytes {
			t.Errorf("%d partitions take %d bytes each, budget is %d", n, held/int64(n), record.PartitionBytes)
		}
		runtime.KeepAlive(l)
		runtime.KeepAlive(list)
	}
}

// For any range of timestamps, List must return the same appends as Headers. List must allocate its
// slice once, with little capacity to spare.
func TestListMatchesHeadersForAnyRange(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 20_000)
	gen := newFrameGenerator(3, 50)
	var timestamps []record.Micros
	var all []Frame
	for range 900 {
		fs := gen.batch(30)
		all = append(all, fs...)
		timestamps = append(timestamps, fs[0].TS)
		mustAppend(t, s, 1, fs)
	}

	v := s.View(1)
	if v.Tail().Seg < 4 {
		t.Fatal(v.Tail())
	}

	rng := rand.New(rand.NewPCG(5, 6))
	randomTS := func() record.Micros { return timestamps[rng.IntN(len(timestamps))] + record.Micros(rng.IntN(2)) }
	ranges := [][2]record.Micros{{record.Beginning, maxMicros}, {record.Beginning, 0}, {maxMicros, maxMicros}, {5, 4}}
	for range 300 {
		ranges = append(ranges, [2]record.Micros{randomTS(), randomTS()})
	}

	for _, r := range ranges {
		hs, err := collectHeaders(v.Headers(r[0], r[1]))
		if err != nil {
			t.Fatal(err)
		}
		in := slices.DeleteFunc(slices.Clone(all), func(f Frame) bool { return f.TS < r[0] || f.TS >= r[1] })
		if len(hs) != len(in) {
			t.Fatalf("[%d, %d): %d headers of %d", r[0], r[1], len(hs), len(in))
		}
		for i, h := range hs {
			if err := compareHeader(h, in[i]); err != nil {
				t.Fatalf("[%d, %d): %v", r[0], r[1], err)
			}
		}

		list, err := v.List(t.Context(), r[0], r[1])
		if err != nil {
			t.Fatal(err)
		}
		if err := compareListing(list, hs); err != nil {
			t.Fatalf("[%d, %d): %v", r[0], r[1], err)
		}
		if capacity := v.estimateCount(r[0], r[1]); cap(list.Appends) != capacity || capacity > len(hs)+4*chunkEntries {
			t.Errorf("[%d, %d): %d appends, capacity %d, estimate %d",
				r[0], r[1], len(hs), cap(list.Appends), capacity)
		}
	}
}

// bodyLen is the inverse of frameLen.
func TestBodyLen(t *testing.T) {
	for _, n := range []int{
		1, 2, blockLen - 1, blockLen, blockLen + 1, blockLen + 4, 2*blockLen - 1, 2 * blockLen, 2*blockLen + 1,
		77*blockLen - 3, maxBodyLen - 1, maxBodyLen,
	} {
		if got := bodyLen(uint32(frameLen(n))); int(got) != n {
			t.Errorf("bodyLen(frameLen(%d)) = %d", n, got)
		}
	}
}

// Each ID maps to the value that was set, whatever the IDs are, and the partitionMap's slice never
// exceeds its limit.
func TestPartitionMapMatchesBuiltinMap(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 8))
	for name, next := range map[string]func(i int) record.PartitionID{
		"rising":  func(i int) record.PartitionID { return record.PartitionID(1000 + i) },
		"falling": func(i int) record.PartitionID { return record.PartitionID(2000 - i) },
		"to zero": func(i int) record.PartitionID { return record.PartitionID(max(0, 30-i)) },
		"near":    func(int) record.PartitionID { return record.PartitionID(rng.IntN(3000) + 5) },
		"far":     func(int) record.PartitionID { return record.PartitionID(rng.Uint64()) },
		"ends": func(i int) record.PartitionID {
			return []record.PartitionID{math.MaxUint64, 0, math.MaxInt64, 1, math.MaxInt64 + 1}[i%5]
		},
	} {
		for _, limit := range []uint64{1, 10, 64, 5000} {
			p, want := partitionMap{limit: limit}, map[record.PartitionID]uint32{}
			for i := range 1000 {
				id := next(i)
				at, ok := p.get(id)
				if n, exists := want[id]; ok != exists || (ok && at != n) {
					t.Fatalf("%s, limit %d: id %d is at %d, %v, want %d, %v", name, limit, id, at, ok, n, exists)
				}
				if !ok {
					p.set(id, uint32(len(want)))
					want[id] = uint32(len(want))
				}
				if uint64(len(p.table)) > limit {
					t.Fatalf("%s: table length %d exceeds limit %d", name, len(p.table), limit)
				}
			}

			if far := name == "far" || name == "ends"; (far && p.sparse == nil) ||
				(!far && limit == 5000 && p.sparse != nil) {
				t.Errorf("%s, limit %d: uses map = %v", name, limit, p.sparse != nil)
			}
			for id, n := range want {
				if at, ok := p.get(id); !ok || at != n {
					t.Fatalf("%s, limit %d: id %d is at %d, %v, want %d", name, limit, id, at, ok, n)
				}
			}
		}
	}
}

func BenchmarkList(b *testing.B) {
	const n = 600_000
	s, _ := benchStore(b, 1, n)
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		list, err := s.View(1).List(b.Context(), 0, maxMicros)
		if err != nil || len(list.Appends) != n {
			b.Fatal(err, len(list.Appends))
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/n, "ns/append")
}
