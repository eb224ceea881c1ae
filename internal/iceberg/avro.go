package iceberg

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/avro"

	"queen/internal/hints"
)

// This file defines Iceberg's two kinds of Avro files: manifest files and manifest lists. The
// schemas have only those fields of the specification that Queen fills in. Readers find the fields
// by their ids.

const columnSizesField = `{"name":"column_sizes","default":null,"field-id":108,"type":["null",` +
	`{"type":"array","logicalType":"map","items":{"type":"record","name":"k117_v118","fields":[` +
	`{"name":"key","type":"int","field-id":117},{"name":"value","type":"long","field-id":118}]}}]},`

const entrySchema = `{"type":"record","name":"manifest_entry","fields":[` +
	`{"name":"status","type":"int","field-id":0},` +
	`{"name":"snapshot_id","type":["null","long"],"default":null,"field-id":1},` +
	`{"name":"sequence_number","type":["null","long"],"default":null,"field-id":3},` +
	`{"name":"file_sequence_number","type":["null","long"],"default":null,"field-id":4},` +
	`{"name":"data_file","field-id":2,"type":{"type":"record","name":"r2","fields":[` +
	`{"name":"content","type":"int","field-id":134},` +
	`{"name":"file_path","type":"string","field-id":100},` +
	`{"name":"file_format","type":"string","field-id":101},` +
	`{"name":"partition","field-id":102,"type":{"type":"record","name":"r102","fields":[` +
	`{"name":"ts_day","type":["null",{"type":"int","logicalType":"date"}],"default":null,"field-id":1000}]}},` +
	`{"name":"record_count","type":"long","field-id":103},` +
	`{"name":"file_size_in_bytes","type":"long","field-id":104},` +
	columnSizesField +
	`{"name":"value_counts","default":null,"field-id":109,"type":["null",` +
	`{"type":"array","logicalType":"map","items":{"type":"record","name":"k119_v120","fields":[` +
	`{"name":"key","type":"int","field-id":119},{"name":"value","type":"long","field-id":120}]}}]},` +
	`{"name":"null_value_counts","default":null,"field-id":110,"type":["null",` +
	`{"type":"array","logicalType":"map","items":{"type":"record","name":"k121_v122","fields":[` +
	`{"name":"key","type":"int","field-id":121},{"name":"value","type":"long","field-id":122}]}}]},` +
	`{"name":"lower_bounds","default":null,"field-id":125,"type":["null",` +
	`{"type":"array","logicalType":"map","items":{"type":"record","name":"k126_v127","fields":[` +
	`{"name":"key","type":"int","field-id":126},{"name":"value","type":"bytes","field-id":127}]}}]},` +
	`{"name":"upper_bounds","default":null,"field-id":128,"type":["null",` +
	`{"type":"array","logicalType":"map","items":{"type":"record","name":"k129_v130","fields":[` +
	`{"name":"key","type":"int","field-id":129},{"name":"value","type":"bytes","field-id":130}]}}]}]}}]}`

// The values of manifestEntry.Status.
const (
	statusExisting = 0
	statusAdded    = 1
	statusDeleted  = 2
)

// manifestEntry is one data object in a manifest file.
type manifestEntry struct {
	Status       int32    `avro:"status"`
	Snapshot     int64    `avro:"snapshot_id"`     // the version that added or deleted the object
	Sequence     int64    `avro:"sequence_number"` // this and the next field are the version that added it
	FileSequence int64    `avro:"file_sequence_number"`
	File         dataFile `avro:"data_file"`
}

type dataFile struct {
	Content   int32  `avro:"content"` // 0 is data
	Path      string `avro:"file_path"`
	Format    string `avro:"file_format"`
	Partition struct {
		Day int32 `avro:"ts_day"` // days since 1970-01-01
	} `avro:"partition"`
	Records     int64                `avro:"record_count"`
	Bytes       int64                `avro:"file_size_in_bytes"`
	ColumnSizes []columnStat[int64]  `avro:"column_sizes"` // always empty
	ValueCounts []columnStat[int64]  `avro:"value_counts"`
	NullCounts  []columnStat[int64]  `avro:"null_value_counts"`
	Lower       []columnStat[[]byte] `avro:"lower_bounds"`
	Upper       []columnStat[[]byte] `avro:"upper_bounds"`
}

type columnStat[T any] struct {
	Column int32 `avro:"key"`
	Value  T     `avro:"value"`
}

func (f *dataFile) addBounds(column int32, lower, upper []byte) {
	f.Lower = append(f.Lower, columnStat[[]byte]{Column: column, Value: lower})
	f.Upper = append(f.Upper, columnStat[[]byte]{Column: column, Value: upper})
}

func longBound(v int64) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(v)) }
func dayBound(v int32) []byte  { return binary.LittleEndian.AppendUint32(nil, uint32(v)) }

const listSchema = `{"type":"record","name":"manifest_file","fields":[` +
	`{"name":"manifest_path","type":"string","field-id":500},` +
	`{"name":"manifest_length","type":"long","field-id":501},` +
	`{"name":"partition_spec_id","type":"int","field-id":502},` +
	`{"name":"content","type":"int","field-id":517},` +
	`{"name":"sequence_number","type":"long","field-id":515},` +
	`{"name":"min_sequence_number","type":"long","field-id":516},` +
	`{"name":"added_snapshot_id","type":"long","field-id":503},` +
	`{"name":"added_files_count","type":"int","field-id":504},` +
	`{"name":"existing_files_count","type":"int","field-id":505},` +
	`{"name":"deleted_files_count","type":"int","field-id":506},` +
	`{"name":"added_rows_count","type":"long","field-id":512},` +
	`{"name":"existing_rows_count","type":"long","field-id":513},` +
	`{"name":"deleted_rows_count","type":"long","field-id":514},` +
	`{"name":"partitions","default":null,"field-id":507,"type":["null",` +
	`{"type":"array","element-id":508,"items":{"type":"record","name":"r508","fields":[` +
	`{"name":"contains_null","type":"boolean","field-id":509},` +
	`{"name":"contains_nan","type":["null","boolean"],"default":null,"field-id":518},` +
	`{"name":"lower_bound","type":["null","bytes"],"default":null,"field-id":510},` +
	`{"name":"upper_bound","type":["null","bytes"],"default":null,"field-id":511}]}}]}]}`

// manifestFile is one manifest file in a manifest list.
type manifestFile struct {
	Path            string             `avro:"manifest_path"`
	Length          int64              `avro:"manifest_length"`
	Spec            int32              `avro:"partition_spec_id"`
	Content         int32              `avro:"content"`
	Sequence        int64              `avro:"sequence_number"`
	MinSequence     int64              `avro:"min_sequence_number"`
	Snapshot        int64              `avro:"added_snapshot_id"`
	AddedFiles      int32              `avro:"added_files_count"`
	ExistingFiles   int32              `avro:"existing_files_count"`
	DeletedFiles    int32              `avro:"deleted_files_count"`
	AddedRecords    int64              `avro:"added_rows_count"`
	ExistingRecords int64              `avro:"existing_rows_count"`
	DeletedRecords  int64              `avro:"deleted_rows_count"`
	Partitions      []partitionSummary `avro:"partitions"` // has one element, for ts_day
}

type partitionSummary struct {
	ContainsNull bool   `avro:"contains_null"`
	ContainsNaN  bool   `avro:"contains_nan"`
	Lower        []byte `avro:"lower_bound"`
	Upper        []byte `avro:"upper_bound"`
}

// files returns the number of entries. Either all of them have statusDeleted, or none has.
func (m *manifestFile) files() int64 {
	return int64(m.AddedFiles) + int64(m.ExistingFiles) + int64(m.DeletedFiles)
}

// startsBefore reports whether the manifest file may list an object from before the given day.
func (m *manifestFile) startsBefore(day int32) bool {
	return len(m.Partitions) != 1 || len(m.Partitions[0].Lower) != 4 ||
		int32(binary.LittleEndian.Uint32(m.Partitions[0].Lower)) < day
}

// container is a kind of Avro object container file: a header and one uncompressed block. We
// write these files ourselves, because the Avro library orders the header at random, and PyIceberg
// cannot read the library's uncompressed files.
type container struct {
	schema *avro.Schema
	header []byte // the part of the header that all files of this kind share
}

// syncMarker takes the place of the 16 random bytes that follow the header and each block.
const syncMarker = "queen-iceberg-v1"

// headerEnd ends the header. It cannot occur earlier, because the header's values are text.
const headerEnd = "\x00" + syncMarker

// newContainer returns the container for a schema. The header of each file has extraKeys more keys
// than the three that every file has.
func newContainer(schema string, extraKeys int) container {
	header := binary.AppendVarint([]byte("Obj\x01"), int64(3+extraKeys))
	header = appendStrings(header, "avro.schema", schema, "avro.codec", "null", "format-version", "2")
	return container{schema: avro.MustParse(schema), header: header}
}

func appendStrings(b []byte, texts ...string) []byte {
	for _, text := range texts {
		b = append(binary.AppendVarint(b, int64(len(text))), text...)
	}
	return b
}

func newManifestContainer(avroSchema string) container {
	return newContainer(avroSchema, len(schema{}.manifestHeader(hints.Dialect{}))/2)
}

var (
	manifestContainer = sync.OnceValue(func() container { return newManifestContainer(entrySchema) })
	// writer1Container reads the manifest files of writer 1, which have no column_sizes.
	writer1Container = sync.OnceValue(func() container {
		return newManifestContainer(strings.Replace(entrySchema, columnSizesField, "", 1))
	})
	listContainer = sync.OnceValue(func() container { return newContainer(listSchema, 0) })
)

// file returns the file with n encoded records. extra has the header's extra keys and their values,
// in alternation.
func (c container) file(n int64, records []byte, extra ...string) []byte {
	file := append(appendStrings(bytes.Clone(c.header), extra...), headerEnd...)
	if n == 0 {
		return file
	}
	file = slices.Grow(file, 2*binary.MaxVarintLen64+len(records)+len(syncMarker))
	file = binary.AppendVarint(binary.AppendVarint(file, n), int64(len(records)))
	return append(append(file, records...), syncMarker...)
}

var errForeignFile = errors.New("not in the form that Queen writes")

// decodeFile calls visit with each record of a file that c.file returned. The file must have n
// records.
func decodeFile[T any](c container, file []byte, n int64, visit func(T) error) error {
	_, block, ok := bytes.Cut(file, []byte(headerEnd))
	ok = ok && bytes.HasPrefix(file, c.header)
	if ok && n == 0 && len(block) == 0 {
		return nil
	}

	block, hasCount := bytes.CutPrefix(block, binary.AppendVarint(nil, n))
	block, hasMarker := bytes.CutSuffix(block, []byte(syncMarker))
	size, width := binary.Varint(block)
	if !ok || n <= 0 || !hasCount || !hasMarker || width <= 0 || size != int64(len(block)-width) {
		return errForeignFile
	}

	rest := block[width:]
	for range n {
		var v T
		// Limit the input, because a decoded array can take many times its encoded size in memory.
		input := rest[:min(len(rest), maxRecordBytes)]
		unread, err := c.schema.Decode(input, &v)
		if err != nil {
			return fmt.Errorf("%w: %w", errForeignFile, err)
		}
		rest = rest[len(input)-len(unread):]
		if err := visit(v); err != nil {
			return err
		}
	}

	if len(rest) > 0 {
		return errForeignFile
	}
	return nil
}
