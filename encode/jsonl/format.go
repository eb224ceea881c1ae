// Package jsonl writes data objects as JSON Lines: one record per line, optionally compressed
// (docs/reference/formats.md 7.2).
//
// A JSON library would rewrite payloads, and turn 42.00 into 42, for example. This package builds
// each line by appending bytes, so a payload keeps the producer's text. Only the line breaks in a
// payload change: each becomes a space.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package jsonl

import (
	"context"
	"io"

	"queen/encode/codec"
	"queen/encode/rows"
	"queen/stages"
	"queen/stages/typed"
)

// version identifies the line format in encoder ids. Increment it when any byte of a line changes.
const version = "jsonl/1"

// writerID begins the `writer` field of manifests and intents. Unlike the encoder id, it stays the
// same when the compression library is upgraded.
const writerID = "queen-s3/2.0.0 jsonl"

// Format is JSONL with one codec.
type Format struct{ codec codec.Codec }

// New returns the line format with this codec.
func New(c codec.Codec) Format { return Format{codec: c} }

// Name is the format as settings, intents and manifests spell it.
func (Format) Name() string { return "jsonl" }

// Compression is the name of the codec: zstd, gzip or none.
func (f Format) Compression() string { return f.codec.Name() }

// Level is the codec's level as an intent records it.
func (f Format) Level() int { return f.codec.Level() }

// Ext is the extension of object keys, without the leading dot.
func (f Format) Ext() string { return "jsonl" + f.codec.Suffix() }

// ContentType is the media type of the stored bytes. Only the media type and the extension show the
// compression. Objects have no Content-Encoding, because HTTP clients would then decompress them on
// download.
func (f Format) ContentType() string {
	if t := f.codec.ContentType(); t != "" {
		return t
	}
	return "application/x-ndjson"
}

// Writer is the value of `writer` in manifests.
func (f Format) Writer() string {
	if f.codec.Name() == "none" {
		return writerID
	}
	return writerID + "+" + f.codec.Name()
}

// Encoder identifies everything that affects the output: two binaries with the same Encoder write
// the same bytes for the same rows. A node that redoes a window relies on that.
func (f Format) Encoder() string { return version + " " + f.codec.Encoder() }

// Memory is the peak memory for encoding one object, in bytes. Only the compressor counts.
func (f Format) Memory(workers int) int64 { return f.codec.Memory(workers) }

// Codec is the compressor.
func (f Format) Codec() codec.Codec { return f.codec }

// Encode writes the rows to w as one object. If the rows are out of order, Encode fails before
// writing anything. Writes to w are never concurrent, and end before Encode returns. After an
// error, the caller must discard the output. Typed columns affect only the stats (see Checks).
func (f Format) Encode(ctx context.Context, w io.Writer, r rows.Rows) (stages.Stats, error) {
	stats, err := r.Check()
	if err != nil {
		return stages.Stats{}, err
	}
	z, err := f.codec.Writer(w, r.Workers)
	if err != nil {
		return stages.Stats{}, err
	}

	newFormatter := newLineFormatter
	var checkers []*checker
	if Checks(r.Columns) {
		stats.Mismatches = make([]int64, len(r.Columns))
		stats.Findings = make([]typed.Findings, len(r.Columns))
		newFormatter = func(reserve rows.ReserveFunc) rows.Formatter {
			c := &checker{columns: r.Columns}
			checkers = append(checkers, c)
			return newCheckingFormatter(reserve, c)
		}
	}
	if err := rows.Pump(ctx, z, r, newFormatter); err != nil {
		z.Abort()
		return stages.Stats{}, err
	}

	for _, c := range checkers {
		c.addTo(&stats)
	}
	return stats, z.Close()
}
