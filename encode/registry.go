// Package encode turns the records of a window into the bytes of its data objects. Stage is the
// pipeline stage. A Format, such as JSONL with zstd, determines the bytes of an object. A layout
// determines whether a window becomes one object or one object per partition.
//
// A node may crash in the middle of an upload, and another node then writes the same window again,
// under the same keys. Both attempts must produce the same bytes, or an object could differ from
// the hash in its manifest. So the output of a Format depends only on the records, and never on
// the clock, the node or the number of cores.
//
// Each format is a subpackage: jsonl and parquet. Package codec contains the compressors, and
// package rows defines the input that all formats read.
//
// A program that composes the stages adds a format by putting it in its own Registry
// (docs/stages.md). The queen binary needs more than an entry in NewRegistry: its settings, memory
// plan, lake readers, SQL views and tables also name the formats. Search for "jsonl" and "parquet",
// and read section 7 of docs/reference/formats.md.
package encode

import (
	"context"
	"fmt"
	"io"

	"queen/encode/codec"
	"queen/encode/jsonl"
	"queen/encode/parquet"
	"queen/encode/rows"
	"queen/stages"
	"queen/stages/typed"
)

// Rows is the input of a Format.
type Rows = rows.Rows

// Format writes one kind of object. Its output depends only on the content of the rows: it is
// identical on every node, for any number of workers and cores. So a window that is redone gets the
// same bytes.
type Format interface {
	Name() string        // jsonl or parquet
	Compression() string // zstd, gzip or none for jsonl; zstd or snappy for parquet
	Level() int          // the compression level
	Ext() string         // the extension of object keys, such as jsonl.zst
	ContentType() string
	Writer() string  // the manifest's `writer`, such as "queen-s3/2.0.0 jsonl+zstd"
	Encoder() string // library, version and every option that affects the output
	// Memory is the peak memory for encoding one object, in bytes, excluding the read-ahead
	// buffers.
	Memory(workers int) int64
	// Encode writes one object. Rows out of order are rejected before the first byte.
	Encode(ctx context.Context, w io.Writer, r Rows) (stages.Stats, error)
}

var (
	_ Format = jsonl.Format{}
	_ Format = parquet.Format{}
)

// ColumnMemory is how many bytes a window's typed columns add to the Memory of its format. weight
// is the window's weight in bytes.
func ColumnMemory(f Format, columns []typed.LakeColumn, workers int, weight int64) int64 {
	switch f.(type) {
	case parquet.Format:
		return parquet.ColumnMemory(columns, workers, weight)
	case jsonl.Format:
		return jsonl.ColumnMemory(columns, workers)
	}
	return 0
}

// OnlyChecks reports whether a format counts the mismatches of these columns without writing the
// columns. The window's manifest then lacks the counts.
func OnlyChecks(f Format, columns []typed.LakeColumn) bool {
	_, isJSONL := f.(jsonl.Format)
	return isJSONL && jsonl.Checks(columns)
}

// NewRegistry returns a registry of all formats at all levels, the defaults first.
func NewRegistry() Registry {
	var all Registry
	for _, c := range codec.List() {
		all = append(all, jsonl.New(c))
	}
	for _, f := range parquet.List() {
		all = append(all, f)
	}
	return all
}

// UnknownError reports that an intent or a setting names a format or layout that this binary does
// not support. Such a window is left to a node that supports it.
type UnknownError struct {
	Format, Compression string
	Layout              string // set only if the layout is unknown
}

func (e *UnknownError) Error() string {
	if e.Layout != "" {
		return fmt.Sprintf("layout %q is unsupported: finish the window with the version of queen "+
			"that started it, or a newer one", e.Layout)
	}
	return fmt.Sprintf("format %q with compression %q is unsupported: "+
		"finish the window with the version of queen that started it, or a newer one", e.Format, e.Compression)
}

// Registry is a list of formats. The formats reuse their encoders, so keep the same Registry for
// many objects. Encoders that are not used for a while are freed.
type Registry []Format

// Lookup finds a format by the names that an intent records. If the format lacks the given level,
// Lookup takes the next lower level: zstd supports levels 1, 3 and 6, so level 5 selects 3. Level 0
// selects the default. The error is an *UnknownError.
func (r Registry) Lookup(format, compression string, level int) (Format, error) {
	var found Format
	for _, f := range r {
		if f.Name() != format || f.Compression() != compression {
			continue
		}
		if found == nil || (f.Level() <= level && (found.Level() > level || f.Level() > found.Level())) {
			found = f
		}
	}
	if found == nil {
		return nil, &UnknownError{Format: format, Compression: compression}
	}
	return found, nil
}
