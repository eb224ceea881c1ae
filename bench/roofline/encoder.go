package roofline

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"

	"queen/encode"
	"queen/internal/record"
)

// EncoderCost is the cost of an encoder alone.
type EncoderCost struct {
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"` // of the objects
	// of the round that took the least CPU time: what else runs on a machine only adds to
	// that
	Cost Cost `json:"cost"`
}

// Encode encodes each window in a number of rounds and discards the result. One round before them
// is not counted: it fills the pools, which a running sink has filled long ago.
func Encode(ctx context.Context, windows []*Window, s Settings, rounds int) (EncoderCost, error) {
	var a EncoderCost
	f, err := encode.Lookup(s.Format, s.Compression)
	if err != nil {
		return a, err
	}
	for round := range 1 + rounds {
		out := counter(0)
		a.Records = 0
		watch := startStopwatch()
		for _, w := range windows {
			stats, err := f.Encode(ctx, &out, w.rows(s.Readers))
			if err != nil {
				return a, err
			}
			a.Records += stats.Records
		}
		a.Bytes = int64(out)
		if cost := watch.stop(); round == 1 || round > 1 && cost.CPU < a.Cost.CPU {
			a.Cost = cost
		}
	}
	return a, nil
}

// counter discards what is written to it and counts the bytes.
type counter int64

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}

// Dump writes the records of windows into a file, in the order of their objects, for a program that
// uses none of our packages. The file has the number of records, then for each its offset, its
// timestamp, and the partition's name, the transaction id and the payload with their lengths before
// them. Numbers are 8 bytes, little endian.
func Dump(ctx context.Context, file string, windows []*Window) (err error) {
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	out := bufio.NewWriterSize(f, 1<<20)
	records := int64(0)
	for _, w := range windows {
		records += w.list.Records
	}
	number(out, records)
	for _, w := range windows {
		err := w.read(ctx, w.appends, func(i int, body record.Body) error {
			name := w.list.Partitions[w.appends[i].Partition].Name
			for r, err := range body.Records() {
				if err != nil {
					return err
				}
				number(out, r.Offset)
				number(out, int64(body.Header().TS))
				text(out, []byte(name))
				text(out, r.TxID)
				text(out, r.Payload)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return out.Flush() // which names the first error of all writes
}

func number(out io.Writer, v int64) {
	var b [8]byte
	binary.LittleEndian.PutUint64(b[:], uint64(v))
	_, _ = out.Write(b[:])
}

func text(out io.Writer, v []byte) {
	number(out, int64(len(v)))
	_, _ = out.Write(v)
}
