package segment

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

const maxMicros = record.Micros(math.MaxInt64)

// frameGenerator generates frames (appends to be stored) as the state machine would: timestamps
// never decrease, and the offsets of a partition are contiguous.
type frameGenerator struct {
	rng        *rand.Rand
	partitions int
	now        record.Micros
	next       map[record.PartitionID]int64
	serial     uint64
}

func newFrameGenerator(seed uint64, partitions int) *frameGenerator {
	return &frameGenerator{
		rng:        rand.New(rand.NewPCG(seed, 1)),
		partitions: partitions,
		now:        1000,
		next:       make(map[record.PartitionID]int64),
	}
}

func (gen *frameGenerator) frame(payload int) Frame {
	p := record.PartitionID(gen.rng.IntN(gen.partitions)*257 + 1)
	f := Frame{
		Partition: p, TS: gen.now, Base: gen.next[p], Count: int32(1 + gen.rng.IntN(4)), Flags: uint32(gen.rng.IntN(4)),
	}

	for range f.Count {
		gen.serial++
		f.MaxTime = int64(gen.serial)
		msg := Message{Payload: bytes.Repeat([]byte{byte('a' + gen.serial%26)}, gen.rng.IntN(payload+1))}
		binary.BigEndian.PutUint64(msg.ID[8:], gen.serial)
		if gen.rng.IntN(2) == 0 {
			msg.TxID = fmt.Appendf(nil, "tx-%d", gen.serial)
		}
		if gen.rng.IntN(4) == 0 {
			msg.Trace = bytes.Repeat([]byte{7}, 16)
		}
		if gen.rng.IntN(4) == 0 {
			msg.Producer = []byte("me")
		}

		f.Body = AppendMessage(f.Body, msg)
		f.Weight += int32(record.Weight(len(msg.TxID), 1, len(msg.Payload)))
	}

	gen.next[p] += int64(f.Count)
	return f
}

// batch returns one to three frames for one call of Append. Consecutive frames may share a
// timestamp.
func (gen *frameGenerator) batch(payload int) []Frame {
	var fs []Frame
	for range 1 + gen.rng.IntN(3) {
		fs = append(fs, gen.frame(payload))
		gen.now += record.Micros(gen.rng.IntN(2))
	}
	gen.now += record.Micros(gen.rng.IntN(3))
	return fs
}

func openStore(t testing.TB, fsys vfs.FS, seal int64) *Store {
	t.Helper()
	s, err := Open(Options{FS: fsys, Dir: "data/segments", SealBytes: seal, Generation: 9})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// recoverQueue runs the whole startup recovery for one queue.
func (s *Store) recoverQueue(q record.QueueID, to Tail) error {
	if err := s.Attach(q, to, nil, s.fileLengths(q, to)); err != nil {
		return err
	}
	return s.Reconcile()
}

// fileLengths returns the sizes of the segment files before a tail. They stand in for the lengths that
// the state stores.
func (s *Store) fileLengths(q record.QueueID, tail Tail) map[uint32]int64 {
	lengths := map[uint32]int64{}
	for seg := uint32(1); seg < tail.Seg; seg++ {
		path, _ := s.Paths(ID{Queue: q, Seg: seg})
		if info, err := s.opts.FS.Stat(path); err == nil {
			lengths[seg] = info.Size()
		}
	}
	return lengths
}

func mustAppend(t testing.TB, s *Store, q record.QueueID, fs []Frame) Tail {
	t.Helper()
	refs, tail, err := s.Append(q, fs)
	if err != nil {
		t.Fatal(err)
	}
	if len(refs) != len(fs) {
		t.Fatalf("%d refs for %d frames", len(refs), len(fs))
	}
	return tail
}

func mustSync(t testing.TB, s *Store) {
	t.Helper()
	if err := s.Sync(); err != nil {
		t.Fatal(err)
	}
}

func collectHeaders(it func(func(record.Header, error) bool)) ([]record.Header, error) {
	var hs []record.Header
	for h, err := range it {
		if err != nil {
			return hs, err
		}
		hs = append(hs, h)
	}
	return hs, nil
}

var errWrongData = errors.New("wrong data returned without an error")

// compareHeader returns an error if a header does not match the frame that was appended.
func compareHeader(h record.Header, f Frame) error {
	if h.TS != f.TS || h.Partition != f.Partition || h.Base != f.Base || h.Count != f.Count || h.Weight != f.Weight ||
		h.Flags != f.Flags {
		return fmt.Errorf("%w: header %+v for %+v", errWrongData, h, f)
	}
	return nil
}

func compareBody(b record.Body, f Frame) error {
	offset := f.Base
	next := Messages(f.Body)
	var want []Message
	for m, err := range next {
		if err != nil {
			return err
		}
		want = append(want, m)
	}

	i := 0
	for r, err := range b.Records() {
		if err != nil {
			return err
		}
		if i >= len(want) || r.Offset != offset || !bytes.Equal(r.TxID, TxText(want[i], nil)) ||
			!bytes.Equal(r.Payload, want[i].Payload) {
			return fmt.Errorf("%w: record %d of %+v", errWrongData, i, b.Header())
		}
		i++
		offset++
	}

	if i != len(want) {
		return fmt.Errorf("%w: %d records of %d", errWrongData, i, len(want))
	}
	return nil
}

// verifyView reads a queue with Headers, After, List, Bodies and Find, and compares the results
// with what was appended. The error wraps errWrongData if wrong data was returned.
func verifyView(v View, q record.QueueID, want []Frame) error {
	hs, err := collectHeaders(v.Headers(record.Beginning, maxMicros))
	if err != nil {
		return err
	}
	if len(hs) != len(want) {
		return fmt.Errorf("%w: %d headers of %d", errWrongData, len(hs), len(want))
	}
	for i, h := range hs {
		if err := compareHeader(h, want[i]); err != nil {
			return err
		}
	}

	after, err := collectHeaders(v.After(Tail{}))
	if err != nil {
		return err
	}
	if !slices.Equal(hs, after) {
		return fmt.Errorf("%w: After differs from Headers", errWrongData)
	}

	list, err := v.List(context.Background(), record.Beginning, maxMicros)
	if err != nil {
		return err
	}
	if err := compareListing(list, hs); err != nil {
		return err
	}

	seen := 0
	err = v.store.Bodies(context.Background(), &list, list.Appends, func(i int, b record.Body) error {
		seen++
		if b.Header() != hs[i] {
			return fmt.Errorf("%w: body %d has header %+v, want %+v", errWrongData, i, b.Header(), hs[i])
		}
		return compareBody(b, want[i])
	})
	if err != nil {
		return err
	}
	if seen != len(want) {
		return fmt.Errorf("%w: %d bodies of %d", errWrongData, seen, len(want))
	}
	return verifyFind(v, want)
}

// compareListing returns an error if a listing does not match its headers.
func compareListing(l record.Listing, hs []record.Header) error {
	want := NewListing(l.Queue, hs)
	if len(hs) == 0 {
		want.Gen = l.Gen
	}
	if l.Queue != want.Queue || l.Gen != want.Gen || !slices.Equal(l.Appends, want.Appends) ||
		!slices.Equal(l.Partitions, want.Partitions) {
		return fmt.Errorf("%w: listing %+v, want %+v", errWrongData, l, want)
	}

	for i, a := range l.Appends {
		h := hs[i]
		if (record.Ref{Gen: l.Gen, Seg: a.Seg, Off: a.Off, Len: a.Len}) != h.Ref ||
			l.Partitions[a.Partition].ID != h.Partition {
			return fmt.Errorf("%w: append %d is %+v, its header %+v", errWrongData, i, a, h)
		}
		l.Records -= int64(h.Count)
		l.Weight -= int64(h.Weight)
	}

	if n := len(hs); l.Records != 0 || l.Weight != 0 || (n > 0 && (l.MinTS != hs[0].TS || l.MaxTS != hs[n-1].TS)) {
		return fmt.Errorf("%w: wrong totals or time range in the listing", errWrongData)
	}
	return nil
}

func verifyFind(v View, want []Frame) error {
	for _, f := range want {
		h, ok, err := v.Find(f.Partition, f.Base+int64(f.Count)-1)
		if err != nil {
			return err
		}
		if !ok {
			return fmt.Errorf("%w: %d/%d not found", errWrongData, f.Partition, f.Base)
		}
		if err := compareHeader(h, f); err != nil {
			return err
		}
	}
	return nil
}

func requireFrames(t testing.TB, s *Store, q record.QueueID, want []Frame) {
	t.Helper()
	if err := verifyView(s.View(q), q, want); err != nil {
		t.Fatal(err)
	}
}

// Messages yields the records of an uncompressed block, and ends with the first error.
func Messages(block []byte) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		for rest := block; len(rest) > 0; {
			m, after, err := NextMessage(rest)
			if err != nil {
				yield(Message{}, fmt.Errorf("record block at byte %d: %w: %w",
					len(block)-len(rest), err, record.ErrCorrupt))
				return
			}
			if !yield(m, nil) {
				return
			}
			rest = after
		}
	}
}
