package window

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// randomListing returns n appends in timestamp order, spread over the given number of partitions.
// In every ten partitions, two share a name, as if a partition had been deleted and recreated. Each
// append has a unique Checksum, which identifies it after the sort.
func randomListing(rng *rand.Rand, n, parts int) record.Listing {
	l := record.Listing{K: 1, Partitions: make([]record.Partition, parts)}
	for i := range l.Partitions {
		name := i * 7919
		if i%10 == 1 {
			name = (i - 1) * 7919
		}
		l.Partitions[i] = record.Partition{ID: record.PartitionID(parts - i), Name: fmt.Sprintf("p-%x", name)}
	}
	for i := range n {
		l.Appends = append(l.Appends, record.Append{
			Partition: uint32(rng.IntN(parts)), Seg: uint32(i / 1000), Off: uint32(i % 1000), Len: 1,
			Checksum: uint32(i),
		})
	}
	return l
}

func clone(l record.Listing) record.Listing {
	l.Appends, l.Partitions = slices.Clone(l.Appends), slices.Clone(l.Partitions)
	return l
}

// referenceSort returns the expected result of Sort, computed by comparing names.
func referenceSort(l record.Listing) record.Listing {
	l = clone(l)
	original := slices.Clone(l.Partitions)
	slices.SortStableFunc(l.Appends, func(a, b record.Append) int {
		return cmp.Or(cmp.Compare(original[a.Partition].Name, original[b.Partition].Name), compareLogOrder(a, b))
	})
	slices.SortFunc(l.Partitions, func(a, b record.Partition) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	for i := range l.Appends {
		l.Appends[i].Partition = uint32(slices.Index(l.Partitions, original[l.Appends[i].Partition]))
	}
	return l
}

func TestSort(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for _, n := range []int{0, 1, 2, 17, 5000} {
		for _, parts := range []int{1, 3, 300} {
			l := randomListing(rng, n, parts)
			want := referenceSort(l)
			shuffled := clone(l)
			rng.Shuffle(n, func(i, j int) {
				shuffled.Appends[i], shuffled.Appends[j] = shuffled.Appends[j], shuffled.Appends[i]
			})

			for what, l := range map[string]record.Listing{"in timestamp order": l, "in any order": shuffled} {
				if d := gocmp.Diff(want.Appends, Sort(l)); d != "" {
					t.Errorf("%d appends %s, %d partitions: %s", n, what, parts, d)
				}
				if d := gocmp.Diff(want.Partitions, l.Partitions); d != "" {
					t.Errorf("%d appends %s, %d partitions: the table: %s", n, what, parts, d)
				}
			}
		}
	}
}

// Names are compared as bytes. The appends of a deleted and recreated partition are sorted as if
// they belonged to one partition.
func TestSortNames(t *testing.T) {
	for prefix, want := range map[string]string{
		"": " 7, B 6, a 2, a\x00 9, b 1, b 3, b 5, b 8, bb 10, ä 4, ",
		"12345-": "12345- 7, 12345-B 6, 12345-a 2, 12345-a\x00 9, 12345-b 1, 12345-b 3, 12345-b 5, 12345-b 8, " +
			"12345-bb 10, 12345-ä 4, ",
	} {
		l := record.Listing{
			Partitions: []record.Partition{
				{ID: 9, Name: "b"}, {ID: 2, Name: "a"}, {ID: 3, Name: "b"}, {ID: 4, Name: "B"}, {ID: 5, Name: "ä"},
				{ID: 6, Name: ""}, {ID: 7, Name: "bb"}, {ID: 8, Name: "a\x00"},
			},
		}
		for i := range l.Partitions {
			l.Partitions[i].Name = prefix + l.Partitions[i].Name
		}
		for i, part := range []uint32{0, 1, 2, 4, 0, 3, 5, 2, 7, 6} {
			l.Appends = append(l.Appends, record.Append{Partition: part, Off: uint32(i + 1)})
		}

		var got string
		for _, a := range Sort(l) {
			got += fmt.Sprintf("%s %d, ", l.Partitions[a.Partition].Name, a.Off)
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// Sort compares the first eight bytes of the names first. It must also order names that are equal
// in those bytes, and names that are shorter.
func TestSortLongNames(t *testing.T) {
	l := record.Listing{}
	for i, name := range []string{"aaaaaaaaaaz", "b", "aaaaaaaaaay", "aaaaaaaa", "aaaaaaaa\x00", "aaaaaaa", ""} {
		l.Partitions = append(l.Partitions, record.Partition{ID: record.PartitionID(i), Name: name})
		l.Appends = append(l.Appends, record.Append{Partition: uint32(i), Off: uint32(i)})
	}
	var got []string
	for _, a := range Sort(l) {
		got = append(got, l.Partitions[a.Partition].Name)
	}
	want := []string{"", "aaaaaaa", "aaaaaaaa", "aaaaaaaa\x00", "aaaaaaaaaay", "aaaaaaaaaaz", "b"}
	if !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}

// Names of any bytes and lengths are sorted correctly, even if many names are equal.
func TestSortRandomNames(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for _, prefix := range []string{"", "customer-"} {
		for range 50 {
			l := record.Listing{}
			for i := range 300 {
				name := make([]byte, rng.IntN(12))
				for j := range name {
					name[j] = []byte{0, 1, 'a', 0x80, 0xff}[rng.IntN(5)]
				}
				l.Partitions = append(l.Partitions, record.Partition{
					ID: record.PartitionID(i), Name: prefix + string(name),
				})
				l.Appends = append(l.Appends, record.Append{Partition: uint32(i), Off: uint32(i)})
			}

			want := referenceSort(l)
			if d := gocmp.Diff(want.Appends, Sort(l)); d != "" {
				t.Fatal(d)
			}
			if d := gocmp.Diff(want.Partitions, l.Partitions); d != "" {
				t.Fatal(d)
			}
		}
	}
}

// Besides the listing, Sort takes 4 bytes per append, as record.AppendBytes says.
func TestSortScratch(t *testing.T) {
	rounds.Slow(t)
	const appends, parts = 1 << 20, 10
	l := randomListing(rand.New(rand.NewPCG(1, 2)), appends, parts)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	Sort(l)
	runtime.ReadMemStats(&after)
	used := after.TotalAlloc - before.TotalAlloc
	if used > 4*appends+64<<10 {
		t.Errorf("%d bytes for %d appends", used, appends)
	}
}

func BenchmarkSort(b *testing.B) {
	for _, appends := range []int{300_000, 2_000_000} {
		for _, parts := range []int{100, 100_000} {
			b.Run(fmt.Sprintf("%d/%d", appends, parts), func(b *testing.B) {
				l := randomListing(rand.New(rand.NewPCG(1, 2)), appends, parts)
				work := clone(l)
				b.ReportAllocs()
				for b.Loop() {
					b.StopTimer()
					copy(work.Appends, l.Appends)
					copy(work.Partitions, l.Partitions)
					b.StartTimer()
					Sort(work)
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(appends), "ns/append")
			})
		}
	}
}
