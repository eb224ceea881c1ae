package lake

import (
	"context"
	"fmt"
	"math"

	"queen/internal/lake/parquetfile"
)

// readParquet passes each row of a data object to the callback row, with the row's number counted
// from 1. The object is first copied to a temporary file, because a Parquet reader starts with the
// footer. cells checks the typed columns. If cells is nil, they are not read.
func readParquet(
	ctx context.Context, store Store, key string, m *Manifest, cells *cellChecker, row func(n int64, row Row) error,
) (objectStats, error) {
	object, sum, err := spool(ctx, store, key, "", math.MaxInt64)
	if err != nil {
		return objectStats{}, err
	}
	defer object.Close()
	s := objectStats{bytes: object.Size, sum: sum}
	s.records, err = readParquetRows(ctx, object, m, cells, row)
	return s, err
}

// readParquetRows is like readParquet for a local file.
func readParquetRows(
	ctx context.Context, object *parquetfile.SpoolFile, m *Manifest, cells *cellChecker, row func(int64, Row) error,
) (n int64, _ error) {
	f, err := parquetfile.Open(object, object.Size, m.Compression)
	if err != nil {
		return 0, err
	}
	if f.Tenant != m.Tenant || f.Queue != m.Queue {
		return 0, fmt.Errorf("its footer names tenant %q, queue %q", f.Tenant, f.Queue)
	}

	rows := f.Rows()
	if cells != nil {
		rows = cells.rows(f)
	}
	for r, err := range rows {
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
	dst = quote(append(dst, `{"partition":`...), row.Partition)
	dst = fmt.Appendf(dst, `,"offset":%d,"transactionId":`, row.Offset)
	dst = quote(dst, row.TxID)
	dst = fmt.Appendf(dst, `,"ts":"%s","payload":`, iso(row.TS))
	dst = append(dst, singleLine(row.Payload)...)
	return append(dst, "}\n"...)
}
