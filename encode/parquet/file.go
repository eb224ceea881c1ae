package parquet

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/compress"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/arrow-go/v18/parquet/schema"

	"queen/encode/rows"
	"queen/internal/base/pagecodec"
	"queen/stages/typed"
)

const magic = "PAR1"

// fileSpec is what all row groups of a file have in common. Workers share it, and never change it.
type fileSpec struct {
	format  Format
	codec   compress.Codec
	props   *parquet.WriterProperties
	schema  *schema.Schema
	columns []typed.LakeColumn // the typed columns
}

// fileWriter writes finished row groups and the footer. It replaces the library's file.Writer,
// which can build only one row group at a time.
type fileWriter struct {
	spec       *fileSpec
	metadata   *metadata.FileMetaDataBuilder
	w          io.Writer
	position   int64 // offset of the next byte
	groups     int
	rows       int64
	mismatches []int64             // one for each typed column; nil if there is none
	findings   []typed.Findings    // as mismatches
	stats      []typed.ColumnStats // as mismatches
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
	codec, err := compress.GetCodec(pagecodec.Private(f.codec))
	if err != nil {
		return nil, err
	}

	spec := &fileSpec{
		format:  f,
		codec:   codec,
		props:   f.properties(r),
		schema:  schema.NewSchema(root),
		columns: r.Columns,
	}
	fw := &fileWriter{spec: spec, metadata: metadata.NewFileMetadataBuilder(spec.schema, spec.props, pairs), w: w}
	if len(r.Columns) > 0 {
		fw.mismatches = make([]int64, len(r.Columns))
		fw.findings = make([]typed.Findings, len(r.Columns))
		fw.stats = make([]typed.ColumnStats, len(r.Columns))
	}

	_, err = io.WriteString(fw, magic)
	return fw, err
}

func (w *fileWriter) Write(p []byte) (int, error) {
	n, err := w.w.Write(p)
	if err == nil && n < len(p) {
		err = io.ErrShortWrite
	}
	w.position += int64(n)
	return n, err
}

// writeGroup writes a row group, unless the group is empty.
func (w *fileWriter) writeGroup(g rowGroup) error {
	if g.rows == 0 {
		return nil
	}
	if w.groups == maxGroups {
		return fmt.Errorf("the window needs more than %d row groups, the limit of a Parquet file", maxGroups)
	}

	group := w.metadata.AppendRowGroup()
	group.SetNumRows(g.rows)
	for _, c := range g.chunks {
		if err := w.writeChunk(c, group.NextColumnChunk()); err != nil {
			return err
		}
	}
	if err := group.Finish(0, int16(w.groups)); err != nil {
		return err
	}

	w.groups++
	w.rows += int64(g.rows)
	for i, n := range g.mismatches {
		w.mismatches[i] += n
		w.findings[i].Merge(g.findings[i])
		w.stats[i].Merge(w.spec.columns[i].Type, g.stats[i])
	}
	return nil
}

// writeChunk writes a column chunk, and fills in its entry of the footer. The entry is the chunk's
// own metadata, with offsets that count from the start of the file.
func (w *fileWriter) writeChunk(c *chunk, entry *metadata.ColumnChunkMetaDataBuilder) error {
	built := c.metadata.Contents().MetaData
	info := metadata.ChunkMetaInfo{
		NumValues:        built.NumValues,
		IndexPageOffset:  -1,
		DataPageOffset:   w.position + built.DataPageOffset,
		CompressedSize:   built.TotalCompressedSize,
		UncompressedSize: built.TotalUncompressedSize,
	}
	hasDictionary := built.DataPageOffset > 0 // nothing else precedes the data pages
	if hasDictionary {
		info.DictPageOffset = w.position
	}

	if err := entry.Finish(info, hasDictionary, false, metadata.EncodingStats{}); err != nil {
		return err
	}
	entry.Contents().MetaData.EncodingStats = built.EncodingStats
	entry.Contents().MetaData.Statistics = built.Statistics

	for _, piece := range c.pieces {
		if _, err := w.Write(piece); err != nil {
			return err
		}
	}
	return nil
}

// close writes the footer.
func (w *fileWriter) close() error {
	footer, err := w.metadata.Finish()
	if err != nil {
		return err
	}
	size, err := footer.WriteTo(w, nil)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(size)), magic...))
	return err
}
