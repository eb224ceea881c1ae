package segment

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// blockOf returns a block with one record for each payload.
func blockOf(payloads [][]byte) (block []byte) {
	for _, p := range payloads {
		block = AppendMessage(block, Message{ID: testID, Payload: p})
	}
	return block
}

func events(n int) (payloads [][]byte) {
	for i := range n {
		payloads = append(payloads, fmt.Appendf(nil, `{"event":"page_view","number":%d,"path":"/products/shoes"}`, i))
	}
	return payloads
}

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func mustCompress(t testing.TB, block []byte) []byte {
	t.Helper()
	block = slices.Clone(block)
	n, ok := Compress(block, nil)
	if !ok {
		t.Fatalf("a block of %d bytes was not compressed", len(block))
	}
	return block[:n]
}

// readBlock returns copies of the payloads from the record with the index first on.
func readBlock(block []byte, flags uint32, count, first int) (payloads [][]byte, err error) {
	var r BlockReader
	var m Message
	for err = r.Reset(block, flags, count, first); err == nil; {
		if err = r.Next(&m); err == nil {
			payloads = append(payloads, bytes.Clone(m.Payload))
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return payloads, err
}

func TestCompressedBlockIsReadFromAnyRecord(t *testing.T) {
	large := [][]byte{
		noise(pieceBytes), bytes.Repeat([]byte("a"), MaxPieceBytes-100), {}, bytes.Repeat([]byte("b"), MaxPieceBytes),
	}
	payloads := slices.Concat(events(1000), large, events(1000))
	block := mustCompress(t, blockOf(payloads))
	firsts := []int{0, 1, 1000, 1001, 1002, 1003, 1004, len(payloads) - 1, len(payloads)}
	p, _, _ := cutPiece(block)
	for _, first := range append(firsts, p.count-1, p.count, p.count+1) {
		got, err := readBlock(block, record.FlagCompressed, len(payloads), first)
		if err != nil || !slices.EqualFunc(got, payloads[first:], bytes.Equal) {
			t.Errorf("from record %d: %d records, %v", first, len(got), err)
		}
	}
}

func TestBlockThatDoesNotShrinkStaysUnchanged(t *testing.T) {
	for name, payloads := range map[string][][]byte{
		"noise":        slices.Collect(slices.Chunk(noise(100_000), 1000)),
		"large record": append(events(10), make([]byte, 4*MaxPieceBytes)),
	} {
		block := blockOf(payloads)
		if n, ok := Compress(block, nil); ok || n != len(block) || !bytes.Equal(block, blockOf(payloads)) {
			t.Errorf("%s: Compress returned %d, %v, or has changed the block", name, n, ok)
		}
	}
}

// The first piece is damaged, so the read succeeds only if it leaves that piece alone.
func TestReaderSkipsPiecesWithoutDecompressingThem(t *testing.T) {
	payloads := events(2000)
	block := mustCompress(t, blockOf(payloads))
	p, _, _ := cutPiece(block)
	clear(p.data)
	if _, err := readBlock(block, record.FlagCompressed, len(payloads), p.count-1); err == nil {
		t.Error("the damaged piece was read")
	}
	if got, err := readBlock(block, record.FlagCompressed, len(payloads), p.count); err != nil || len(got) == 0 {
		t.Errorf("after the damaged piece: %d records, %v", len(got), err)
	}
}

func TestStoreReadsCompressedAppends(t *testing.T) {
	s := openStore(t, vfs.NewMem(), 0)
	payloads := events(2000)
	frame := Frame{
		Partition: 1, TS: 1, Base: 10, Count: 2000, Weight: 300_000, Flags: record.FlagCompressed,
		Body: mustCompress(t, blockOf(payloads)),
	}
	mustAppend(t, s, 1, []Frame{frame})

	h, _, err := s.View(1).Find(1, 10)
	if err != nil {
		t.Fatal(err)
	}
	if size, plain, err := s.View(1).SizeFrom(0); err != nil || size != int64(h.Ref.Len) || (plain+1)/10 != 30_000 {
		t.Errorf("the log has %d bytes, and %d without compression, %v", size, plain, err)
	}

	for _, from := range []int64{0, 10, 1500, 2010, 5000} {
		next := min(max(from, 10), 2010)
		err := s.View(1).ReadFrom(t.Context(), []record.Header{h}, from,
			func(_ *record.Header, offset int64, m Message) error {
				if offset != next || !bytes.Equal(m.Payload, payloads[offset-10]) {
					return fmt.Errorf("got %q at offset %d, want offset %d", m.Payload, offset, next)
				}
				next++
				return nil
			})
		if err != nil || next != 2010 {
			t.Errorf("from offset %d: stopped at %d, %v", from, next, err)
		}
	}
}

// FuzzBlock checks that a damaged block is an error, and never a panic or a large allocation. A
// block that is read without an error has exactly the declared records.
func FuzzBlock(f *testing.F) {
	good := mustCompress(f, blockOf(events(600)))
	f.Add(good, true, uint16(600), uint16(0))
	f.Add(good, true, uint16(600), uint16(599))
	f.Add(good, true, uint16(601), uint16(0))
	f.Add(good[:len(good)-1], true, uint16(600), uint16(0))
	f.Add(blockOf(events(3)), false, uint16(3), uint16(1))
	f.Add([]byte("\x01\x00\x01\x00\x00\x00\x05\xff\xff\xff\xff\x07"), true, uint16(1), uint16(0)) // declares 2 GiB

	f.Fuzz(func(t *testing.T, block []byte, compressed bool, count, first uint16) {
		var flags uint32
		if compressed {
			flags = record.FlagCompressed
		}

		var err error
		var read int
		hostile.Bounded(t, 2*MaxPieceBytes, 1, func() {
			var r BlockReader
			var m Message
			err = r.Reset(block, flags, int(count), int(first))
			for read = -1; err == nil; read++ {
				err = r.Next(&m)
			}
		})
		if errors.Is(err, io.EOF) && read != int(count-min(first, count)) {
			t.Errorf("read %d of %d records from record %d on", read, count, first)
		}
	})
}

// FuzzCompress checks that compression loses nothing.
func FuzzCompress(f *testing.F) {
	f.Add([]byte(`{"a":1}`), uint16(300), uint16(700))
	f.Fuzz(func(t *testing.T, text []byte, size, count uint16) {
		all := bytes.Repeat(text[:min(len(text), 1000)], 1+int(count)%1000)
		payloads := slices.Collect(slices.Chunk(all, 20+int(size)))
		block := blockOf(payloads)
		n, ok := Compress(block, nil)
		var flags uint32
		if ok {
			flags = record.FlagCompressed
		}
		got, err := readBlock(block[:n], flags, len(payloads), 0)
		if err != nil || !slices.EqualFunc(got, payloads, bytes.Equal) {
			t.Errorf("%d of %d records came back, %v", len(got), len(payloads), err)
		}
	})
}
