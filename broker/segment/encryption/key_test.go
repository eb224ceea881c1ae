package encryption

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"os"
	"strings"
	"testing"

	"queen/internal/testutil/hostile"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const keyHex = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"

func mustParseKey(t testing.TB, text string) *Key {
	t.Helper()
	k, err := ParseKey(text)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func testIV(first byte) (out [IVBytes]byte) {
	for i := range out {
		out[i] = first + byte(i)
	}
	return out
}

// Encryption reproduces the example of docs/reference/formats.md section 10.
func TestEnvelopeMatchesSpec(t *testing.T) {
	k := mustParseKey(t, keyHex)
	doc, err := os.ReadFile("../../../docs/reference/formats.md")
	if err != nil {
		t.Fatal(err)
	}
	got := k.Encrypt(nil, []byte(`{"total":42.00}`), testIV(0xa0), new(Scratch))
	if example := "envelope     " + string(got) + "\n"; !strings.Contains(string(doc), example) {
		t.Errorf("the document does not hold %s", example)
	}
	if line := "fingerprint  " + k.Fingerprint().String() + "\n"; !strings.Contains(string(doc), line) {
		t.Errorf("the document does not hold %s", line)
	}
}

// Payloads of every kind and length round-trip exactly. Decryption fails with another key or a
// modified envelope.
func TestRoundTrip(t *testing.T) {
	k, other := mustParseKey(t, keyHex), mustParseKey(t, "ff"+keyHex[2:])
	var encryptBuf, decryptBuf, failBuf Scratch
	for _, plain := range []string{
		"", "1", "12", `{ "total" : 42.00 }`, "{\r\n\"a\":\t1}", `"\ud800"`, "\"é🛒\u2028\x7f\"", `1e400`,
		`{"a":1,"a":2}`,
		`{"encrypted":"AA==","iv":"AA==","authTag":"AA=="}`, `"` + strings.Repeat("x", 1<<20) + `"`,
		strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000),
	} {
		stored := k.Encrypt([]byte("before "), []byte(plain), testIV(7), &encryptBuf)[len("before "):]
		if !json.Valid(stored) || len(stored) != EnvelopeLen(len(plain)) {
			t.Fatalf("%.40q: %d bytes of %.80s, want %d", plain, len(stored), stored, EnvelopeLen(len(plain)))
		}
		if n, ok := PlainLen(stored); !ok || n != len(plain) {
			t.Errorf("%.40q: its length is %d, %v", plain, n, ok)
		}
		if got, ok := k.Decrypt(stored, &decryptBuf); !ok || string(got) != plain {
			t.Errorf("%.40q came back as %.40q, %v", plain, got, ok)
		}

		for _, wrongKey := range []*Key{other, nil} {
			if got, ok := wrongKey.Decrypt(stored, &failBuf); ok || got != nil {
				t.Errorf("%.40q: key %v decrypted it: %.40q", plain, wrongKey, got)
			}
		}
		for bit := 0; bit < 8*len(stored); bit += 1 + len(stored)/rounds.Of(50, 5) {
			if got, ok := k.Decrypt(hostile.Flip(stored, uint32(bit)), &failBuf); ok &&
				!inUnusedIVBytes(stored, bit/8) {
				t.Fatalf("%.40q: decrypted with bit %d changed: %.40q", plain, bit, got)
			}
		}
		for _, n := range []int{0, 1, len(stored) - 1} {
			if _, ok := k.Decrypt(stored[:n], &failBuf); ok {
				t.Errorf("%.40q: %d bytes of the envelope decrypted", plain, n)
			}
		}
	}
}

// inUnusedIVBytes reports whether a position in an envelope belongs to the last four bytes of the
// IV. Those bytes are stored, but are not part of the nonce.
func inUnusedIVBytes(stored []byte, at int) bool {
	first := bytes.Index(stored, []byte(ivPrefix)) + len(ivPrefix)
	return at >= first+16 && at < first+encodedFieldLen
}

// Two envelopes of the same payload differ, because their IVs do.
func TestDifferentIVsGiveDifferentEnvelopes(t *testing.T) {
	k := mustParseKey(t, keyHex)
	a, b := k.Encrypt(nil, []byte("1"), testIV(1), new(Scratch)), k.Encrypt(nil, []byte("1"), testIV(2), new(Scratch))
	if bytes.Equal(a, b) {
		t.Errorf("both envelopes are %s", a)
	}
}

// A key that is not 64 hex digits is rejected. Neither errors nor formatting reveal a key.
func TestKeyIsNeverShown(t *testing.T) {
	for _, bad := range []string{"", keyHex[2:], keyHex + "00", "zz" + keyHex[2:], strings.Repeat(" ", 64)} {
		if k, err := ParseKey(bad); err == nil || k != nil || (bad != "" && strings.Contains(err.Error(), bad)) {
			t.Errorf("%q: %v, %v", bad, k, err)
		}
	}

	k := mustParseKey(t, strings.ToUpper(keyHex))
	if k.Fingerprint() != mustParseKey(t, keyHex).Fingerprint() || k.Fingerprint() == mustParseKey(t, "ff"+keyHex[2:]).
		Fingerprint() {
		t.Error("fingerprints do not tell keys apart")
	}

	js, err := json.Marshal(map[string]any{"key": k})
	if err != nil {
		t.Fatal(err)
	}
	want := k.Fingerprint().String()
	for _, shown := range []string{
		fmt.Sprint(k), fmt.Sprintf("%v %+v %s %x", k, k, k, k), fmt.Sprintf("%#v", k), string(js),
	} {
		if !strings.Contains(shown, want) || strings.Contains(strings.ToLower(shown), keyHex[:8]) {
			t.Errorf("shown as %s", shown)
		}
	}

	var none *Key
	if none.Fingerprint() != 0 || none.String() != "" {
		t.Errorf("no key is %v", none)
	}
}

// memBody is an in-memory body.
type memBody struct {
	flags   uint32
	records []record.Record
	err     error
}

func (b memBody) Header() record.Header {
	return record.Header{Flags: b.flags, Count: int32(len(b.records))}
}

func (b memBody) Records() iter.Seq2[record.Record, error] {
	return func(yield func(record.Record, error) bool) {
		for _, r := range b.records {
			if !yield(r, nil) {
				return
			}
		}
		if b.err != nil {
			yield(record.Record{}, b.err)
		}
	}
}

// A reader gets the payloads as producers sent them. A payload that cannot be decrypted is returned
// as stored, with Encrypted set. Payloads that were never encrypted are not touched, whatever they
// contain.
func TestDecryptBodiesReturnsOriginalPayloads(t *testing.T) {
	k := mustParseKey(t, keyHex)
	envelope := k.Encrypt(nil, []byte(`{"a":1}`), testIV(1), new(Scratch))
	other := mustParseKey(t, "ff"+keyHex[2:]).Encrypt(nil, []byte(`2`), testIV(1), new(Scratch))
	records := []record.Record{
		{Offset: 0, TxID: []byte("t"), Payload: envelope}, {Offset: 1, Payload: other},
		{Offset: 2, Payload: []byte("junk")}, {Offset: 3, Payload: envelope},
	}

	broken := fmt.Errorf("broken")
	var got []string
	fn := DecryptBodies(k, func(i int, b record.Body) error {
		for r, err := range b.Records() {
			got = append(got, fmt.Sprintf("%d %d %s %s %v %v", i, r.Offset, r.TxID, r.Payload, r.Encrypted, err))
		}
		return nil
	})

	for i, b := range []memBody{
		{record.FlagEncrypted, records, nil}, {0, records[:1], nil}, {record.FlagEncrypted, records[:1], broken},
	} {
		if err := fn(i, b); err != nil {
			t.Fatal(err)
		}
	}
	want := fmt.Sprintf("0 0 t {\"a\":1} false <nil>|0 1  %s true <nil>|0 2  junk true <nil>|0 3  {\"a\":1} false "+
		"<nil>|1 0 t %s false <nil>|"+
		"2 0 t {\"a\":1} false <nil>|2 0   false broken", other, envelope)
	if strings.Join(got, "|") != want {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "|"), want)
	}

	// A reader that leaves the loop after the first record must get no further records.
	first := DecryptBodies(k, func(_ int, b record.Body) error {
		for _, err := range b.Records() {
			if err != nil {
				return err
			}
			break
		}
		return nil
	})
	if err := first(0, memBody{record.FlagEncrypted, records, nil}); err != nil {
		t.Fatal(err)
	}
}

// FuzzDecrypt checks that encrypting a decrypted payload with the same IV gives the same envelope
// again. Decryption must fail with another key or a flipped bit. Encrypt and Decrypt may allocate
// only a small multiple of their input.
func FuzzDecrypt(f *testing.F) {
	k, other := mustParseKey(f, keyHex), mustParseKey(f, "ff"+keyHex[2:])
	f.Add([]byte(`{"a":1}`), uint32(3))
	f.Add(k.Encrypt(nil, []byte("1"), testIV(1), new(Scratch)), uint32(0))

	f.Fuzz(func(t *testing.T, b []byte, bit uint32) {
		var plain, envelope []byte
		var ok bool
		hostile.Bounded(t, len(b), 8, func() { plain, ok = k.Decrypt(b, new(Scratch)) })
		if ok {
			_, ivText, _, _ := splitEnvelope(b)
			raw, err := strictBase64.AppendDecode(nil, ivText)
			if err != nil {
				t.Fatal(err)
			}
			if again := k.Encrypt(nil, plain, [IVBytes]byte(raw), new(Scratch)); !bytes.Equal(again, b) {
				t.Errorf("%q decrypts, and would be encrypted as %q", b, again)
			}
		}

		hostile.Bounded(t, len(b), 8, func() { envelope = k.Encrypt(nil, b, testIV(byte(bit)), new(Scratch)) })
		if got, ok := k.Decrypt(envelope, new(Scratch)); !ok || !bytes.Equal(got, b) {
			t.Errorf("%q came back as %q, %v", b, got, ok)
		}

		if _, ok := other.Decrypt(envelope, new(Scratch)); ok {
			t.Errorf("another key decrypts %q", envelope)
		}
		if at := int(uint64(bit) % (8 * uint64(len(envelope))) / 8); !inUnusedIVBytes(envelope, at) {
			if _, ok := k.Decrypt(hostile.Flip(envelope, bit), new(Scratch)); ok {
				t.Errorf("%q decrypts with a bit of byte %d changed", envelope, at)
			}
		}
	})
}
