package kv

import (
	"bytes"
	"testing"

	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// FuzzDocument checks that a valid document encodes back to the same bytes. A live document must
// also convert to an Entry with a matching version and expiry.
func FuzzDocument(f *testing.F) {
	value := document{version: 7, expires: 9, updated: 11, value: []byte(`{"n":42.00}`)}.append(nil)
	f.Add(value, int64(8), int64(3))
	f.Add(document{version: 1, expires: Never, value: []byte(`1`)}.append(nil), int64(1)<<62, int64(0))
	f.Add(value[:documentHeaderSize], int64(0), int64(0))
	f.Add(append([]byte{2}, value[1:]...), int64(0), int64(0))

	f.Fuzz(func(t *testing.T, value []byte, now, ttlNow int64) {
		var d document
		var err error
		hostile.Bounded(t, len(value), 2, func() { d, err = decodeDocument(value) })
		if err != nil {
			return
		}
		if again := d.append(nil); !bytes.Equal(again, value) {
			t.Errorf("%x is read, and written as %x", value, again)
		}

		at := record.Micros(ttlNow)
		if now < 0 || ttlNow < 0 || !d.isLive(at) {
			return
		}
		if entry := d.toEntry("k", record.Micros(now), at); entry.Version != d.version ||
			(entry.Expires == Never) != (d.expires == Never) || entry.Expires < record.Micros(now) {
			t.Errorf("%+v at %d, TTL clock %d, converts to %+v", d, now, ttlNow, entry)
		}
	})
}
