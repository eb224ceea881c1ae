package segment

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/internal/base/durable"
	"queen/internal/testutil/hostile"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const summaryDir = "data/segments/0000000000000001"

// fillSegments gives queue 1 of a new store this many sealed segments of 100 appends or more.
func fillSegments(t *testing.T, disk vfs.FS, seed uint64, segments int) (*Store, Tail) {
	t.Helper()
	s := openStore(t, disk, 30_000)
	if err := s.Reconcile(); err != nil {
		t.Fatal(err)
	}
	gen := newFrameGenerator(seed, 40)
	for {
		_, tail, err := s.Append(1, gen.batch(20))
		if err != nil {
			t.Fatal(err)
		}
		if tail.Seg > uint32(segments) {
			return s, tail
		}
	}
}

// describeLog returns the results of every kind of search in queue 1.
func describeLog(t *testing.T, s *Store) string {
	t.Helper()
	var out strings.Builder
	add := func(results ...any) {
		if err, failed := results[len(results)-1].(error); failed {
			t.Fatal(err)
		}
		fmt.Fprintln(&out, results...)
	}

	v := s.View(1)
	add(v.Size(), v.IndexSize(), v.MaxWeight())
	for h, err := range v.HeadersBackward(1050, maxTimestamp) {
		add(h, err)
	}
	for h, err := range v.After(Tail{Seg: 1, Len: 9000}) {
		add(h, err)
	}
	for p := range record.PartitionID(42) {
		add(v.Find(p*257+1, 7))
		add(v.FirstReaching(p*257+1, 0, 0, 500, new(100)))
		add(v.OldestTimestamp(record.Micros(1000 + 7*p)))
	}
	return out.String()
}

func reopen(t *testing.T, disk vfs.FS, tail Tail) *Store {
	t.Helper()
	s := openStore(t, disk, 30_000)
	if err := s.recoverQueue(1, tail); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestMissingStaleOrDamagedSummaryChangesNoResult(t *testing.T) {
	disk, other := vfs.NewMem(), vfs.NewMem()
	s, tail := fillSegments(t, disk, 1, 3)
	fillSegments(t, other, 2, 3)
	want := describeLog(t, s)

	path := summaryDir + "/" + summaryName(2)
	good := readIfPossible(disk, path)
	contents := [][]byte{
		nil, {}, good[:len(good)/2], good[:len(good)-1], append(slices.Clone(good), 0),
		readIfPossible(other, path), readIfPossible(disk, summaryDir+"/"+summaryName(1)),
	}
	for bit := 0; bit < 8*len(good); bit += rounds.Of(7, 199) {
		contents = append(contents, hostile.Flip(good, uint32(bit)))
	}

	for i, content := range contents {
		for _, running := range []bool{false, true} {
			if running {
				s = reopen(t, disk, tail)
			}
			err := disk.RemoveAll(path)
			if content != nil && err == nil {
				err = durable.WriteFile(disk, summaryDir, summaryName(2), content)
			}
			if err != nil {
				t.Fatal(err)
			}

			if !running {
				s = reopen(t, disk, tail)
			}
			if describeLog(t, s) != want {
				t.Fatalf("content %d, running %v: the results have changed", i, running)
			}
		}
	}

	reopen(t, disk, tail)
	if !slices.Equal(readIfPossible(disk, path), good) {
		t.Error("startup has not written the summary again")
	}
}

func TestStartupReadsOnlyTheHeadersOfIndexes(t *testing.T) {
	disk := vfs.NewMem()
	s, tail := fillSegments(t, disk, 1, 3)
	want := describeLog(t, s)

	for seg := uint32(1); seg <= 3; seg++ { // reading any entry would show this damage
		index := readIfPossible(disk, summaryDir+"/"+indexName(seg))
		clear(index[indexHeaderLen:])
		if err := durable.WriteFile(disk, summaryDir, indexName(seg), index); err != nil {
			t.Fatal(err)
		}
	}

	s = reopen(t, disk, tail)
	for _, sealed := range s.View(1).sealed {
		if sealed.tables.Load() != nil {
			t.Errorf("startup has loaded the tables of segment %d", sealed.seg)
		}
	}
	if describeLog(t, s) != want {
		t.Error("the readers have not rebuilt the indexes")
	}
}

func TestTablesInMemoryAreLimited(t *testing.T) {
	disk := vfs.NewMem()
	s, tail := fillSegments(t, disk, 1, 8)
	want := describeLog(t, s)
	s = reopen(t, disk, tail)
	s.tables.limit = 1000
	if describeLog(t, s) != want {
		t.Error("the results have changed")
	}
	loaded := slices.DeleteFunc(slices.Clone(s.View(1).sealed), func(x *sealedSegment) bool {
		return x.tables.Load() == nil
	})
	if len(loaded) == 0 || len(loaded) > 3 {
		t.Errorf("%d of 8 segments have their tables", len(loaded))
	}
}

func TestSummaryThatCannotBeWrittenFailsNoAppend(t *testing.T) {
	var failures atomic.Int32
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, summaryExt) {
			failures.Add(1)
			return errorfs.ErrInjected
		}
		return nil
	}))
	s, _ := fillSegments(t, disk, 1, 3)
	intact, _ := fillSegments(t, vfs.NewMem(), 1, 3)
	if failures.Load() != 3 || describeLog(t, s) != describeLog(t, intact) {
		t.Errorf("after %d failed writes, the results differ", failures.Load())
	}
}
