package lake

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"

	"queen/stages/record"
)

// Filter selects the records that Cat writes. The zero value selects all records.
type Filter struct {
	Partition string         // only this partition; empty = all
	From, To  *record.Micros // only the records with From <= ts < To; nil = no limit
}

// Cat writes the records of every committed window as JSON lines, queue by queue and in window
// order. It is like `zstd -dc` for a whole lake, in any format and compression: a Parquet row is
// printed as the equivalent line. Cat does not open an object if its manifest shows that the filter
// selects none of its records. It never writes an erased record.
//
// If o selects several queues, each line begins with the fields "queue" and "tenant", so that a
// reader can tell the queues apart.
//
// Cat stops with an error at an object that is corrupt or does not match its manifest; the records
// before that point have already been written. A manifest that is missing between two windows only
// counts as a problem in the summary, and only if the gap overlaps the filter's range of time.
func Cat(ctx context.Context, store Store, o Options, f Filter, to io.Writer) (Summary, error) {
	r := NewReader(store, o)
	queues, err := r.Queues(ctx)
	if err != nil {
		return r.Summary, err
	}

	p := &printer{
		Reader:    r,
		partition: f.Partition,
		from:      *cmp.Or(f.From, new(record.Beginning)),
		to:        *cmp.Or(f.To, new(record.Micros(math.MaxInt64))),
		out:       bufio.NewWriterSize(to, 1<<16),
	}
	defer Expect(store, PlanEach(queues, p.plan))()
	for _, q := range queues {
		r.Summary.Queues++
		if len(queues) > 1 {
			p.opening = AppendQuoted([]byte(`{"queue":`), q.Queue)
			p.opening = append(AppendQuoted(append(p.opening, `,"tenant":`...), q.Tenant), ',')
		}
		if err := p.printQueue(ctx, q); err != nil {
			return r.Summary, errors.Join(err, p.out.Flush())
		}
	}

	if r.Summary.Gaps.Windows > 0 {
		err = r.Summary.Gaps.locate(ctx, r, queues...)
	}
	return r.Summary, errors.Join(err, p.out.Flush())
}

// printer writes the records that a Filter selects.
type printer struct {
	*Reader
	partition string
	from, to  record.Micros
	out       *bufio.Writer
	opening   []byte // if set, replaces the opening brace of each line
}

func (p *printer) wantsPartition(name string) bool { return p.partition == "" || p.partition == name }

func (p *printer) wantsTime(ts record.Micros) bool { return p.from <= ts && ts < p.to }

func (p *printer) wantsRow(row Row) bool {
	return p.wantsPartition(row.Partition) && p.wantsTime(row.TS)
}

func (p *printer) printQueue(ctx context.Context, q *QueueKeys) (err error) {
	ks := slices.Sorted(maps.Keys(q.Manifests))
	first := 0
	if p.from != record.Beginning {
		if first, err = p.searchWindows(ctx, q, ks, p.from); err != nil {
			return err
		}
	}

	for i := first; i < len(ks); i++ {
		key := q.Manifests[ks[i]].Key
		text, err := ReadText(ctx, p.Store, key)
		if err != nil {
			return err
		}
		m, err := ParseManifest(text)
		if err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}

		if i > 0 && m.Start > p.from {
			p.countGap(ks[i] - ks[i-1] - 1)
		}
		if m.Start >= p.to {
			return nil
		}
		if err := m.CheckReadable(); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
		if err := p.printWindow(ctx, q, &m); err != nil || m.End >= p.to {
			return err
		}
		if err := p.out.Flush(); err != nil { // the next record may be many windows away
			return err
		}
	}
	return nil
}

func (p *printer) printWindow(ctx context.Context, q *QueueKeys, m *Manifest) error {
	if p.skipIfCollected(ctx, q, m) {
		return nil
	}

	p.Summary.Windows++
	for _, l := range m.Lost {
		if p.wantsPartition(l.Partition) {
			p.Summary.Lost += l.To - l.From + 1
		}
	}

	for _, run := range m.Erased {
		if p.wantsRow(Row{Partition: run.Partition, TS: run.TS}) {
			p.Summary.Erased += run.To - run.From + 1
		}
	}

	oldest, newest := *cmp.Or(m.MinTS, &m.Start), *cmp.Or(m.MaxTS, &m.End)
	if newest < p.from || oldest >= p.to {
		return nil
	}

	for i, o := range m.Objects {
		if (o.Partition != nil && !p.wantsPartition(*o.Partition)) || m.isFullyErased(o) {
			continue
		}

		wantsAll := p.wantsTime(oldest) && p.wantsTime(newest) && (p.partition == "" || o.Partition != nil)
		s, err := p.printObject(ctx, o, m, wantsAll)
		if err == nil {
			err = m.checkHash(ctx, p.Store, i, s.SHA256)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", o.Key, err)
		}

		p.Summary.Objects++
		p.Summary.Bytes += s.Bytes
	}
	return nil
}

// printObject writes the selected records of one object. If wantsAll is set and no record is erased,
// lines are copied without being parsed.
func (p *printer) printObject(ctx context.Context, o DataObject, m *Manifest, wantsAll bool) (ObjectStats, error) {
	holes := m.Erased.In(o)
	if m.Format == "parquet" {
		var line []byte
		return ReadParquet(ctx, p.Store, o.Key, m, nil, func(_ int64, row Row) error {
			if !p.wantsRow(row) || holes.Has(row) {
				return nil
			}
			line = appendLine(line[:0], row)
			return p.printLine(line[:len(line)-1])
		})
	}

	return streamLines(ctx, p.Store, o.Key, m.Compression, func(n int64, line []byte) error {
		if !wantsAll || len(holes) > 0 {
			row, err := ParseLine(line)
			if err != nil {
				return fmt.Errorf("line %d %w", n, err)
			}
			if !p.wantsRow(row) || holes.Has(row) {
				return nil
			}
		}
		return p.printLine(line)
	})
}

// printLine writes the line of a record, and a line feed.
func (p *printer) printLine(line []byte) error {
	p.Summary.Records++
	if p.opening != nil {
		line = bytes.TrimPrefix(line, []byte("{"))
	}

	// After an error, a bufio.Writer returns it from every later write.
	_, _ = p.out.Write(p.opening)
	_, _ = p.out.Write(line)
	return p.out.WriteByte('\n')
}
