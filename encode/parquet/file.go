package parquet

import (
	"bytes"
	"encoding/binary"
	"io"

	"github.com/apache/arrow-go/v18/arrow/memory"
	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/compress"
	"github.com/apache/arrow-go/v18/parquet/file"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/arrow-go/v18/parquet/schema"

	"queen/encode/ordered"
	"queen/encode/rows"
)

const magic = "PAR1"

// fileWriter replaces the library's file.Writer, which compresses on only one goroutine. Both write
// the same bytes, and the library still encodes the values, pages and metadata. fileWriter
// compresses pages in parallel, but must write them in order. So every step that writes to the
// object, or needs a position in the object, goes through the ordered queue.
type fileWriter struct {
	format   Format
	codec    compress.Codec
	props    *parquet.WriterProperties
	metadata *metadata.FileMetaDataBuilder
	out      *positionWriter
	queue    *ordered.Queue
	parallel bool
}

func newFileWriter(f Format, w io.Writer, r rows.Rows) (*fileWriter, error) {
	root, err := recordSchema(r.Columns)
	if err != nil {
		return nil, err
	}
	pairs, err := footerMetadata(r)
	if err != nil {
		return nil, err
	}
	codec, err := compress.GetCodec(f.codec)
	if err != nil {
		return nil, err
	}
	props := f.properties(r)
	fw := &fileWriter{
		format:   f,
		codec:    codec,
		props:    props,
		metadata: metadata.NewFileMetadataBuilder(schema.NewSchema(root), props, pairs),
		out:      &positionWriter{w: w},
		queue:    ordered.New(r.Workers),
		parallel: r.Workers > 1,
	}
	_, err = io.WriteString(fw.out, magic)
	return fw, err
}

// newColumn starts the next column chunk of a row group. The caller closes it.
func (w *fileWriter) newColumn(
	group *metadata.RowGroupMetaDataBuilder, groupIndex, columnIndex int,
) (file.ColumnChunkWriter, error) {
	chunk := group.NextColumnChunk()
	pages, err := file.NewPageWriter(w.out, w.format.codec, w.format.level, chunk,
		int16(groupIndex), int16(columnIndex), w.props.Allocator(), false, nil, nil)
	if err != nil {
		return nil, err
	}
	if w.parallel {
		pages = parallelPageWriter{PageWriter: pages, file: w}
	}
	return file.NewColumnChunkWriter(chunk, pages, w.props), nil
}

// finishGroup ends a row group whose columns are closed.
func (w *fileWriter) finishGroup(group *metadata.RowGroupMetaDataBuilder, index, rows int) error {
	group.SetNumRows(rows)
	return w.queue.Then(func() error { return group.Finish(0, int16(index)) })
}

// close writes the remaining pages and the footer.
func (w *fileWriter) close() error {
	if err := w.queue.Wait(); err != nil {
		return err
	}
	footer, err := w.metadata.Finish()
	if err != nil {
		return err
	}
	size, err := footer.WriteTo(w.out, nil)
	if err != nil {
		return err
	}
	_, err = w.out.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(size)), magic...))
	return err
}

// abort waits for the compressors and writes nothing more.
func (w *fileWriter) abort() { w.queue.Abort(io.ErrClosedPipe) }

// compress returns the compressed form of a page, in dst if that is large enough.
func (w *fileWriter) compress(dst, page []byte) []byte {
	if bound := int(w.codec.CompressBound(int64(len(page)))); cap(dst) < bound {
		dst = make([]byte, 0, bound)
	}
	return w.codec.EncodeLevel(dst[:0], page, w.format.level)
}

// parallelPageWriter gets uncompressed pages from a column writer, and passes them on compressed.
// Its methods return a size of 0, because the compressed size is not known yet. The file's metadata
// does not use that size.
type parallelPageWriter struct {
	file.PageWriter
	file *fileWriter
}

// smallPageBytes is the size up to which a page is compressed on the caller's goroutine, because a
// background task would not pay off.
const smallPageBytes = 32 << 10

// pageBuffer holds a page that is compressed in the background.
type pageBuffer struct{ plain, compressed []byte }

func (parallelPageWriter) HasCompressor() bool { return false }

func (p parallelPageWriter) WriteDataPage(page file.DataPage) (int64, error) {
	w := p.file
	header := file.DataPageConfig{
		Num:              page.NumValues(),
		Encoding:         parquet.Encoding(page.Encoding()),
		UncompressedSize: page.UncompressedSize(),
		Stats:            page.Statistics(),
	}
	write := func(data []byte) error {
		levels := parquet.Encodings.RLE
		out := file.NewDataPageV1WithConfig(memory.NewBufferBytes(data), levels, levels, header)
		defer out.Release()
		_, err := p.PageWriter.WriteDataPage(out)
		return err
	}
	switch data := page.Data(); {
	case len(data) <= smallPageBytes:
		data = w.compress(nil, data)
		return 0, w.queue.Then(func() error { return write(data) })
	case len(data) > pageBytes+pageSlack: // a large record: write it at once, to hold only one such page
		if err := w.queue.Wait(); err != nil {
			return 0, err
		}
		return 0, write(w.compress(nil, data))
	default:
		b, ok := w.format.pages.Get().(*pageBuffer)
		if !ok {
			b = &pageBuffer{}
		}
		b.plain = append(b.plain[:0], data...)
		return 0, w.queue.Add(
			func() error { b.compressed = w.compress(b.compressed, b.plain); return nil },
			func() error { defer w.format.pages.Put(b); return write(b.compressed) })
	}
}

// WriteDictionaryPage leaves the compression to the library.
func (p parallelPageWriter) WriteDictionaryPage(page *file.DictionaryPage) (int64, error) {
	data := memory.NewBufferBytes(bytes.Clone(page.Data()))
	clone := file.NewDictionaryPage(data, page.NumValues(), parquet.Encoding(page.Encoding()))
	return 0, p.file.queue.Then(func() error {
		_, err := p.PageWriter.WriteDictionaryPage(clone)
		return err
	})
}

func (p parallelPageWriter) Close(hasDict, fallback bool) error {
	return p.file.queue.Then(func() error { return p.PageWriter.Close(hasDict, fallback) })
}

// positionWriter counts the bytes written, as the library's page writer requires.
type positionWriter struct {
	w        io.Writer
	position int64
}

func (p *positionWriter) Write(b []byte) (int, error) {
	n, err := p.w.Write(b)
	p.position += int64(n)
	return n, err
}

// Tell returns the offset of the next byte in the object.
func (p *positionWriter) Tell() int64 { return p.position }
