package service

import (
	"bytes"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/internal/testutil/encryptiontest"
	"queen/stages/record"
)

// TestRecordSizeMatchesEncoding checks that the computed size of a record is its actual size.
func TestRecordSizeMatchesEncoding(t *testing.T) {
	for _, n := range []int{0, 1, 127, 128, 16383, 16384, 65535} {
		for _, trace := range [][]byte{nil, make([]byte, 16)} {
			for _, producer := range []string{"", "alice", strings.Repeat("s", 255)} {
				it := PushItem{TxID: Span{Size: uint32(n)}, Trace: Span{Size: uint32(len(trace))}}
				m := segment.Message{
					TxID: bytes.Repeat([]byte("t"), n), Payload: bytes.Repeat([]byte("1"), n), Trace: trace,
					Producer: []byte(producer),
				}
				computed := recordSize(&it, n) + producerSize(producer)
				if got := len(segment.AppendMessage(nil, m)); got != computed {
					t.Errorf("record of %d bytes, computed %d", got, computed)
				}
			}
		}
	}
}

// For queues without encryption, a push allocates as much with a key as without.
func TestKeyAddsNoAllocationsToPlaintextPush(t *testing.T) {
	push := func(key *encryption.Key) float64 {
		call := begin(t, newService(t, func(o *Options) { o.Key = key }), admin(record.DefaultTenant))
		p := oneRecord(t)
		p.ids = idBatch{random: 1 << 63}
		return testing.AllocsPerRun(100, func() {
			cmd, err := call.pushCommand(p, wholeAppends)
			if err != nil {
				t.Fatal(err)
			}
			call.Recycle(cmd)
		})
	}
	if with, without := push(encryptiontest.Key(t, encryptiontest.KeyHex)), push(nil); with != without {
		t.Errorf("%v allocations with a key, %v without", with, without)
	}
}

// A listener may reject a push early, but Push must not rely on that.
func TestPushChecksItsCaller(t *testing.T) {
	s := newService(t, nil)
	reader, blocked := admin(record.DefaultTenant), admin(record.DefaultTenant)
	reader.Levels = []Access{AccessReadOnly}
	blocked.PushBlocked = true
	for want, client := range map[protocol.Code]Client{
		protocol.CodeForbidden: reader, protocol.CodePushBlocked: blocked,
	} {
		if _, err := begin(t, s, client).Push(oneRecord(t)); err == nil || AsError(err).Code != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	if pushed := s.Stats().Pushed; pushed != 0 {
		t.Errorf("%d records were stored", pushed)
	}
}
