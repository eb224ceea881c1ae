package lake

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
)

// Cat writes the records of every committed window as JSON lines, queue by queue and in window
// order. It is like `zstd -dc` for a whole lake, in any format and compression: a Parquet row is
// printed as the equivalent line.
//
// Cat stops with an error at an object that is corrupt or does not match its manifest. The records
// before that point have already been written. If a manifest is missing between two windows, Cat
// continues, and counts a problem in the summary.
func Cat(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error) {
	a := &audit{store: store, options: o, report: func(Problem) {}}
	queues, err := a.list(ctx)
	if err != nil {
		return a.summary, err
	}
	out := bufio.NewWriterSize(to, 1<<16)
	for _, q := range queues {
		a.summary.Queues++
		ks := slices.Sorted(maps.Keys(q.manifests))
		for i, k := range ks {
			if i > 0 {
				a.summary.Problems += int(k - ks[i-1] - 1)
			}
			if err := a.cat(ctx, q.manifests[k], out); err != nil {
				return a.summary, errors.Join(err, out.Flush())
			}
		}
	}
	return a.summary, out.Flush()
}

// catObject writes the lines of one object.
func (a *audit) catObject(ctx context.Context, key string, m *Manifest, out *bufio.Writer) (objectStats, error) {
	if m.Format == "parquet" {
		var line []byte
		return readParquet(ctx, a.store, key, m, func(_ int64, row Row) error {
			line = appendLine(line[:0], row)
			_, err := out.Write(line)
			return err
		})
	}
	return readObject(ctx, a.store, key, m.Compression, func(_ int64, line []byte) error {
		_, err := out.Write(line)
		return errors.Join(err, out.WriteByte('\n'))
	})
}

// cat writes the lines of one window.
func (a *audit) cat(ctx context.Context, key string, out *bufio.Writer) error {
	text, err := a.read(ctx, key)
	if err != nil {
		return err
	}
	m, err := parseManifest(text)
	if err == nil {
		err = m.checkReadable()
	}
	if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	a.summary.Windows++
	a.summary.Lost += m.lostRecords()
	for _, o := range m.Objects {
		s, err := a.catObject(ctx, o.Key, &m, out)
		if err == nil && s.sum != o.SHA256 {
			err = fmt.Errorf("sha256 is %s, its manifest says %s", s.sum, o.SHA256)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", o.Key, err)
		}
		a.summary.Objects++
		a.summary.Records += s.records
		a.summary.Bytes += s.bytes
	}
	return nil
}
