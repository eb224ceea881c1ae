package pagecodec

import (
	"bytes"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/apache/arrow-go/v18/parquet/compress"
)

func randomBytes(n int) []byte {
	r := rand.NewChaCha8([32]byte{1})
	out := make([]byte, n)
	_, _ = r.Read(out)
	return out
}

func registeredCodec(t *testing.T) *codec {
	t.Helper()
	c, err := compress.GetCodec(compress.Codecs.Zstd)
	if err != nil {
		t.Fatal(err)
	}
	z, ok := c.(*codec)
	if !ok {
		t.Fatalf("arrow-go uses %T", c)
	}
	return z
}

func TestRoundTrip(t *testing.T) {
	z := registeredCodec(t)
	for _, data := range [][]byte{
		nil, []byte("a"), bytes.Repeat([]byte("queen "), 400_000), randomBytes(300), randomBytes(5 << 20),
	} {
		packed := z.Encode(make([]byte, 0, z.CompressBound(int64(len(data)))), data)
		if int64(len(packed)) > z.CompressBound(int64(len(data))) {
			t.Errorf("%d bytes became %d, the bound is %d", len(data), len(packed), z.CompressBound(int64(len(data))))
		}
		got, err := z.DecodeWithError(make([]byte, len(data)), packed)
		if err != nil || !bytes.Equal(got, data) {
			t.Errorf("%d bytes came back as %d, %v", len(data), len(got), err)
		}
		if again := z.EncodeLevel(nil, data, 1); !bytes.Equal(again, packed) {
			t.Errorf("%d bytes: the output depends on the encoder or the buffer", len(data))
		}
	}
}

// If a frame expands to more than the size that its page declares, decoding fails without
// allocating memory for the excess.
func TestDecompressionBombIsRejected(t *testing.T) {
	z := registeredCodec(t)
	bomb := z.Encode(nil, make([]byte, 256<<20))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if got, err := z.DecodeWithError(make([]byte, 1000), bomb); err == nil {
		t.Errorf("%d bytes were decompressed into 1,000", len(got))
	}
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 16<<20 {
		t.Errorf("%d bytes were allocated", allocated)
	}
}

// An encoder allocates about as much as the constant Memory says, plus its hash tables.
func TestMemory(t *testing.T) {
	const tables = 256 << 10 // size of the hash tables at level 1
	z := &codec{}
	data, out := randomBytes(8<<20), make([]byte, 9<<20)
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	z.Encode(out, data)
	runtime.ReadMemStats(&after)
	if allocated := int64(after.TotalAlloc - before.TotalAlloc); allocated > Memory+tables || allocated < Memory/2 {
		t.Errorf("an encoder took %d bytes, the limit is %d", allocated, Memory)
	}
}
