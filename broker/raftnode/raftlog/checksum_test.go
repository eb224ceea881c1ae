package raftlog

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

func TestChecksumRoundTrip(t *testing.T) {
	for _, ext := range [][]byte{nil, []byte("extensions of raft's own")} {
		e := &raft.Log{
			Index:      7,
			Term:       3,
			Type:       raft.LogCommand,
			Data:       []byte("data"),
			Extensions: ext,
			AppendedAt: time.Unix(1, 2),
		}

		before := *e
		s := withChecksum(e)
		if !reflect.DeepEqual(*e, before) || bytes.Equal(s.Extensions, ext) {
			t.Fatal("withChecksum modified its argument or added no checksum")
		}
		if err := verifyChecksum(7, s); err != nil || !reflect.DeepEqual(*s, before) {
			t.Errorf("read as %+v, %v, want %+v", s, err, before)
		}
	}
}

// raft-wal does not verify the checksums of older entries. A flipped bit in such an entry must
// either be detected by Log, or change nothing that raft uses.
func TestBitFlipInEntryIsDetected(t *testing.T) {
	e := &raft.Log{
		Index:      300,
		Term:       2,
		Type:       raft.LogCommand,
		Data:       []byte("forty-two"),
		AppendedAt: time.Unix(1_700_000_000, 5),
	}
	var stored bytes.Buffer
	codec := &wal.BinaryCodec{}
	if err := codec.Encode(withChecksum(e), &stored); err != nil {
		t.Fatal(err)
	}

	decode := &encodedStore{codec: codec}
	l := New(decode, Options{})
	passed := 0
	for bit := range 8 * stored.Len() {
		decode.data = bytes.Clone(stored.Bytes())
		decode.data[bit/8] ^= 1 << (bit % 8)
		var got raft.Log
		err := l.GetLog(300, &got)
		if err != nil {
			if !strings.Contains(err.Error(), "raft log entry 300: ") {
				t.Fatalf("bit %d: %v", bit, err)
			}
			continue
		}

		passed++
		got.AppendedAt = e.AppendedAt
		if !reflect.DeepEqual(&got, e) {
			t.Fatalf("bit %d: served as %+v", bit, got)
		}
	}

	if passed > 8*15 { // only the 15 bytes of AppendedAt have no checksum
		t.Errorf("%d bit flips went undetected", passed)
	}
}

// encodedStore decodes every entry from data, using raft-wal's codec.
type encodedStore struct {
	raft.LogStore
	codec *wal.BinaryCodec
	data  []byte
}

func (d *encodedStore) GetLog(_ uint64, dst *raft.Log) error { return d.codec.Decode(d.data, dst) }

func TestEntryWithoutChecksumIsRejected(t *testing.T) {
	s := raft.NewInmemStore()
	if err := s.StoreLog(&raft.Log{Index: 1, Data: []byte("x")}); err != nil {
		t.Fatal(err)
	}
	l := New(s, Options{CacheBytes: -1})
	var e raft.Log
	if err := l.GetLog(1, &e); err == nil ||
		!strings.Contains(err.Error(), "raft log entry 1: missing checksum") {
		t.Error(err)
	}
	if err := l.GetLog(2, &e); err != raft.ErrLogNotFound {
		t.Errorf("an absent entry: %v, raft compares with ErrLogNotFound", err)
	}
}
