package decodetest

import (
	"io"
	"iter"

	"queen/internal/lake/parquetfile"
)

// decodeParquet reads an object back, strictly. The footer comes last, so the object is copied to a
// temporary file first. A Payload is the content of the cell; NULL, which means "no payload", is
// read as no bytes.
func decodeParquet(compression string, r io.Reader) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		object, err := parquetfile.Spool(r)
		if err != nil {
			yield(Row{}, err)
			return
		}
		defer object.Close()
		opened, err := parquetfile.Open(object, object.Size, compression)
		if err != nil {
			yield(Row{}, err)
			return
		}
		for row, err := range opened.Rows() {
			if !yield(Row(row), err) {
				return
			}
		}
	}
}
