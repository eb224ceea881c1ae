// Package decodetest reads data objects back, for the tests of the encoders. It uses the strict
// readers of package lake, which accept only what docs/reference/formats.md section 7 allows.
package decodetest

import (
	"errors"
	"fmt"
	"io"
	"iter"

	"queen/internal/lake"
	"queen/internal/lake/parquetfile"
)

// Format identifies the encoding of an object. Every encode.Format implements it.
type Format interface {
	Name() string
	Compression() string
}

// Row is one decoded record. A missing payload is "null" in JSONL and nil in Parquet.
type Row = lake.Row

// Decode yields the rows of one object. The first error ends the sequence.
func Decode(f Format, object io.Reader) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		stopped := errors.New("the caller has left the loop")
		err := read(f, object, func(_ int64, row Row) error {
			if !yield(row, nil) {
				return stopped
			}
			return nil
		})
		if err != nil && !errors.Is(err, stopped) {
			yield(Row{}, err)
		}
	}
}

func read(f Format, object io.Reader, each func(int64, Row) error) error {
	if f.Name() == "jsonl" {
		return lake.ReadJSONL(object, f.Compression(), each)
	}
	if f.Name() != "parquet" {
		return fmt.Errorf("unknown format %q", f.Name())
	}

	spooled, err := parquetfile.Spool(object)
	if err != nil {
		return err
	}
	defer spooled.Close()
	file, err := parquetfile.Open(spooled, spooled.Size, f.Compression())
	if err != nil {
		return err
	}

	for row, err := range file.Rows() {
		if err == nil {
			err = each(0, Row{
				Partition: row.Partition, Offset: row.Offset, TxID: row.TxID, TS: row.TS, Payload: row.Payload,
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
