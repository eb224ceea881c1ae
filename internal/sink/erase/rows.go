package erase

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"queen/encode/jsonl"
	"queen/encode/parquet"
	"queen/internal/lake/parquetfile"
	"queen/stages/record"
)

// decoderMemory is what decoding takes besides the pages of a Parquet file: the window of zstd, and buffers.
const decoderMemory = 10 << 20

// errStop ends a scan early.
var errStop = errors.New("the scan has found what it looks for")

// scan calls visit with the name of each record of a file, until visit returns an error.
func (e *Eraser) scan(
	ctx context.Context, in *file, visit func(partition string, ts record.Micros, offset int64) error,
) error {
	if err := e.codec.Acquire(ctx, 1); err != nil {
		return context.Cause(ctx)
	}
	defer e.codec.Release(1)

	if in.format == "jsonl" {
		return e.readLines(ctx, io.Discard, in, func(partition string, ts record.Micros, offset int64) (bool, error) {
			return false, visit(partition, ts, offset)
		})
	}

	p, err := e.openParquet(in)
	if err != nil {
		return err
	}
	if err := e.needCodec(p.memory); err != nil {
		return err
	}
	return p.read(ctx, false, func(row parquet.Row) error { return visit(row.Partition, row.TS, row.Offset) })
}

// readLines copies the lines of a JSONL object that keep selects to w. The caller holds e.codec.
func (e *Eraser) readLines(
	ctx context.Context, w io.Writer, in *file, keep func(string, record.Micros, int64) (bool, error),
) error {
	if err := e.needCodec(decoderMemory); err != nil {
		return err
	}

	var keepErr error
	counted := func(partition string, ts record.Micros, offset int64) (isKept bool, _ error) {
		e.permit.Progress()
		isKept, keepErr = keep(partition, ts, offset)
		return isKept, keepErr
	}
	err := jsonl.Filter(ctx, w, in.reader(), in.compression, counted)
	if err == nil || keepErr != nil {
		return err
	}
	return in.undecodable(ctx, err)
}

// undecodable converts the error of a decoder to a fileError, unless the fault is this node's.
func (f *file) undecodable(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.As(err, new(*fs.PathError)) {
		return err
	}
	return fileErrorf(f.key, "it cannot be decoded: %w", err)
}

// parquetReader reads the rows of a Parquet file.
type parquetReader struct {
	in     *file
	file   *parquetfile.File
	permit Permit
	weight int64 // of all records, roughly
	memory int64 // what reading takes
}

func (e *Eraser) openParquet(in *file) (*parquetReader, error) {
	f, err := parquetfile.Open(in.reader(), in.Bytes, in.compression)
	if err != nil {
		return nil, in.undecodable(context.Background(), err)
	}
	if id := e.env.Windows.Identity; f.Tenant != id.Tenant.String() || f.Queue != id.Queue {
		return nil, fileErrorf(in.key, "its footer names another queue")
	}
	f.IsJSON = func([]byte) bool { return true } // the file has its hash, and a payload stays as it is

	r := &parquetReader{in: in, file: f, permit: e.permit, weight: f.Records * int64(record.Weight(0, 0, 0))}
	for _, group := range f.Groups {
		r.weight += group.Uncompressed
		r.memory = max(r.memory, 2*group.Uncompressed) // one record may fill the group: compressed, and decompressed
	}
	r.memory += decoderMemory
	return r, nil
}

// read calls visit for each row. With cells, it also decodes the typed columns, and checks their statistics.
func (r *parquetReader) read(ctx context.Context, cells bool, visit func(parquet.Row) error) error {
	var lastColumn int
	if n := len(r.file.Columns); n > 0 {
		lastColumn = int(r.file.Columns[n-1].ID)
	}
	rows := r.file.Rows()
	if cells {
		rows = r.file.RowsWithCells()
	}

	for row, err := range rows {
		if err != nil {
			return r.in.undecodable(ctx, err)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		r.permit.Progress()
		err := visit(parquet.Row{
			Partition: row.Partition, Offset: row.Offset, TxID: row.TxID, TS: row.TS, Payload: row.Payload,
			LastColumn: lastColumn,
		})
		if err != nil {
			return err
		}
	}
	return nil
}
