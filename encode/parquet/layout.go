package parquet

import (
	"slices"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/arrow-go/v18/parquet/schema"

	"queen/encode/rows"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Limits of row groups and pages. They affect the output, so they must not depend on the node.
const (
	// A row group ends at groupRows records, or before the record that would take the group's
	// weight above groupWeight. The weight is roughly the uncompressed size in bytes
	// (record.Weight). A group has at least one record.
	groupRows   = 100_000
	groupWeight = 16 << 20
	// cellWeight is what each typed column adds to the weight of a record. It is the size of the
	// largest cell in typedRows, apart from the bytes of a string.
	cellWeight = 9
	// A page ends at pageRows values, or before the value that would take the page's size in the
	// PLAIN encoding above pageBytes. A page has at least one value.
	pageRows  = 20_000
	pageBytes = 1 << 20
	// dictionaryBytes limits the PLAIN size of a group's partition dictionary. A group with a
	// larger dictionary uses no dictionary at all. The library would otherwise mix two encodings in
	// one chunk and list them in random order, so two attempts could write different bytes.
	dictionaryBytes = 1 << 20
	// A typed string column gets a dictionary only if the group has at least this many rows for
	// each distinct string.
	rowsPerDistinctString = 4
	// statsBytes is the maximum length of a partition name in statistics; see omitNameStats.
	statsBytes = 1024
)

// These values affect memory use but not the output.
const (
	batchRows = 1024 // values handed to the library at a time
	// maxBufferedTxIDs limits the bytes of transaction ids buffered per group. If a group has more,
	// its ids are read from the log again.
	maxBufferedTxIDs = 4 << 20
	spansBytes       = groupRows * (32 + 8) // one span per append, plus a quarter for slice growth
	pageSlack        = 64 << 10             // definition levels, and codec overhead for incompressible data
	extraBuffers     = 2                    // buffers for reading the ids, in addition to rows.Memory
	// dictionaryMemory is the memory of the library's dictionary in the worst case, when the
	// dictionary is full of short, distinct names.
	dictionaryMemory = 8 << 20
	footerMemory     = 2 << 20 // 4 KiB per row group, until the footer is written
	// columnFooterMemory is the footer's memory for one typed column, in about 150 row groups.
	columnFooterMemory = 128 << 10
	maxGroups          = 1<<15 - 1
)

// Column indexes. The typed columns follow the payload.
const (
	partitionColumn = iota
	offsetColumn
	txIDColumn
	tsColumn
	payloadColumn
)

// recordSchema returns the Parquet schema, whose root is named queen_record. The field ids match
// the Iceberg table.
func recordSchema(typed []sinkapi.LakeColumn) (*schema.GroupNode, error) {
	type field struct {
		id         int
		name       string
		columnType sinkapi.ColumnType
	}
	all := []field{
		{id: 1, name: "partition", columnType: sinkapi.String},
		{id: 2, name: "offset", columnType: sinkapi.Long},
		{id: 3, name: "transaction_id", columnType: sinkapi.String},
		{id: 4, name: "ts", columnType: sinkapi.Timestamp},
		{id: 5, name: "payload", columnType: sinkapi.String},
	}
	for _, c := range typed {
		all = append(all, field{id: c.ID, name: c.Name, columnType: c.Type})
	}
	nodes := make(schema.FieldList, len(all))
	for i, f := range all {
		repetition := parquet.Repetitions.Required
		if i >= payloadColumn {
			repetition = parquet.Repetitions.Optional
		}
		logical, physical := parquetType(f.columnType)
		node, err := schema.NewPrimitiveNodeLogical(f.name, repetition, logical, physical, 0, int32(f.id))
		if err != nil {
			return nil, err
		}
		nodes[i] = node
	}
	return schema.NewGroupNode("queen_record", parquet.Repetitions.Required, nodes, -1)
}

func parquetType(t sinkapi.ColumnType) (schema.LogicalType, parquet.Type) {
	switch t {
	case sinkapi.String:
		return schema.StringLogicalType{}, parquet.Types.ByteArray
	case sinkapi.Double:
		return schema.NoLogicalType{}, parquet.Types.Double
	case sinkapi.Boolean:
		return schema.NoLogicalType{}, parquet.Types.Boolean
	case sinkapi.Timestamp:
		return schema.NewTimestampLogicalType(true, schema.TimeUnitMicros), parquet.Types.Int64
	default:
		return schema.NoLogicalType{}, parquet.Types.Int64
	}
}

// omitNameStats reports whether a partition name is empty or too long for statistics. The broker
// creates no such names. The library would ignore an empty name when computing a row group's
// minimum, and readers would then wrongly skip that group.
func omitNameStats(r rows.Rows) bool {
	return slices.ContainsFunc(r.List.Partitions, func(p record.Partition) bool {
		return p.Name == "" || len(p.Name) > statsBytes
	})
}

// properties sets every option explicitly, so that the output does not depend on library defaults.
// The page size is effectively unlimited because columns.go ends the pages.
func (f Format) properties(r rows.Rows) *parquet.WriterProperties {
	options := []parquet.WriterProperty{
		parquet.WithCreatedBy("queen-s3"),
		parquet.WithVersion(parquet.V1_0),
		parquet.WithDataPageVersion(parquet.DataPageV1),
		parquet.WithDataPageSize(1 << 40),
		parquet.WithDictionaryPageSizeLimit(2 * dictionaryBytes),
		parquet.WithBatchSize(batchRows),
		parquet.WithCompression(f.codec),
		parquet.WithCompressionLevel(f.level),
		parquet.WithDictionaryDefault(false),
		parquet.WithDictionaryFor("partition", true),
		parquet.WithDictionaryCostFallbackFor("partition", false),
		parquet.WithEncoding(parquet.Encodings.Plain),
		parquet.WithEncodingFor("offset", parquet.Encodings.DeltaBinaryPacked),
		parquet.WithEncodingFor("ts", parquet.Encodings.DeltaBinaryPacked),
		parquet.WithStats(true),
		parquet.WithStatsFor("partition", !omitNameStats(r)),
		parquet.WithStatsFor("transaction_id", false),
		parquet.WithStatsFor("payload", false),
		parquet.WithMaxStatsSize(statsBytes),
		parquet.WithPageIndexEnabled(false),
		parquet.WithBloomFilterEnabled(false),
	}
	for _, c := range r.Columns {
		// Strings have no statistics, because the library leaves "" out of a minimum.
		isString := c.Type == sinkapi.String
		options = append(options,
			parquet.WithDictionaryFor(c.Name, isString),
			parquet.WithDictionaryCostFallbackFor(c.Name, false),
			parquet.WithStatsFor(c.Name, !isString && c.Type != sinkapi.Boolean))
	}
	return parquet.NewWriterProperties(options...)
}

// footerMetadata returns the footer's key-value pairs, in order.
func footerMetadata(r rows.Rows) (metadata.KeyValueMetadata, error) {
	kv := metadata.NewKeyValueMetadata()
	for _, pair := range [][2]string{{"queen.envelope", "1"}, {"queen.queue", r.Queue}, {"queen.tenant", r.Tenant}} {
		if err := kv.Append(pair[0], pair[1]); err != nil {
			return nil, err
		}
	}
	return kv, nil
}
