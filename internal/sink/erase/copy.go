package erase

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"io"

	"queen/encode"
	"queen/encode/jsonl"
	"queen/encode/parquet"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file writes the copy of a file without some records. The copy replaces a file that may have no other copy, so it
// is decoded again, and compared with the records that went into it.

const (
	// largeRecordCopies is the memory of a record above parquet.MaxCompactedRowWeight, in multiples of its weight.
	largeRecordCopies = 8
	lineBufferBytes   = 256 << 10
)

// digest identifies a sequence of records.
type digest struct {
	maphash.Hash
	records int64
}

func (d *digest) addRow(row parquet.Row) {
	d.records++
	var fixed [5 * 8]byte
	lengths := [...]int{len(row.Partition), len(row.TxID), len(row.Payload)}
	for i, n := range [...]int64{row.Offset, int64(row.TS), int64(lengths[0]), int64(lengths[1]), int64(lengths[2])} {
		binary.LittleEndian.PutUint64(fixed[8*i:], uint64(n))
	}
	_, _ = d.Write(fixed[:]) // a Hash does not fail
	_, _ = d.WriteString(row.Partition)
	_, _ = d.WriteString(row.TxID)
	_, _ = d.Write(row.Payload)
}

// verify fails unless read adds the same records to another digest.
func (d *digest) verify(copied *file, read func(*digest) error) error {
	var decoded digest
	decoded.SetSeed(d.Seed())
	if err := read(&decoded); err != nil {
		return err
	}
	if decoded.records != d.records || decoded.Sum64() != d.Sum64() {
		return fileErrorf(copied.key, "its copy does not have the records that were written, so it was not replaced")
	}
	copied.Records = d.records
	return nil
}

// formatFor returns the format of a copy.
func (e *Eraser) formatFor(name, compression string) (encode.Format, error) {
	var level int // the default
	if compression == e.env.Format.Compression() {
		level = e.env.Format.Level()
	}
	return e.env.Formats.Lookup(name, compression, level)
}

// copyObject appends an object without the erased records to out. The copy has the same key, format and columns.
func (e *Eraser) copyObject(
	ctx context.Context, out *output, in *file, columns []typed.LakeColumn, erased record.Runs,
) (*file, error) {
	format, err := e.formatFor(in.format, in.compression)
	if err != nil {
		return nil, &fileError{key: in.key, reason: err}
	}
	if err := e.codec.Acquire(ctx, 1); err != nil {
		return nil, context.Cause(ctx)
	}
	defer e.codec.Release(1)

	switch format := format.(type) {
	case jsonl.Format:
		return e.copyLines(ctx, out, in, format, erased)
	case parquet.Format:
		c := &parquetCopy{eraser: e, format: format, options: parquet.CompactedOptions{Columns: columns}}
		return c.write(ctx, out, in.key, func() error {
			return c.addFile(ctx, in, erased, func(int64) {})
		})
	}
	return nil, fmt.Errorf("%s has the unknown format %q", in.key, in.format)
}

func (e *Eraser) copyLines(
	ctx context.Context, out *output, in *file, format jsonl.Format, erased record.Runs,
) (*file, error) {
	if err := e.needCodec(decoderMemory + format.Memory(1)); err != nil {
		return nil, err
	}

	var written digest
	copied, err := out.add(func(w io.Writer) error {
		compressor, err := format.Codec().Writer(w, 1)
		if err != nil {
			return err
		}

		lines := bufio.NewWriterSize(io.MultiWriter(compressor, &written), lineBufferBytes)
		err = e.readLines(ctx, lines, in, func(partition string, ts record.Micros, offset int64) (bool, error) {
			isKept := !erased.Has(partition, ts, offset)
			if isKept {
				written.records++
			}
			return isKept, nil
		})
		if err == nil {
			err = lines.Flush()
		}
		if err != nil {
			compressor.Abort()
			return err
		}
		return compressor.Close()
	})
	if err != nil {
		return nil, err
	}

	copied.describe(in.key, format)
	return copied, written.verify(copied, func(decoded *digest) error {
		return e.readLines(ctx, decoded, copied, func(string, record.Micros, int64) (bool, error) {
			decoded.records++
			return true, nil
		})
	})
}

func (f *file) describe(key string, format encode.Format) {
	f.key = key
	f.format = format.Name()
	f.compression = format.Compression()
	f.contentType = format.ContentType()
}

// parquetCopy writes the kept records of one or more files to a Parquet file.
type parquetCopy struct {
	eraser  *Eraser
	format  parquet.Format
	options parquet.CompactedOptions // write sets the tenant and the queue

	add     func(parquet.Row) error
	written digest
	weight  int64 // of the files so far
	stats   []typed.ColumnStats
}

// write appends the copy to out, and verifies it. fill calls addFile.
func (c *parquetCopy) write(ctx context.Context, out *output, key string, fill func() error) (*file, error) {
	id := c.eraser.env.Windows.Identity
	c.options.Tenant = id.Tenant.String()
	c.options.Queue = id.Queue
	copied, err := out.add(func(w io.Writer) (err error) {
		buffered := bufio.NewWriter(w)
		c.stats, err = c.format.EncodeCompacted(buffered, c.options, func(add func(parquet.Row) error) error {
			c.add = add
			return fill()
		})
		if err != nil {
			return err
		}
		return buffered.Flush()
	})
	if err != nil {
		return nil, err
	}

	copied.describe(key, c.format)
	return copied, c.written.verify(copied, func(decoded *digest) error {
		p, err := c.eraser.openParquet(copied) // the memory of the encoder is free again
		if err != nil {
			return err
		}
		return p.read(ctx, true, func(row parquet.Row) error {
			decoded.addRow(row)
			return nil
		})
	})
}

// addFile copies the records of a file that are not erased. It calls onKept with the index of each in that file.
func (c *parquetCopy) addFile(ctx context.Context, in *file, erased record.Runs, onKept func(index int64)) error {
	p, err := c.eraser.openParquet(in)
	if err != nil {
		return err
	}
	c.weight += p.weight
	memory := p.memory + c.format.CompactedMemory(c.options.Columns, c.weight)
	if err := c.eraser.needCodec(memory); err != nil {
		return err
	}

	index := int64(-1)
	return p.read(ctx, false, func(row parquet.Row) error {
		index++
		if erased.Has(row.Partition, row.TS, row.Offset) {
			return nil
		}
		if err := row.Check(); err != nil {
			return &fileError{key: in.key, reason: err}
		}
		if weight := int64(row.Weight()); weight > parquet.MaxCompactedRowWeight {
			if err := c.eraser.needCodec(memory + largeRecordCopies*weight); err != nil {
				return err
			}
		}

		onKept(index)
		c.written.addRow(row)
		return c.add(row)
	})
}
