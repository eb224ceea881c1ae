// Package decodetest reads data objects back, for the tests of the encoders. Its decoders are
// strict: they accept only what docs/reference/formats.md section 7 allows a writer to produce.
//
// The tests and fuzz targets that cover it are next to the encoders, in encode/codec and
// encode/jsonl.
package decodetest

import (
	"fmt"
	"io"
	"iter"

	"queen/stages/record"
)

// Format identifies the encoding of an object. Every encode.Format implements it.
type Format interface {
	Name() string
	Compression() string
}

// Row is one decoded record.
type Row struct {
	Partition string
	Offset    int64
	TxID      string
	TS        record.Micros
	// Payload is the raw text in the object, valid until the next row is read. A missing payload is
	// "null" in JSONL and nil in Parquet.
	Payload []byte
}

// Decode yields the rows of one object. The first error ends the sequence.
func Decode(f Format, r io.Reader) iter.Seq2[Row, error] {
	switch f.Name() {
	case "jsonl":
		return decodeJSONL(f.Compression(), r)
	case "parquet":
		return decodeParquet(f.Compression(), r)
	}
	return func(yield func(Row, error) bool) { yield(Row{}, fmt.Errorf("unknown format %q", f.Name())) }
}
