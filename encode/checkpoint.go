package encode

import (
	"encoding/hex"
	"io"
	"strconv"

	"queen/encode/codec"
	"queen/encode/jsonl"
	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// CheckpointType is the media type of a checkpoint.
const CheckpointType = "application/zstd"

// Checkpoint writes a checkpoint, which lists the next offset of each partition after window k. The
// output is compact JSON in one zstd frame (docs/reference/formats.md 7.5), and depends only on the
// arguments. positions must be sorted by name. After an error, the caller must discard what was
// written.
func (r Registry) Checkpoint(w io.Writer, k uint64, end record.Micros, positions []sinkapi.Position) error {
	z, err := r.checkpointCodec().Writer(w, 1)
	if err != nil {
		return err
	}

	text := append(make([]byte, 0, 2*checkpointFlushBytes), `{"k":`...)
	text = strconv.AppendUint(text, k, 10)
	text = append(text, `,"tEnd":`...)
	text = strconv.AppendInt(text, int64(end), 10)
	text = append(text, `,"positions":[`...)

	for i, p := range positions {
		if i > 0 {
			text = append(text, ',')
		}
		text = appendPosition(text, p)
		if len(text) < checkpointFlushBytes {
			continue
		}
		if _, err := z.Write(text); err != nil {
			z.Abort()
			return err
		}
		text = text[:0]
	}

	if _, err := z.Write(append(text, "]}"...)); err != nil {
		z.Abort()
		return err
	}
	return z.Close()
}

// checkpointFlushBytes is roughly how much text is buffered before it goes to the compressor.
const checkpointFlushBytes = 32 << 10

// CheckpointMemory returns how many bytes of memory Checkpoint needs at most.
func (r Registry) CheckpointMemory() int64 { return r.checkpointCodec().Memory(1) }

// checkpointCodec returns the registry's zstd codec at the default level. Checkpoints thus use the
// same pool of encoders as data objects.
func (r Registry) checkpointCodec() codec.Codec {
	for _, f := range r {
		if lines, ok := f.(jsonl.Format); ok && lines.Compression() == "zstd" {
			return lines.Codec()
		}
	}
	panic("encode: the registry has no zstd")
}

func appendPosition(b []byte, p sinkapi.Position) []byte {
	b = append(b, `["`...)
	b = append(jsontext.AppendEscaped(b, p.Name), `",`...)
	b = strconv.AppendInt(b, p.Offset, 10)
	if p.ID == [16]byte{} {
		return append(b, ']')
	}

	b = append(b, `,"`...)
	for i, part := range [][]byte{p.ID[:4], p.ID[4:6], p.ID[6:8], p.ID[8:10], p.ID[10:]} {
		if i > 0 {
			b = append(b, '-')
		}
		b = hex.AppendEncode(b, part)
	}
	b = append(b, '"')
	if p.MaxTime != nil {
		b = strconv.AppendInt(append(b, ','), *p.MaxTime, 10)
	}
	return append(b, ']')
}
