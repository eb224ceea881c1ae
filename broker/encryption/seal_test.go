package encryption

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"os"
	"strings"
	"testing"

	"queen/internal/record"
	"queen/internal/testutil/hostile"
	"queen/internal/testutil/rounds"
)

const text = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"

func key(t testing.TB, text string) *Key {
	t.Helper()
	k, err := ParseKey(text)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func iv(first byte) (out [IVBytes]byte) {
	for i := range out {
		out[i] = first + byte(i)
	}
	return out
}

// Sealing reproduces the example of docs/formats.md section 10.
func TestExample(t *testing.T) {
	k := key(t, text)
	doc, err := os.ReadFile("../../docs/formats.md")
	if err != nil {
		t.Fatal(err)
	}
	got := k.Seal(nil, []byte(`{"total":42.00}`), iv(0xa0), new(Work))
	if example := "envelope     " + string(got) + "\n"; !strings.Contains(string(doc), example) {
		t.Errorf("the document does not hold %s", example)
	}
	if line := "fingerprint  " + k.Fingerprint().String() + "\n"; !strings.Contains(string(doc), line) {
		t.Errorf("the document does not hold %s", line)
	}
}

// Payloads of every kind and length are returned byte for byte. An envelope does not open with
// another key or with a changed byte.
func TestRoundTrip(t *testing.T) {
	k, other := key(t, text), key(t, "ff"+text[2:])
	var seal, open, wrong Work
	for _, plain := range []string{
		"", "1", "12", `{ "total" : 42.00 }`, "{\r\n\"a\":\t1}", `"\ud800"`, "\"é🛒\u2028\x7f\"", `1e400`,
		`{"a":1,"a":2}`,
		`{"encrypted":"AA==","iv":"AA==","authTag":"AA=="}`, `"` + strings.Repeat("x", 1<<20) + `"`,
		strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000),
	} {
		stored := k.Seal([]byte("before "), []byte(plain), iv(7), &seal)[len("before "):]
		if !json.Valid(stored) || len(stored) != SealedLen(len(plain)) {
			t.Fatalf("%.40q: %d bytes of %.80s, want %d", plain, len(stored), stored, SealedLen(len(plain)))
		}
		if n, ok := PlainLen(stored); !ok || n != len(plain) {
			t.Errorf("%.40q: its length is %d, %v", plain, n, ok)
		}
		if got, ok := k.Open(stored, &open); !ok || string(got) != plain {
			t.Errorf("%.40q came back as %.40q, %v", plain, got, ok)
		}
		for _, not := range []*Key{other, nil} {
			if got, ok := not.Open(stored, &wrong); ok || got != nil {
				t.Errorf("%.40q: key %v opened it: %.40q", plain, not, got)
			}
		}
		for bit := 0; bit < 8*len(stored); bit += 1 + len(stored)/rounds.Of(50, 5) {
			if got, ok := k.Open(hostile.Flip(stored, uint32(bit)), &wrong); ok && !ivTail(stored, bit/8) {
				t.Fatalf("%.40q: opened with bit %d changed: %.40q", plain, bit, got)
			}
		}
		for _, n := range []int{0, 1, len(stored) - 1} {
			if _, ok := k.Open(stored[:n], &wrong); ok {
				t.Errorf("%.40q: %d bytes of the envelope opened", plain, n)
			}
		}
	}
}

// ivTail reports whether a position of an envelope is in the four bytes that are stored with the
// nonce and not used.
func ivTail(stored []byte, at int) bool {
	first := bytes.Index(stored, []byte(partIV)) + len(partIV)
	return at >= first+16 && at < first+shortText
}

// Two envelopes of the same payload differ, because their ivs do.
func TestIV(t *testing.T) {
	k := key(t, text)
	a, b := k.Seal(nil, []byte("1"), iv(1), new(Work)), k.Seal(nil, []byte("1"), iv(2), new(Work))
	if bytes.Equal(a, b) {
		t.Errorf("twice %s", a)
	}
}

// A key that is not 64 hex digits is refused. No text about a key shows it.
func TestKeyIsNeverShown(t *testing.T) {
	for _, bad := range []string{"", text[2:], text + "00", "zz" + text[2:], strings.Repeat(" ", 64)} {
		if k, err := ParseKey(bad); err == nil || k != nil || bad != "" && strings.Contains(err.Error(), bad) {
			t.Errorf("%q: %v, %v", bad, k, err)
		}
	}
	k := key(t, strings.ToUpper(text))
	if k.Fingerprint() != key(t, text).Fingerprint() || k.Fingerprint() == key(t, "ff"+text[2:]).Fingerprint() {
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
		if !strings.Contains(shown, want) || strings.Contains(strings.ToLower(shown), text[:8]) {
			t.Errorf("shown as %s", shown)
		}
	}
	var none *Key
	if none.Fingerprint() != 0 || none.String() != "" {
		t.Errorf("no key is %v", none)
	}
}

// stored is an in-memory body.
type stored struct {
	flags   uint32
	records []record.Record
	err     error
}

func (b stored) Header() record.Header {
	return record.Header{Flags: b.flags, Count: int32(len(b.records))}
}

func (b stored) Records() iter.Seq2[record.Record, error] {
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

// A reader gets the payloads as producers sent them. One that cannot be opened is returned as
// stored, and marked. Payloads that were never sealed are not touched, whatever they contain.
func TestOpening(t *testing.T) {
	k := key(t, text)
	sealed := k.Seal(nil, []byte(`{"a":1}`), iv(1), new(Work))
	other := key(t, "ff"+text[2:]).Seal(nil, []byte(`2`), iv(1), new(Work))
	records := []record.Record{
		{Offset: 0, TxID: []byte("t"), Payload: sealed}, {Offset: 1, Payload: other},
		{Offset: 2, Payload: []byte("junk")}, {Offset: 3, Payload: sealed},
	}
	broken := fmt.Errorf("broken")
	var got []string
	into := Opening(k, func(i int, b record.Body) error {
		for r, err := range b.Records() {
			got = append(got, fmt.Sprintf("%d %d %s %s %v %v", i, r.Offset, r.TxID, r.Payload, r.Encrypted, err))
		}
		return nil
	})
	for i, b := range []stored{
		{record.FlagEncrypted, records, nil}, {0, records[:1], nil}, {record.FlagEncrypted, records[:1], broken},
	} {
		if err := into(i, b); err != nil {
			t.Fatal(err)
		}
	}
	want := fmt.Sprintf("0 0 t {\"a\":1} false <nil>|0 1  %s true <nil>|0 2  junk true <nil>|0 3  {\"a\":1} false "+
		"<nil>|1 0 t %s false <nil>|"+
		"2 0 t {\"a\":1} false <nil>|2 0   false broken", other, sealed)
	if strings.Join(got, "|") != want {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "|"), want)
	}
	first := Opening(k, func(_ int, b record.Body) error { // a reader that stops is not called again
		for range b.Records() {
			break
		}
		return nil
	})
	if err := first(0, stored{record.FlagEncrypted, records, nil}); err != nil {
		t.Fatal(err)
	}
}

// FuzzOpen checks that an envelope that opens is exactly what the key makes of its payload and iv.
// A sealed payload opens only with its key, and not with one bit changed. Both take at most a few
// times the memory of their input.
func FuzzOpen(f *testing.F) {
	k, other := key(f, text), key(f, "ff"+text[2:])
	f.Add([]byte(`{"a":1}`), uint32(3))
	f.Add(k.Seal(nil, []byte("1"), iv(1), new(Work)), uint32(0))
	f.Fuzz(func(t *testing.T, b []byte, bit uint32) {
		var plain, sealed []byte
		var ok bool
		hostile.Bounded(t, len(b), 8, func() { plain, ok = k.Open(b, new(Work)) })
		if ok {
			_, ivText, _, _ := split(b)
			raw, err := strict.AppendDecode(nil, ivText)
			if err != nil {
				t.Fatal(err)
			}
			if again := k.Seal(nil, plain, [IVBytes]byte(raw), new(Work)); !bytes.Equal(again, b) {
				t.Errorf("%q opens, and would be sealed as %q", b, again)
			}
		}
		hostile.Bounded(t, len(b), 8, func() { sealed = k.Seal(nil, b, iv(byte(bit)), new(Work)) })
		if got, ok := k.Open(sealed, new(Work)); !ok || !bytes.Equal(got, b) {
			t.Errorf("%q came back as %q, %v", b, got, ok)
		}
		if _, ok := other.Open(sealed, new(Work)); ok {
			t.Errorf("another key opens %q", sealed)
		}
		if at := int(uint64(bit) % (8 * uint64(len(sealed))) / 8); !ivTail(sealed, at) {
			if _, ok := k.Open(hostile.Flip(sealed, bit), new(Work)); ok {
				t.Errorf("%q opens with a bit of byte %d changed", sealed, at)
			}
		}
	})
}
