// Package parquet writes data objects as Parquet files (docs/reference/formats.md 7.4).
//
// Parquet stores a row group column by column, so a usual writer holds the whole group in memory.
// The payloads of a group can be too large for that. This package reads the records of a group
// from the log twice instead: first for the columns that identify a record, then for the payloads,
// which it streams through arrow-go's low-level column writer.
//
// The matching reader is internal/lake/parquetfile.
package parquet

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"sync"

	"github.com/apache/arrow-go/v18/parquet/compress"

	"queen/encode/codec"
	"queen/encode/ordered"
	"queen/encode/rows"
	"queen/internal/pagecodec"
	"queen/stages"
)

// arrowVersion is the version of arrow-go. The version affects the output, so it is part of every
// encoder id. A test checks that the constant matches the build.
const arrowVersion = "v18.8.0"

// layoutVersion identifies the file layout in encoder ids. Increment it when page or row group
// boundaries, an encoding, the footer or the rules of package extract change.
const layoutVersion = "parquet/2"

// writerID begins the `writer` field of manifests. It includes the major version of arrow-go.
const writerID = "queen-s3/2.0.0 parquet/18 "

// Format is Parquet with one codec.
type Format struct {
	name  string
	level int // as an intent records it
	codec compress.Compression
	id    string     // library and options of the codec
	pages *sync.Pool // of *pageBuffer
}

// List returns all Parquet formats at all levels, the defaults first.
func List() []Format {
	var all []Format
	for _, level := range codec.ZstdLevels() {
		id := codec.Library + " " + pagecodec.ID(level)
		all = append(all, Format{name: "zstd", level: level, codec: compress.Codecs.Zstd, id: id, pages: &sync.Pool{}})
	}
	// The snappy encoder has separate assembly for each architecture, with no guarantee of
	// identical output.
	id := codec.Library + " snappy " + runtime.GOARCH
	return append(all, Format{name: "snappy", codec: compress.Codecs.Snappy, id: id, pages: &sync.Pool{}})
}

// Name is the format as settings, intents and manifests spell it.
func (Format) Name() string { return "parquet" }

// Compression is the codec of all pages: zstd or snappy.
func (f Format) Compression() string { return f.name }

// Level is the compression level, as an intent records it. It is 0 for snappy, which has no levels.
func (f Format) Level() int { return f.level }

// Ext is the extension of object keys. Parquet compresses inside the file, so the extension does
// not show the compression.
func (Format) Ext() string { return "parquet" }

// ContentType is the media type of the object.
func (Format) ContentType() string { return "application/vnd.apache.parquet" }

// Writer is the value of `writer` in manifests.
func (f Format) Writer() string { return writerID + f.name }

// Encoder identifies everything that affects the output: two binaries with the same Encoder write
// the same bytes for the same rows. A node that redoes a window relies on that (contract B1).
func (f Format) Encoder() string {
	return fmt.Sprintf("%s groups %d rows %d weight, pages %d rows %d bytes, arrow-go %s, %s",
		layoutVersion, groupRows, groupWeight, pageRows, pageBytes,
		arrowVersion, f.id)
}

// Memory is the peak memory for encoding one object, in bytes, excluding rows.Memory and
// ColumnMemory. It covers:
//   - the transaction ids, offsets and timestamps of one row group;
//   - the page that is being built, or the partition dictionary if that is larger;
//   - the pages that are being compressed, and their compressors;
//   - the buffers for reading the records more than once, and the footer.
//
// A record larger than a page needs up to eight times its size in addition (contract section 4).
// Such a record is held in the read buffer, in the library's value buffer (which grows to the next
// power of two), in the page, and in the compressed page.
func (f Format) Memory(workers int) int64 {
	const page = pageBytes + pageSlack
	// Transaction ids are either buffered, or read from the log again through extra buffers.
	ids := max(maxBufferedTxIDs, extraBuffers*rows.BufferBytes)
	fixed := int64(ids + spansBytes + max(3*page, dictionaryMemory) + footerMemory + extraBuffers*rows.BufferBytes)
	compressor := pagecodec.Memory + codec.ZstdTables(f.level)
	if workers <= 1 {
		return fixed + compressor
	}
	return fixed + int64(workers+1)*compressor + int64(ordered.MaxPending(workers))*2*page
}

// Encode writes the rows to w as one object. If the rows are out of order, Encode fails before
// writing anything. Only the caller's goroutine writes to w. After an error, the caller must
// discard the output.
func (f Format) Encode(ctx context.Context, w io.Writer, r rows.Rows) (stages.Stats, error) {
	stats, err := r.Check()
	if err != nil {
		return stages.Stats{}, err
	}
	o := &stickyErrorWriter{w: w}
	typed := newTypedRows(r.Columns)
	// The library reports some errors by panicking, which must fail only this window.
	err = stages.CatchPanic(func() error { return encode(ctx, f, o, r, typed) })
	if o.err != nil {
		err = o.err // the library may have dropped or replaced the write error
	}
	if err != nil {
		return stages.Stats{}, err
	}
	if len(r.Columns) > 0 {
		stats.Mismatches = typed.mismatches
	}
	return stats, nil
}

// stickyErrorWriter remembers the first error of w, because the library ignores some write errors.
type stickyErrorWriter struct {
	w   io.Writer
	err error
}

func (o *stickyErrorWriter) Write(p []byte) (int, error) {
	if o.err != nil {
		return 0, o.err
	}
	n, err := o.w.Write(p)
	if err == nil && n < len(p) {
		err = io.ErrShortWrite
	}
	o.err = err
	return n, err
}
