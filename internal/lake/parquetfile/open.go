// Package parquetfile reads the Parquet objects of a lake. It is stricter than a general Parquet
// reader, and accepts only what docs/reference/formats.md 7.4 allows.
//
// It uses arrow-go's column readers and shares only the page codecs with encode/parquet, so it does
// not inherit the writer's bugs. Even for a corrupt or malicious file, memory is bounded by the
// largest page that the format allows.
package parquetfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/apache/arrow-go/v18/arrow/memory"
	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/compress"
	"github.com/apache/arrow-go/v18/parquet/file"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/arrow-go/v18/parquet/schema"

	"queen/internal/base/pagecodec"
)

// These limits of the format also bound the reader's memory.
const (
	maxGroupRows = 1 << 17 // 8 MiB of records, which weigh at least 64 bytes each
	maxFooter    = 64 << 20
	maxIDPage    = 2 << 20  // a page of the column partition, offset, transaction_id or ts
	maxPayload   = 49 << 20 // a page of payloads, which may hold one record of the maximum push size
	// maxTyped limits the typed columns of a row group. Up to four string columns can read one field
	// of a Kafka record, because its path can be spelled in four ways (typed.Root).
	maxTyped = 4 * maxPayload
)

// tailBytes follow the footer: its length, and the magic bytes.
const tailBytes = 8

// File is an object with a valid footer.
type File struct {
	Queue, Tenant string
	Records       int64
	Columns       []Column // the typed columns, in the order of their ids
	Groups        []Group
	// IsJSON checks each payload. Open sets it to json.Valid.
	IsJSON func(payload []byte) bool

	ids, payloads *file.Reader
	// payloadProperties belongs to the reader payloads, which reads the typed columns too.
	payloadProperties *parquet.ReaderProperties
	specs             []columnSpec // of all columns
	typedLimit        int64        // see openTyped
}

// Group says which bytes of a row group Rows reads: those of the five fixed columns.
type Group struct {
	Start, End   int64 // offsets in the file
	Uncompressed int64 // the size of those columns
}

// Open reads the footer of an object that is size bytes long. compression is the expected codec of
// the object's pages: zstd or snappy.
func Open(r io.ReaderAt, size int64, compression string) (*File, error) {
	return OpenLimited(r, size, compression, maxTyped)
}

// OpenLimited is like Open, but fails if a footer, a page or the typed columns of a row group have
// more than limit bytes.
func OpenLimited(r io.ReaderAt, size int64, compression string, limit int64) (*File, error) {
	return openFile(r, size, compression, limit, limit)
}

// OpenWithPageLimit is like OpenLimited, but accepts the same footers as Open.
func OpenWithPageLimit(r io.ReaderAt, size int64, compression string, limit int64) (*File, error) {
	return openFile(r, size, compression, maxTyped, limit)
}

func openFile(r io.ReaderAt, size int64, compression string, footerLimit, limit int64) (f *File, err error) {
	defer recoverAsError(&err)
	footer, err := locateFooter(r, size, min(maxFooter, footerLimit))
	if err != nil {
		return nil, err
	}
	meta, err := readFooter(r, footer, size, footerLimit)
	if err != nil {
		return nil, err
	}

	properties := func(page int64) *parquet.ReaderProperties {
		p := parquet.NewReaderProperties(memory.DefaultAllocator)
		p.BufferedStreamEnabled = true
		p.BufferSize = 64 << 10
		p.MaxCompressedPageSize = min(page, size)
		p.MaxUncompressedPageSize = page
		return p
	}
	open := func(p *parquet.ReaderProperties) (*file.Reader, error) {
		return file.NewParquetReader(io.NewSectionReader(r, 0, size), file.WithReadProps(p), file.WithMetadata(meta))
	}

	f = &File{IsJSON: json.Valid, payloadProperties: properties(min(maxPayload, limit)), typedLimit: limit}
	if f.ids, err = open(properties(maxIDPage)); err != nil {
		return nil, err
	}
	if f.payloads, err = open(f.payloadProperties); err != nil {
		return nil, err
	}
	if err := f.checkFooter(); err != nil {
		return nil, err
	}

	codec, known := map[string]compress.Compression{
		"zstd":   compress.Codecs.Zstd,
		"snappy": compress.Codecs.Snappy,
	}[compression]
	if !known {
		return nil, fmt.Errorf("unsupported Parquet compression %q", compression)
	}
	if err := f.checkGroups(codec, footer); err != nil {
		return nil, err
	}

	// The library picks a chunk's codec by the number in the footer.
	for _, group := range meta.RowGroups {
		for _, chunk := range group.Columns {
			setCodec(&chunk.MetaData.Codec, pagecodec.Private(codec))
		}
	}
	return f, nil
}

// setCodec sets a field whose type is internal to the library.
func setCodec[T ~int64](field *T, codec compress.Compression) { *field = T(codec) }

// recoverAsError turns a panic of the library into an error.
func recoverAsError(err *error) {
	if r := recover(); r != nil {
		*err = fmt.Errorf("the Parquet library panicked: %v", r)
	}
}

// locateFooter checks the magic bytes and the footer length, and returns the footer's offset. The
// library would allocate whatever length a file declares.
func locateFooter(r io.ReaderAt, size, limit int64) (int64, error) {
	const magic = "PAR1"
	var head [4]byte
	var tail [tailBytes]byte
	if size < int64(len(head)+len(tail)) {
		return 0, fmt.Errorf("%d bytes are too few for a Parquet file", size)
	}

	if _, err := r.ReadAt(head[:], 0); err != nil {
		return 0, err
	}
	if _, err := r.ReadAt(tail[:], size-int64(len(tail))); err != nil {
		return 0, err
	}
	if string(head[:]) != magic || string(tail[4:]) != magic {
		return 0, fmt.Errorf("invalid magic bytes %q and %q, expected %s", head, tail[4:], magic)
	}

	length := int64(uint32(tail[0]) | uint32(tail[1])<<8 | uint32(tail[2])<<16 | uint32(tail[3])<<24)
	at := size - int64(len(tail)) - length
	if length > limit || at < int64(len(head)) {
		return 0, fmt.Errorf("invalid footer length %d", length)
	}
	return at, nil
}

func (f *File) checkFooter() error {
	m := f.ids.MetaData()
	if m.GetVersion() != 1 || m.GetCreatedBy() != "queen-s3" {
		return fmt.Errorf("unexpected format version %d or creator %q", m.GetVersion(), m.GetCreatedBy())
	}

	pairs := m.KeyValueMetadata()
	keys := pairs.Keys()
	values := pairs.Values()
	if !slices.Equal(keys, []string{"queen.envelope", "queen.queue", "queen.tenant"}) || values[0] != "1" {
		return fmt.Errorf("unexpected footer metadata %q = %q", keys, values)
	}

	f.Queue = values[1]
	f.Tenant = values[2]
	f.Records = m.GetNumRows()
	return f.readSchema(m)
}

// columnSpec describes a column as the format requires it.
type columnSpec struct {
	name      string
	physical  parquet.Type
	optional  bool
	logical   schema.LogicalType
	converted schema.ConvertedType
	stats     bool
	// A chunk is PLAIN, unless it has a dictionary or is DELTA_BINARY_PACKED and the column allows that.
	// Only versions 1 to 5 of the layout have written DELTA_BINARY_PACKED.
	dictionary, delta bool
}

// allows reports whether the column's pages may have the encoding.
func (want columnSpec) allows(encoding parquet.Encoding) bool {
	return encoding == parquet.Encodings.Plain ||
		(want.dictionary && encoding == parquet.Encodings.PlainDict) ||
		(want.delta && encoding == parquet.Encodings.DeltaBinaryPacked)
}

// columns are the columns that every object has. The typed columns follow them.
var columns = [...]columnSpec{
	{
		name: "partition", physical: parquet.Types.ByteArray,
		logical: schema.StringLogicalType{}, converted: schema.ConvertedTypes.UTF8,
		stats: true, dictionary: true,
	},
	{
		name: "offset", physical: parquet.Types.Int64,
		logical: schema.NoLogicalType{}, converted: schema.ConvertedTypes.None,
		stats: true, delta: true,
	},
	{
		name: "transaction_id", physical: parquet.Types.ByteArray,
		logical: schema.StringLogicalType{}, converted: schema.ConvertedTypes.UTF8,
	},
	{
		name: "ts", physical: parquet.Types.Int64,
		logical:   schema.NewTimestampLogicalType(true, schema.TimeUnitMicros),
		converted: schema.ConvertedTypes.TimestampMicros,
		stats:     true, delta: true,
	},
	{
		name: "payload", physical: parquet.Types.ByteArray, optional: true,
		logical: schema.StringLogicalType{}, converted: schema.ConvertedTypes.UTF8,
	},
}

func (want columnSpec) matches(c *schema.Column) bool {
	repetition := parquet.Repetitions.Required
	if want.optional {
		repetition = parquet.Repetitions.Optional
	}
	return c.Path() == want.name && c.PhysicalType() == want.physical &&
		c.SchemaNode().RepetitionType() == repetition &&
		want.logical.Equals(c.LogicalType()) && c.ConvertedType() == want.converted
}

// readSchema checks the schema, and sets f.Columns and f.specs.
func (f *File) readSchema(m *metadata.FileMetaData) error {
	n := m.Schema.NumColumns()
	if m.Schema.Root().Name() != "queen_record" || n < len(columns) {
		return fmt.Errorf("unexpected schema %s", m.Schema)
	}
	for i, want := range columns {
		if !want.matches(m.Schema.Column(i)) {
			return fmt.Errorf("column %s has another name or type in the schema %s", want.name, m.Schema)
		}
	}

	f.specs = slices.Clone(columns[:])
	for i := len(columns); i < n; i++ {
		if err := f.addColumn(m.Schema.Column(i)); err != nil {
			return fmt.Errorf("column %.70q: %w", m.Schema.Column(i).Path(), err)
		}
	}
	return nil
}

// checkGroups checks the sizes of the row groups, and sets f.Groups. It also checks that their column
// chunks fill the file up to the footer, without gaps.
func (f *File) checkGroups(codec compress.Compression, footer int64) error {
	m := f.ids.MetaData()
	at := int64(4)
	rows := int64(0)
	for g := range m.NumRowGroups() {
		group := m.RowGroup(g)
		if n := group.NumRows(); n < 1 || n > maxGroupRows || group.NumColumns() != len(f.specs) {
			return fmt.Errorf("row group %d has %d rows and %d columns", g, n, group.NumColumns())
		}
		if group.FileOffset() != at || int(group.Ordinal()) != g {
			return fmt.Errorf("row group %d has ordinal %d and offset %d, expected offset %d",
				g, group.Ordinal(), group.FileOffset(), at)
		}
		rows += group.NumRows()

		fixed := Group{Start: at}
		for c, spec := range f.specs {
			chunk, err := group.ColumnChunk(c)
			if err == nil {
				err = checkChunk(chunk, spec, codec, at, group.NumRows())
			}
			if err != nil {
				return fmt.Errorf("row group %d, column %s: %w", g, spec.name, err)
			}
			at += chunk.TotalCompressedSize()
			if c < len(columns) {
				fixed.End = at
				fixed.Uncompressed += chunk.TotalUncompressedSize()
			}
		}
		f.Groups = append(f.Groups, fixed)
	}

	if at != footer {
		return fmt.Errorf("its row groups end at byte %d, its footer begins at %d", at, footer)
	}
	if rows != f.Records {
		return fmt.Errorf("its row groups have %d rows, its footer says %d", rows, f.Records)
	}
	return nil
}

func checkChunk(
	chunk *metadata.ColumnChunkMetaData, want columnSpec, codec compress.Compression, at, rows int64,
) error {
	begin := chunk.DataPageOffset()
	encodings := []parquet.Encoding{parquet.Encodings.Plain, parquet.Encodings.RLE}
	if want.delta && slices.Contains(chunk.Encodings(), parquet.Encodings.DeltaBinaryPacked) {
		encodings[0] = parquet.Encodings.DeltaBinaryPacked
	}
	if chunk.HasDictionaryPage() {
		begin = chunk.DictionaryPageOffset()
		encodings = []parquet.Encoding{parquet.Encodings.PlainDict, parquet.Encodings.Plain, parquet.Encodings.RLE}
		if !want.dictionary || chunk.DataPageOffset() <= begin {
			return errors.New("unexpected dictionary page")
		}
	}

	switch {
	case begin != at || chunk.TotalCompressedSize() < 1:
		return fmt.Errorf("has %d bytes at byte %d, expected at %d", chunk.TotalCompressedSize(), begin, at)
	case !slices.Equal(chunk.PathInSchema(), parquet.ColumnPath{want.name}) || chunk.Type() != want.physical ||
		chunk.FileOffset() != at:
		return fmt.Errorf("is %s of %s, at byte %d", chunk.PathInSchema(), chunk.Type(), chunk.FileOffset())
	case chunk.NumValues() != rows:
		return fmt.Errorf("has %d values, expected %d", chunk.NumValues(), rows)
	case chunk.Compression() != codec:
		return fmt.Errorf("is compressed with %s", chunk.Compression())
	case !slices.Equal(chunk.Encodings(), encodings):
		return fmt.Errorf("has the encodings %v, expected %v", chunk.Encodings(), encodings)
	case !pagesMatch(chunk, encodings[0]):
		return fmt.Errorf("unexpected page encodings %v", chunk.EncodingStats())
	case chunk.HasIndexPage() || chunk.GetColumnIndexLocation() != nil || chunk.GetOffsetIndexLocation() != nil ||
		chunk.BloomFilterOffset() > 0 ||
		chunk.CryptoMetadata() != nil || chunk.FilePath() != "":
		return errors.New("unexpected index, bloom filter, encryption or external file")
	}
	return nil
}

// pagesMatch reports whether all pages of a chunk have the given encoding, and whether the chunk
// has a dictionary page if and only if its metadata declares a dictionary.
func pagesMatch(chunk *metadata.ColumnChunkMetaData, encoding parquet.Encoding) bool {
	dictionaries := 0
	data := 0
	for _, s := range chunk.EncodingStats() {
		if s.Encoding != encoding {
			return false
		}
		switch s.PageType {
		case file.PageTypeDictionaryPage:
			dictionaries++
		case file.PageTypeDataPage:
			data++
		}
	}
	return data == 1 && (dictionaries == 1) == chunk.HasDictionaryPage()
}

// chunkStats returns the PLAIN-encoded minimum and maximum of a column chunk, and its null count.
// The minimum and maximum are nil if the chunk does not record them.
func chunkStats(chunk *metadata.ColumnChunkMetaData) (low, high []byte, nulls int64, err error) {
	if set, err := chunk.StatsSet(); err != nil || !set {
		return nil, nil, 0, err
	}
	s, err := chunk.Statistics()
	if err != nil || s == nil {
		return nil, nil, 0, err
	}
	if s.HasMinMax() {
		low = s.EncodeMin()
		high = s.EncodeMax()
	}
	return low, high, s.NullCount(), nil
}
