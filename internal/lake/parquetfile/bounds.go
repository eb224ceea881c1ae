package parquetfile

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/apache/arrow-go/v18/arrow/memory"
	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/thrift/lib/go/thrift"

	"queen/stages/typed"
)

// The library allocates whatever count a file declares, and recurses for each level of a schema. A
// few bytes can ask for 32 GiB, and Go cannot recover from that or from a stack overflow. So this
// file checks the counts before the library uses them.

// maxFooterElements limits all lists of a footer together, for a limit as in OpenLimited. An object
// of 5 GiB with 256 typed columns has up to 2.4 million elements, and Open allows 3.2 million.
func maxFooterElements(limit int64) int { return int(max(1<<20, limit/64)) }

// readFooter reads and parses the footer, which starts at byte at.
func readFooter(r io.ReaderAt, at, size, limit int64) (*metadata.FileMetaData, error) {
	footer := make([]byte, size-tailBytes-at)
	if _, err := r.ReadAt(footer, at); err != nil {
		return nil, err
	}

	raw := newLike(metadata.FileMetaData{}.FileMetaData)
	in := &boundedLists{
		TProtocol: thrift.NewTCompactProtocolConf(&thrift.TMemoryBuffer{Buffer: bytes.NewBuffer(footer)}, nil),
		left:      min(len(footer), maxFooterElements(limit)),
	}
	if err := raw.Read(context.Background(), in); err != nil {
		return nil, fmt.Errorf("invalid footer: %w", err)
	}

	if len(raw.Schema) > 1+len(columns)+typed.MaxColumns {
		return nil, fmt.Errorf("its schema has %d columns", len(raw.Schema)-1)
	}
	for i, element := range raw.Schema {
		if n := int(element.GetNumChildren()); (i == 0 && n != len(raw.Schema)-1) || (i > 0 && n != 0) {
			return nil, fmt.Errorf("unexpected schema: %.70q has %d fields", element.Name, n)
		}
	}

	m, err := metadata.NewFileMetaData(footer, nil)
	if err != nil {
		return nil, fmt.Errorf("invalid footer: %w", err)
	}
	m.SetSourceFileSize(size)
	return m, nil
}

// newLike allocates a value of a type that is internal to the library.
func newLike[T any](*T) *T { return new(T) }

// boundedLists fails once the lists that it reads have declared too many elements.
type boundedLists struct {
	thrift.TProtocol
	left int
}

func (p *boundedLists) ReadListBegin(ctx context.Context) (thrift.TType, int, error) {
	kind, n, err := p.TProtocol.ReadListBegin(ctx)
	if err == nil && n > p.left {
		err = fmt.Errorf("a list of %d elements is too long", n)
	}
	p.left -= n
	return kind, n, err
}

// openColumn is group.Column with a check of each page.
func (f *File) openColumn(group *file.RowGroupReader, c int) (file.ColumnChunkReader, error) {
	pages, err := group.GetColumnPageReader(c)
	if err != nil {
		return nil, err
	}
	checked := &checkedPages{PageReader: pages, spec: f.specs[c]}
	column := f.ids.MetaData().Schema.Column(c)
	//nolint:staticcheck // deprecated, but nothing else takes a page reader
	return file.NewColumnReader(column, checked, memory.DefaultAllocator, f.ids.BufferPool()), nil
}

// checkedPages ends with an error at the first page that the format does not allow.
type checkedPages struct {
	file.PageReader
	spec columnSpec
	err  error
}

func (p *checkedPages) Next() bool {
	if p.err != nil || !p.PageReader.Next() {
		return false
	}

	page := p.Page()
	encoding := parquet.Encoding(page.Encoding())
	values := uint64(page.NumValues())
	if encoding == parquet.Encodings.DeltaBinaryPacked {
		perBlock, _ := binary.Uvarint(page.Data())
		values = max(values, perBlock)
	}
	if !p.spec.allows(encoding) || values > maxGroupRows || page.Type() == file.PageTypeDataPageV2 {
		p.err = fmt.Errorf("unexpected %s with %d values in %s", page.Type(), values, encoding)
	}
	return p.err == nil
}

func (p *checkedPages) Err() error { return cmp.Or(p.err, p.PageReader.Err()) }

// GetDictionaryPage is called only if Next has returned no dictionary. It would skip the check.
func (p *checkedPages) GetDictionaryPage() (*file.DictionaryPage, error) {
	return nil, fmt.Errorf("column %s does not begin with its dictionary", p.spec.name)
}
