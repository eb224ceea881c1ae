package raftlog

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/hashicorp/raft"

	"queen/internal/testutil/hostile"
)

// FuzzDecodeMeta checks three things for each meta file that decodes. Encoding it again gives the
// same bytes, decoding allocates at most a few times its size, and one changed bit makes it
// invalid. The test also tries each input with a correct checksum, which the fuzzer would not
// guess.
func FuzzDecodeMeta(f *testing.F) {
	f.Add(encodeMeta(metaState(3), map[string][]byte{"a": []byte("b")}), uint32(0))
	f.Add(encodeMeta(metaState(0), nil), uint32(99))
	f.Add([]byte(metaMagic), uint32(0))

	f.Fuzz(func(t *testing.T, data []byte, bit uint32) {
		data = bytes.Clone(data)
		for range 2 {
			s, stable, err := decodeMeta(data)
			if err == nil {
				hostile.Bounded(t, len(data), 16, func() { s, stable, err = decodeMeta(data) })
				if !bytes.Equal(encodeMeta(s, stable), data) {
					t.Fatal("decoded file encodes to different bytes")
				}
				if _, _, err := decodeMeta(hostile.Flip(data, bit)); err == nil {
					t.Fatalf("file accepted with bit %d flipped", bit)
				}
			}

			if len(data) < metaHeaderLen {
				return
			}
			copy(data, metaMagic)
			binary.BigEndian.PutUint32(data[metaHeaderLen-4:], metaChecksum(data))
		}
	})
}

// FuzzMarker checks that a slot of the tail marker, which holds the last acknowledged index, is
// read as it was written, and is rejected with one bit changed.
func FuzzMarker(f *testing.F) {
	f.Add(encodeMarker(1<<40), uint64(7), uint32(5))
	f.Add(make([]byte, markerLen), ^uint64(0), uint32(159))

	f.Fuzz(func(t *testing.T, record []byte, index uint64, bit uint32) {
		if got, err := decodeMarker(encodeMarker(index)); err != nil || got != index {
			t.Fatalf("%d is read as %d, %v", index, got, err)
		}
		if got, err := decodeMarker(hostile.Flip(encodeMarker(index), bit)); err == nil {
			t.Fatalf("%d with bit %d changed is read as %d", index, bit, got)
		}

		if len(record) != markerLen {
			return
		}
		// With magic and checksum correct, only the version and the reserved bytes can be wrong.
		record = bytes.Clone(record)
		copy(record, markerMagic)
		binary.BigEndian.PutUint32(record[markerLen-4:],
			crc32.Checksum(record[:markerLen-4], crc32.MakeTable(crc32.Castagnoli)))
		if got, err := decodeMarker(record); err == nil && !bytes.Equal(encodeMarker(got), record) {
			t.Fatalf("%x is read as %d", record, got)
		}
	})
}

// FuzzEntry checks that an entry with a checksum is read as it was written. It is rejected at
// another index, and with one bit changed.
func FuzzEntry(f *testing.F) {
	f.Add(uint64(5), uint64(2), byte(0), []byte("data"), []byte(nil), uint32(3))
	f.Add(uint64(0), ^uint64(0), byte(3), []byte(nil), []byte("extensions"), uint32(77))

	f.Fuzz(func(t *testing.T, index, term uint64, kind byte, data, extensions []byte, bit uint32) {
		in := &raft.Log{Index: index, Term: term, Type: raft.LogType(kind), Data: data, Extensions: extensions}
		back := *withChecksum(in)
		if err := verifyChecksum(index, &back); err != nil || !bytes.Equal(back.Data, data) ||
			!bytes.Equal(back.Extensions, extensions) {
			t.Fatalf("%+v came back as %+v, %v", in, back, err)
		}

		moved := *withChecksum(in)
		if verifyChecksum(index+1, &moved) == nil {
			t.Fatal("entry accepted at the wrong index")
		}

		for _, change := range []func(e *raft.Log){
			func(e *raft.Log) { e.Index ^= 1 << (bit % 64) }, func(e *raft.Log) { e.Term ^= 1 << (bit % 64) },
			func(e *raft.Log) { e.Type ^= 1 << (bit % 8) },
			func(e *raft.Log) { e.Data = hostile.Flip(e.Data, bit) }, func(e *raft.Log) {
				e.Extensions = hostile.Flip(e.Extensions, bit)
			},
		} {
			bad := *withChecksum(in)
			change(&bad)
			same := bad.Index == index && bad.Term == term && bad.Type == in.Type && bytes.Equal(bad.Data, data) &&
				bytes.Equal(bad.Extensions, withChecksum(in).Extensions)
			if err := verifyChecksum(index, &bad); err == nil && !same {
				t.Fatalf("one bit of %+v changed, and it is read as %+v", in, bad)
			}
		}
	})
}
