package encode

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"queen/internal/testutil/decodetest"
	"queen/internal/testutil/rowstest"
	"queen/stages"
	"queen/stages/record"
)

// encodedObject is one object as the stage emits it.
type encodedObject struct {
	info  *stages.Object
	data  []byte
	stats stages.Stats
}

// objectsOf runs a job through the stage and returns its objects.
func objectsOf(t *testing.T, l *testWindow, f Format, layout string, readers int) (all []encodedObject) {
	t.Helper()
	j := newJob(l, f)
	j.Intent.Layout = layout
	s := newStage(t, l, &stages.ChunkPool{})
	s.workers = func(*stages.Job) int { return readers }

	ended := false
	cur := encodedObject{}
	err := s.Do(t.Context(), j, func(c stages.Chunk) error {
		if c.Job != j || ended || (c.EndOfObject && c.EndOfJob) || (cur.data != nil && c.Object != cur.info) {
			t.Errorf("chunk of %+v, cut %v, end %v, after the end: %v", c.Object, c.EndOfObject, c.EndOfJob, ended)
		}
		cur.info, cur.data, ended = c.Object, append(cur.data, c.Data...), c.EndOfJob
		c.Release()

		if c.EndOfJob && len(c.Data) == 0 && c.Object == nil && layout != "merged" {
			return nil
		}
		if c.EndOfObject || c.EndOfJob {
			cur.stats = c.Stats
			all = append(all, cur)
			cur = encodedObject{}
		}
		return nil
	})
	if err != nil || !ended {
		t.Fatal(err, ended)
	}
	return all
}

// randomWindow returns a window of random partitions. Some of the partitions are deleted and
// created again during the window.
func randomWindow(seed uint64) *testWindow {
	r := rand.New(rand.NewPCG(seed, 7))
	l := &testWindow{}
	id := record.PartitionID(1 + r.IntN(5))
	names := []string{"", "a", "a b", "a-b", "a~", "a/b", "ключ", "é", "e\u0301", "\x00", "a\"", "zz"}
	ts := record.Micros(1791007200000000)

	for _, name := range names[:r.IntN(len(names)+1)] {
		for range 1 + r.IntN(3) { // how often a partition of this name is created
			id++
			base := int64(0)
			if r.IntN(2) == 0 {
				base = r.Int64N(1 << 40)
			}

			for range 1 + r.IntN(4) {
				ts += record.Micros(1 + r.IntN(3_000_000))
				var records []record.Record
				for range 1 + r.IntN(5) {
					txID := fmt.Sprint("tx", r.Uint64())
					records = append(records, testRecord(txID, fmt.Sprintf(`{"n":%d}`, r.Uint64())))
				}
				l.add(id, name, ts, base, records...)
				base += int64(len(records) + r.IntN(3))
			}
		}
	}

	slices.SortStableFunc(l.bodies, func(a, b rowstest.Append) int {
		return cmp.Compare(l.names[a.H.Partition], l.names[b.H.Partition])
	})
	return l
}

// Both layouts have the same records in the same order. In the per-partition layout, each object
// has the records of only one partition, and reports their offset range. The output does not depend
// on the number of cores or readers.
func TestLayoutsContainSameRecords(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for seed := range uint64(25) {
		l := randomWindow(seed)
		for _, f := range formats(t) {
			runtime.GOMAXPROCS(1)
			merged, perPartition := objectsOf(t, l, f, "merged", 1), objectsOf(t, l, f, "per-partition", 1)

			runtime.GOMAXPROCS(8)
			for name, want := range map[string][]encodedObject{"merged": merged, "per-partition": perPartition} {
				got := objectsOf(t, l, f, name, 4)
				if !slices.EqualFunc(got, want, func(a, b encodedObject) bool {
					return bytes.Equal(a.data, b.data) && reflect.DeepEqual(a.stats, b.stats)
				}) {
					t.Errorf("seed %d, %s, %s: output differs with 8 cores and 4 readers", seed, f.Ext(), name)
				}
			}
			compareLayouts(t, fmt.Sprintf("seed %d, %s", seed, f.Ext()), f, merged, perPartition)
		}
	}
}

func compareLayouts(t *testing.T, what string, f Format, merged, perPartition []encodedObject) {
	t.Helper()
	if len(merged) != 1 || merged[0].info != nil {
		t.Fatalf("%s: merged into %d objects", what, len(merged))
	}

	want := collect(t, decodetest.Decode(f, bytes.NewReader(merged[0].data)))
	var got []decodetest.Row
	sum := stages.Stats{}
	last := ""
	for i, o := range perPartition {
		rows := collect(t, decodetest.Decode(f, bytes.NewReader(o.data)))
		got = append(got, rows...)
		if i > 0 && o.info.Partition <= last {
			t.Errorf("%s: partition %q sorted after %q", what, o.info.Partition, last)
		}
		last = o.info.Partition

		low, high := rows[0].Offset, rows[0].Offset
		for _, r := range rows {
			low, high = min(low, r.Offset), max(high, r.Offset)
			if r.Partition != last {
				t.Errorf("%s: a record of %q in the object of %q", what, r.Partition, last)
			}
		}
		if *o.info != (stages.Object{Partition: last, First: low, Last: high}) || o.stats.Records != int64(len(rows)) ||
			o.stats.Partitions != 1 {
			t.Errorf("%s: object %+v, stats %+v: its offsets are %d to %d, its records %d",
				what, o.info, o.stats, low, high, len(rows))
		}

		if i == 0 {
			sum.MinTS, sum.MaxTS = o.stats.MinTS, o.stats.MaxTS
		}
		sum = stages.Stats{Records: sum.Records + o.stats.Records, Partitions: sum.Partitions + 1,
			MinTS: min(sum.MinTS, o.stats.MinTS), MaxTS: max(sum.MaxTS, o.stats.MaxTS)}
	}

	if (len(want) > 0 && !reflect.DeepEqual(sum, merged[0].stats)) || (len(want) == 0 && len(perPartition) != 0) {
		t.Errorf("%s: sums %+v, merged %+v, %d objects", what, sum, merged[0].stats, len(perPartition))
	}
	if !slices.EqualFunc(got, want, func(a, b decodetest.Row) bool {
		return a.Partition == b.Partition && a.Offset == b.Offset && a.TxID == b.TxID && a.TS == b.TS &&
			bytes.Equal(a.Payload, b.Payload)
	}) {
		t.Errorf("%s: %d records in objects of their own, %d merged: not the same", what, len(got), len(want))
	}
}

// recordingFormat records the listings that it is asked to encode.
type recordingFormat struct {
	Format
	listings []record.Listing
}

func (s *recordingFormat) Encode(ctx context.Context, w io.Writer, r Rows) (stages.Stats, error) {
	s.listings = append(s.listings, *r.List)
	return s.Format.Encode(ctx, w, r)
}

// In the per-partition layout, the format gets a separate listing for each object. That listing
// must equal the listing of a window with only that partition, including the totals.
func TestObjectListingHasOnlyItsPartition(t *testing.T) {
	for seed := range uint64(25) {
		l := randomWindow(seed)
		f, _ := Lookup("jsonl", "none")
		s := &recordingFormat{Format: f}
		j := newJob(l, f)
		j.Intent.Layout = "per-partition"

		read := func(
			ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
		) error {
			return l.read(ctx, appends, func(i int, b record.Body) error {
				if id := list.Partitions[appends[i].Partition].ID; id != b.Header().Partition {
					t.Errorf("seed %d: an append of partition %d is read as one of %d", seed, b.Header().Partition, id)
				}
				return into(i, b)
			})
		}

		st := New(Registry{s}, read, func(*stages.Job) int { return 2 },
			&stages.ChunkPool{}, record.DefaultTenant)
		if err := st.Do(t.Context(), j, func(c stages.Chunk) error { c.Release(); return nil }); err != nil {
			t.Fatal(err)
		}

		for _, list := range s.listings {
			single := &testWindow{names: l.names}
			for _, b := range l.bodies {
				if l.names[b.H.Partition] == list.Partitions[0].Name {
					single.bodies = append(single.bodies, b)
				}
			}

			want := single.listing()
			if list.Records != want.Records || list.Weight != want.Weight || list.MinTS != want.MinTS ||
				list.MaxTS != want.MaxTS || !slices.Equal(list.Partitions, want.Partitions) ||
				len(list.Appends) != len(want.Appends) {
				t.Errorf("seed %d, partition %q: got %+v, want %+v", seed, list.Partitions[0].Name, list, want)
			}
		}
	}
}

// An intent may name a layout from a later version of Queen. The stage fails before it reads any
// record, and the error names the layout.
func TestUnknownLayout(t *testing.T) {
	l := edgeCaseWindow()
	f, _ := Lookup("jsonl", "gzip")
	j := newJob(l, f)
	j.Intent.Layout = "by-hour"
	read := func(context.Context, *record.Listing, []record.Append, func(int, record.Body) error) error {
		t.Error("a body was read")
		return nil
	}
	var unknown *UnknownError
	err := New(NewRegistry(), read, oneReader, &stages.ChunkPool{}, record.DefaultTenant).Do(t.Context(), j, nil)
	if !errors.As(err, &unknown) || unknown.Layout != "by-hour" {
		t.Error(err)
	}
}

// measureObject reads the appends of an object to find its offset range. The window fails if that
// read returns too few appends, or a wrong append.
func TestMeasureRejectsIncompleteReads(t *testing.T) {
	l := edgeCaseWindow()
	f, _ := Lookup("jsonl", "none")
	for name, change := range map[string]func(appends []record.Append) []record.Append{
		"short": func(appends []record.Append) []record.Append { return appends[:len(appends)-1] },
		"other": func(appends []record.Append) []record.Append {
			return append([]record.Append{{Off: uint32(len(l.bodies) - 1 - int(appends[0].Off))}}, appends[1:]...)
		},
	} {
		j := newJob(l, f)
		j.Intent.Layout = "per-partition"
		read := func(
			ctx context.Context, _ *record.Listing, appends []record.Append, into func(int, record.Body) error,
		) error {
			return l.read(ctx, change(appends), into)
		}

		err := New(NewRegistry(), read, oneReader, &stages.ChunkPool{}, record.DefaultTenant).
			Do(t.Context(), j, func(c stages.Chunk) error {
				c.Release()
				return nil
			})
		if !errors.Is(err, record.ErrCorrupt) || !strings.Contains(err.Error(), "measure partition") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
