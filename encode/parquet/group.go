package parquet

import (
	"bytes"
	"fmt"

	"github.com/apache/arrow-go/v18/parquet/file"
	"github.com/apache/arrow-go/v18/parquet/metadata"

	"queen/encode/batches"
	"queen/internal/base/pagecodec"
	"queen/stages/record"
	"queen/stages/typed"
)

// rowGroup is a row group in memory.
type rowGroup struct {
	rows       int
	chunks     []*chunk            // one for each column
	mismatches []int64             // one for each typed column
	findings   []typed.Findings    // one for each typed column
	stats      []typed.ColumnStats // one for each typed column
}

// chunk is a column chunk in memory: its compressed pages and their headers. Its place in the file
// is not known yet, so the offsets in its metadata count from the start of the chunk.
type chunk struct {
	metadata *metadata.ColumnChunkMetaDataBuilder
	pages    file.PageWriter // writes to the chunk
	pieces   [][]byte
	size     int64
}

// Write keeps a copy of p, so a chunk takes only the memory of its compressed pages.
func (c *chunk) Write(p []byte) (int, error) {
	c.pieces = append(c.pieces, bytes.Clone(p))
	c.size += int64(len(p))
	return len(p), nil
}

// Tell returns the offset of the next byte, as the library's page writer requires.
func (c *chunk) Tell() int64 { return c.size }

// buffers is the scratch space of a worker. The slices grow on demand, so a small window allocates
// little.
type buffers struct {
	txIDs, payloads []byte // the open page of each column
	compressed      []byte
	levels          []int16
	narrowed        []int32 // the values of one array of an INT32 column
}

// groupBuilder builds one row group from records. It copies transaction ids and payloads straight
// into pages, and compresses each page when it is full. The other columns are small. They are
// collected as spans and Arrow arrays, and encoded at the end.
type groupBuilder struct {
	rowGroup
	spec            *fileSpec
	buffers         *buffers
	txIDs, payloads plainColumn
	spans           []span
	nameBytes       int // size of a dictionary of the group's partition names
	typed           *batches.Builder
	columns         []batches.Column // from typed, once the group is complete
}

// span describes records of one partition that share a timestamp and have consecutive offsets, as
// the records of an append do.
type span struct {
	name        string
	ts          record.Micros
	base, count int64
}

// newGroupBuilder returns the builder of a row group with about the given number of appends. The
// builder uses buf until finish has returned.
func newGroupBuilder(spec *fileSpec, buf *buffers, appends int) (*groupBuilder, error) {
	b := &groupBuilder{
		spec:    spec,
		buffers: buf,
		spans:   make([]span, 0, appends),
		typed:   batches.NewBuilder(spec.columns, arrayLimits),
	}

	for i := range spec.schema.NumColumns() {
		c := &chunk{metadata: metadata.NewColumnChunkMetaDataBuilder(spec.props, spec.schema.Column(i))}
		var err error
		// Only encryption needs the ordinals of the group and the column, so both are 0.
		c.pages, err = file.NewPageWriter(c, pagecodec.Private(spec.format.codec), spec.format.level, c.metadata,
			0, 0, spec.props.Allocator(), false, nil, nil)
		if err != nil {
			return nil, err
		}
		b.chunks = append(b.chunks, c)
	}

	b.txIDs = b.newPlainColumn(txIDColumn, &buf.txIDs)
	b.payloads = b.newPlainColumn(payloadColumn, &buf.payloads)
	return b, nil
}

// add appends a record. It keeps neither txID nor payload. An empty payload becomes NULL.
func (b *groupBuilder) add(name string, ts record.Micros, offset int64, txID, payload []byte) error {
	b.addToSpan(name, ts, offset)
	b.rows++

	if len(b.spec.columns) > 0 {
		b.typed.Add(payload)
	}

	if err := b.txIDs.add(txID); err != nil {
		return err
	}
	if len(payload) == 0 {
		payload = nil
	}
	return b.payloads.add(payload)
}

// addToSpan extends the last span by a record, or starts a span.
func (b *groupBuilder) addToSpan(name string, ts record.Micros, offset int64) {
	last := len(b.spans) - 1
	if last < 0 || b.spans[last].name != name {
		b.nameBytes += 4 + len(name)
	} else if s := &b.spans[last]; s.ts == ts && s.base+s.count == offset {
		s.count++
		return
	}
	b.spans = append(b.spans, span{name: name, ts: ts, base: offset, count: 1})
}

// finish encodes what is still buffered, and returns the row group.
func (b *groupBuilder) finish() (rowGroup, error) {
	if b.rows == 0 {
		return rowGroup{}, nil
	}

	b.columns = b.typed.Finish()
	for _, c := range b.columns {
		b.mismatches = append(b.mismatches, c.Mismatches)
		b.findings = append(b.findings, c.Findings)
		b.stats = append(b.stats, c.Stats)
	}

	for index, c := range b.chunks {
		if err := b.finishColumn(index); err != nil {
			return rowGroup{}, fmt.Errorf("column %s: %w", c.metadata.Descr().Name(), err)
		}
	}
	return b.rowGroup, nil
}

func (b *groupBuilder) finishColumn(index int) error {
	switch index {
	case partitionColumn:
		return b.writeColumn(index, b.writePartitions)
	case offsetColumn:
		return b.writeColumn(index, b.writeInts(func(s *span, nth int64) int64 { return s.base + nth }))
	case txIDColumn:
		return b.txIDs.close()
	case tsColumn:
		return b.writeColumn(index, b.writeInts(func(s *span, _ int64) int64 { return int64(s.ts) }))
	case payloadColumn:
		return b.payloads.close()
	default:
		column := &b.columns[index-payloadColumn-1]
		return b.writeColumn(index, func(w file.ColumnChunkWriter) error { return b.writeTyped(w, column) })
	}
}
