package segment

import (
	"bytes"
	"encoding/hex"
	"errors"
	"strings"
	"testing"

	"queen/stages/record"
)

var testID = [16]byte{0x01, 0x92, 0xab, 0xcd, 0xef, 0x01, 0x70, 0x02, 0x80, 0x03, 0, 0, 0, 0, 0, 0x2a}

// Records have exactly the layout in docs/internals/formats.md section 3.
func TestRecordEncodingMatchesSpec(t *testing.T) {
	var block []byte
	block = AppendMessage(block, Message{ID: testID, TxID: []byte("tx"), Payload: []byte("42.00")})
	block = AppendMessage(block, Message{ID: testID, Trace: bytes.Repeat([]byte{0xee}, 16), Producer: []byte("p")})
	want := "00" + hex.EncodeToString(testID[:]) + "02" + "7478" + "05" + "34322e3030" +
		"03" + hex.EncodeToString(testID[:]) + "00" + strings.Repeat("ee", 16) + "01" + "70" + "00"
	if got := hex.EncodeToString(block); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestTxText(t *testing.T) {
	if got := string(TxText(Message{ID: testID, TxID: []byte("x")}, nil)); got != "x" {
		t.Errorf("sent id: %s", got)
	}
	for _, scratch := range [][]byte{nil, make([]byte, 36), make([]byte, 0, 99)} {
		if got := string(TxText(Message{ID: testID}, scratch)); got != "0192abcd-ef01-7002-8003-00000000002a" {
			t.Errorf("message id: %s", got)
		}
	}
}

func TestMalformedRecordBlockIsRejected(t *testing.T) {
	good := AppendMessage(nil, Message{ID: testID, TxID: []byte("tx"), Payload: []byte("p")})
	id := string(testID[:])
	for name, block := range map[string]string{
		"truncated id":             string(good[:16]),
		"truncated transaction id": string(good[:18]),
		"truncated payload":        string(good[:len(good)-1]),
		"no payload length":        string(good[:20]),
		"unknown flag":             "\x04" + string(good[1:]),
		"truncated trace":          "\x01" + id + "\x00" + "short",
		"empty producer":           "\x02" + id + "\x00" + "\x00" + "\x00",
		"long uvarint":             "\x00" + id + "\x80\x00" + "\x00",
		"endless uvarint":          "\x00" + id + strings.Repeat("\xff", 11),
		"huge length":              "\x00" + id + "\xff\xff\xff\xff\xff\xff\xff\xff\x7f" + "x",
		"trailing byte":            string(good) + "\x00",
	} {
		var last error
		for _, err := range Messages([]byte(block)) {
			last = err
		}
		if !errors.Is(last, record.ErrCorrupt) {
			t.Errorf("%s: %v", name, last)
		}
	}
}

// FuzzMessages checks that arbitrary bytes never cause a panic. The records that decode must encode
// back to the same bytes, and Messages and countMessages must agree.
func FuzzMessages(f *testing.F) {
	f.Add([]byte(nil))
	f.Add(AppendMessage(nil, Message{ID: testID, Payload: []byte(`{"a":1}`)}))
	f.Add(AppendMessage(nil, Message{
		ID: testID, TxID: bytes.Repeat([]byte("x"), 200), Trace: testID[:], Producer: []byte("p"),
	}))
	f.Add([]byte("\x02" + string(testID[:]) + "\x00\x00\x00"))

	f.Fuzz(func(t *testing.T, block []byte) {
		var again []byte
		var last error
		n := 0
		for m, err := range Messages(block) {
			last = err
			if err == nil {
				again = AppendMessage(again, m)
				n++
			}
		}

		if last == nil && !bytes.Equal(again, block) {
			t.Errorf("round trip changed %x to %x", block, again)
		}
		if last != nil && !bytes.HasPrefix(block, again) {
			t.Errorf("%x: the records before the corruption encode to %x", block, again)
		}

		body := frameBody{block: block, header: record.Header{Count: int32(n)}}
		if err := body.verifyCount(); (err == nil) != (last == nil) {
			t.Errorf("%x: verified with %v; decoded %d, %v", block, err, n, last)
		}
	})
}

// FuzzMessageRoundTrip checks that decode(encode(x)) == x.
func FuzzMessageRoundTrip(f *testing.F) {
	f.Add([]byte("id"), []byte("tx"), true, []byte("producer"), []byte("payload"))
	f.Add([]byte(nil), []byte(nil), false, []byte(nil), []byte(nil))

	f.Fuzz(func(t *testing.T, id, tx []byte, trace bool, producer, payload []byte) {
		m := Message{TxID: tx, Producer: producer, Payload: payload}
		copy(m.ID[:], id)
		if trace {
			m.Trace = bytes.Repeat([]byte{1}, 16)
		}

		n := 0
		for got, err := range Messages(AppendMessage(nil, m)) {
			n++
			if err != nil || got.ID != m.ID || !bytes.Equal(got.TxID, m.TxID) || !bytes.Equal(got.Trace, m.Trace) ||
				!bytes.Equal(got.Producer, m.Producer) || !bytes.Equal(got.Payload, m.Payload) {
				t.Errorf("%+v came back as %+v, %v", m, got, err)
			}
		}
		if n != 1 {
			t.Errorf("%d records", n)
		}
	})
}
