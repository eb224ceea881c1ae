package parquet

import (
	"slices"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/arrow-go/v18/parquet/schema"

	"queen/encode/rows"
	"queen/stages/record"
	"queen/stages/typed"
)

// Limits of row groups and pages. They affect the output, so they must not depend on the node.
const (
	// groupWeight limits the weight of a row group, which is roughly its uncompressed size in bytes
	// (record.Weight); see cutGroups. Readers prefer large groups, but each worker holds a group.
	// With 8 MiB, a group has about 22,000 records of 270 bytes, a window of the default size has
	// 16 groups to share out, and the default memory budget allows 7 workers.
	groupWeight = 8 << 20
	// A page ends at pageRows values, or before the value that would take the page's size in the
	// PLAIN encoding above pageBytes. A page has at least one value.
	pageRows  = 20_000
	pageBytes = 1 << 20
	// typedPageBytes replaces pageBytes for a typed string column. The library holds up to four
	// times a page, which libraryMemory must cover.
	typedPageBytes = 256 << 10
	// dictionaryBytes limits the PLAIN size of a group's partition dictionary. A group with a
	// larger dictionary uses no dictionary at all. The library would otherwise mix two encodings in
	// one chunk and list them in random order, so two attempts could write different bytes.
	dictionaryBytes = 512 << 10
	// statsBytes is the maximum length of a partition name in statistics; see omitNameStats.
	statsBytes = 1024
)

// These values affect memory use but not the output.
const (
	batchRows = 1024 // values handed to the library at a time
	// pageBufferBytes fits a page with its definition levels, also after a codec has expanded it.
	pageBufferBytes = rows.BufferBytes
	// libraryMemory is for the library's dictionary and pages. They need more only in a group of
	// many small records, whose pages are far smaller than its weight.
	libraryMemory = 1 << 20
	// openChunkMemory is for the library's writer of a column chunk, until the row group is written.
	openChunkMemory = 4 << 10
	// chunkFooterMemory is what a column chunk takes until the footer is written.
	chunkFooterMemory = 1 << 10
	// footerMemory is for the five fixed columns of the largest window: 5 GiB, in 640 full groups.
	footerMemory = 640 * 5 * chunkFooterMemory
	maxGroups    = 1<<15 - 1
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
func recordSchema(columns []typed.LakeColumn) (*schema.GroupNode, error) {
	type field struct {
		id         int
		name       string
		columnType typed.ColumnType
	}

	all := []field{
		{id: 1, name: "partition", columnType: typed.String},
		{id: 2, name: "offset", columnType: typed.Long},
		{id: 3, name: "transaction_id", columnType: typed.String},
		{id: 4, name: "ts", columnType: typed.Timestamp},
		{id: 5, name: "payload", columnType: typed.String},
	}
	for _, c := range columns {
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

func parquetType(t typed.ColumnType) (schema.LogicalType, parquet.Type) {
	const int32Digits = 9
	precision, scale := t.Digits()
	if precision > 0 {
		physical := parquet.Types.Int64
		if precision <= int32Digits {
			physical = parquet.Types.Int32
		}
		return schema.NewDecimalLogicalType(int32(precision), int32(scale)), physical
	}

	switch t {
	case typed.Date:
		return schema.DateLogicalType{}, parquet.Types.Int32
	case typed.String:
		return schema.StringLogicalType{}, parquet.Types.ByteArray
	case typed.Double:
		return schema.NoLogicalType{}, parquet.Types.Double
	case typed.Boolean:
		return schema.NoLogicalType{}, parquet.Types.Boolean
	case typed.Timestamp:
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
// The page size is effectively unlimited because we end the pages (see pageSize).
//
// DELTA_BINARY_PACKED would save about a byte per record in offset and ts. But Spark 3.2,
// Iceberg 1.7's reader for Spark and fastparquet 2023 cannot read that encoding.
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
		isString := c.Type == typed.String
		options = append(options,
			parquet.WithDictionaryFor(c.Name, isString),
			parquet.WithDictionaryCostFallbackFor(c.Name, false),
			parquet.WithStatsFor(c.Name, !isString && c.Type != typed.Boolean))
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
