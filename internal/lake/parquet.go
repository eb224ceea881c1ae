package lake

import (
	"context"
	"fmt"
	"iter"
	"math"

	"queen/internal/lake/parquetfile"
)

// RowsFunc yields the rows of a Parquet file. The audit has one that also checks the typed columns.
type RowsFunc func(*parquetfile.File) iter.Seq2[parquetfile.Row, error]

// ReadParquet passes each row of a data object to the callback row, with the row's number counted
// from 1. The object is first copied to a temporary file, because a Parquet reader starts with the
// footer. If rows is nil, the typed columns are not read.
func ReadParquet(
	ctx context.Context, store Store, key string, m *Manifest, rows RowsFunc, row func(n int64, row Row) error,
) (ObjectStats, error) {
	object, err := spool(ctx, store, key, "", math.MaxInt64)
	if err != nil {
		return ObjectStats{}, err
	}
	defer object.Close()
	s := ObjectStats{Bytes: object.Size, SHA256: object.SHA256}
	s.Records, err = object.ReadParquet(ctx, m, rows, row)
	return s, err
}

// ReadParquet is like the function ReadParquet, and returns the number of rows.
func (c Copy) ReadParquet(
	ctx context.Context, m *Manifest, rows RowsFunc, row func(int64, Row) error,
) (n int64, _ error) {
	f, err := parquetfile.Open(c.SpoolFile, c.Size, m.Compression)
	if err != nil {
		return 0, err
	}
	if f.Tenant != m.Tenant || f.Queue != m.Queue {
		return 0, fmt.Errorf("its footer names tenant %q, queue %q", f.Tenant, f.Queue)
	}

	if rows == nil {
		rows = (*parquetfile.File).Rows
	}
	for r, err := range rows(f) {
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return n, err
		}

		n++
		if err := row(n, Row{
			Partition: r.Partition,
			Offset:    r.Offset,
			TxID:      r.TxID,
			TS:        r.TS,
			Payload:   r.Payload,
		}); err != nil {
			return n, err
		}
	}
	return n, nil
}

// appendLine appends a record as the equivalent JSON line.
func appendLine(dst []byte, row Row) []byte {
	dst = AppendQuoted(append(dst, `{"partition":`...), row.Partition)
	dst = fmt.Appendf(dst, `,"offset":%d,"transactionId":`, row.Offset)
	dst = AppendQuoted(dst, row.TxID)
	dst = fmt.Appendf(dst, `,"ts":"%s","payload":`, FormatTime(row.TS))
	dst = append(dst, SingleLine(row.Payload)...)
	return append(dst, "}\n"...)
}
