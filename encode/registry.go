// Package encode turns the sorted appends of a window into the bytes of its object.
//
// Stage is the pipeline stage, NewRegistry lists the formats and Layouts the layouts. Each format
// is a subpackage (jsonl, parquet); codec has the compressors and rows the code that formats share.
// To add a format, read docs/formats.md section 7, write a subpackage and add it to NewRegistry.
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
)

// Rows is the input of a Format.
type Rows = rows.Rows

// Format writes one kind of object. Its output depends only on the content of the rows: it is
// identical on every node, for any number of readers and cores (contract B1).
type Format interface {
	Name() string        // jsonl, parquet
	Compression() string // the effective codec: zstd, gzip, none; zstd, snappy
	Level() int          // of the codec
	Ext() string         // of keys, without the leading dot: jsonl.zst
	ContentType() string
	Writer() string  // as in manifests: queen-s3/2.0.0 jsonl+zstd
	Encoder() string // library, version and every option that affects the output
	Memory() int64   // peak bytes for encoding one object, excluding read-ahead
	// Encode writes one object. Rows out of order are rejected before the first byte.
	Encode(ctx context.Context, w io.Writer, r Rows) (stages.Stats, error)
}

var (
	_ Format = jsonl.Format{}
	_ Format = parquet.Format{}
)

// Formats returns every format that this binary can write, the default first.
func Formats() []Format { return NewRegistry(nil) }

// NewRegistry returns a registry of all formats. limiter throttles their compressors and may be
// nil.
func NewRegistry(limiter *codec.CPULimiter) Registry {
	var all Registry
	for _, c := range codec.List(limiter) {
		all = append(all, jsonl.New(c))
	}
	for _, f := range parquet.List() {
		all = append(all, f)
	}
	return all
}

// UnknownError reports that an intent or a setting names a format or layout that this binary does
// not support. Such a window is left to a node that does.
type UnknownError struct {
	Format, Compression string
	Layout              string // empty if the format is what is unknown
}

func (e *UnknownError) Error() string {
	if e.Layout != "" {
		return fmt.Sprintf("layout %q is unsupported: finish the window with the version of queen "+
			"that started it, or a newer one", e.Layout)
	}
	return fmt.Sprintf("format %q with compression %q is unsupported: "+
		"finish the window with the version of queen that started it, or a newer one", e.Format, e.Compression)
}

// Registry is a list of formats that reuse their encoders, so keep one to encode many objects.
// Encoders that are not used for a while are freed.
type Registry []Format

// Memory is the peak memory in bytes for encoding one object in any format, since a redo may
// require any of them.
func (r Registry) Memory() (peak int64) {
	for _, f := range r {
		peak = max(peak, f.Memory())
	}
	return peak
}

// Lookup finds a format by the two names that an intent records.
func (r Registry) Lookup(format, compression string) (Format, error) {
	for _, f := range r {
		if f.Name() == format && f.Compression() == compression {
			return f, nil
		}
	}
	return nil, &UnknownError{Format: format, Compression: compression}
}

// Lookup finds a format in a new registry. Use it to inspect a format or to write a single object.
func Lookup(format, compression string) (Format, error) {
	return NewRegistry(nil).Lookup(format, compression)
}
