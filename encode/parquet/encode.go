package parquet

import (
	"context"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"
	"sync"

	"queen/encode/rows"
	"queen/stages"
	"queen/stages/record"
)

// groupRange says which records form a row group. A record's position is the weight of the records
// before it in its append. The group has the records of appends whose positions are in [from, to).
type groupRange struct {
	appends  []record.Append
	from, to int64
}

// cutGroups divides the appends of an object into row groups. It uses only their weights, which are
// the same on every node, so the groups are known before any record is read.
//
// A group takes whole appends up to groupWeight. A heavier append is divided evenly: 20 MiB become
// three groups of 6.7 MiB. Each of those groups reads the append from its start, and is empty if a
// large record of an earlier group covers its whole range.
func cutGroups(appends []record.Append) iter.Seq[groupRange] {
	return func(yield func(groupRange) bool) {
		for rest := appends; len(rest) > 0; {
			n := rows.CountUpTo(rest, groupWeight)
			weight := int64(rest[0].Weight)
			parts := max(1, (weight+groupWeight-1)/groupWeight)
			for i := range parts {
				g := groupRange{appends: rest[:n], from: weight * i / parts, to: weight * (i + 1) / parts}
				if i == parts-1 {
					g.to = math.MaxInt64
				}
				if !yield(g) {
					return
				}
			}
			rest = rest[n:]
		}
	}
}

// encode writes the object, and returns the closed writer, which describes the typed columns.
// Format.Encode has checked the order of the rows.
//
// Invariants:
//   - At most r.Workers row groups are being built or wait to be written.
//   - Only the caller's goroutine writes to w, in the order of the groups.
//   - A record larger than a page is added to its group only after all earlier groups are written.
//     So only one worker at a time holds pages of such a record. In an encrypted queue, the other
//     workers may each hold one decrypted record meanwhile.
//   - When encode returns, all its goroutines have ended.
func encode(ctx context.Context, f Format, w io.Writer, r rows.Rows) (*fileWriter, error) {
	out, err := newFileWriter(f, w, r)
	if err != nil {
		return nil, err
	}

	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var pending []*task
	var last rows.Scan // of the group that was written last
	for g := range cutGroups(r.Appends) {
		t := &task{groupRange: g, turn: make(chan struct{}), done: make(chan error, 1)}
		if len(pending) < max(1, r.Workers) {
			t.buffers = f.buffers.Get().(*buffers)
		} else {
			if err := pending[0].write(out, &last); err != nil {
				return nil, err
			}
			t.buffers = pending[0].buffers
			pending = slices.Delete(pending, 0, 1)
		}
		pending = append(pending, t)
		workers.Go(func() { t.done <- stages.CatchPanic(func() error { return t.build(ctx, out.spec, r) }) })
	}

	for ; len(pending) > 0; pending = slices.Delete(pending, 0, 1) {
		if err := pending[0].write(out, &last); err != nil {
			return nil, err
		}
		f.buffers.Put(pending[0].buffers)
	}

	if out.rows != r.List.Records {
		return nil, fmt.Errorf("read %d records, but the listing has %d: %w",
			out.rows, r.List.Records, record.ErrCorrupt)
	}
	return out, out.close()
}

// task is the work of building one row group.
type task struct {
	groupRange
	buffers *buffers
	turn    chan struct{} // closed when all earlier groups are written
	done    chan error    // receives the result of build; scan and group are then valid
	scan    rows.Scan
	group   rowGroup
}

// write waits for the task's row group, and writes it. All earlier groups must be written. last is
// the scan of the previous task, and is replaced by the scan of t.
func (t *task) write(out *fileWriter, last *rows.Scan) error {
	close(t.turn)
	if err := <-t.done; err != nil {
		return err
	}
	if t.from == 0 { // otherwise the group continues the append of the previous group
		if err := t.scan.CheckFollows(last); err != nil {
			return err
		}
	}
	*last = t.scan
	return out.writeGroup(t.group)
}

// build reads the records of the task, and sets t.group.
func (t *task) build(ctx context.Context, spec *fileSpec, r rows.Rows) error {
	builder, err := newGroupBuilder(spec, t.buffers, len(t.appends))
	if err != nil {
		return err
	}

	reader := &appendReader{from: t.from, to: t.to, builder: builder}
	reader.yield = reader.addRecord
	reader.waitForTurn = func() error {
		select {
		case <-t.turn:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}

	if err := t.scan.Read(ctx, r, t.appends, reader.read); err != nil {
		return err
	}
	t.group, err = builder.finish()
	return err
}

// appendReader checks the records of each append against its header, and adds those whose positions
// are in [from, to) to a row group.
type appendReader struct {
	from, to    int64
	builder     *groupBuilder
	waitForTurn func() error
	yield       func(record.Record, error) bool // addRecord, stored here to avoid an allocation per append
	encrypted   []byte                          // scratch space for a payload that could not be decrypted

	// The state of the current append.
	name      string
	ts        record.Micros
	next, end int64 // offsets
	position  int64
	err       error
}

func (a *appendReader) read(name string, h *record.Header, body record.Body) error {
	a.name = name
	a.ts = h.TS
	a.next = h.Base
	a.end = h.Base + int64(h.Count)
	a.position = 0
	body.Records()(a.yield)

	// If the range ends within the append, a later group checks the remaining records.
	if a.err == nil && a.next != a.end && a.position < a.to {
		a.err = fmt.Errorf("got %d records, expected %d: %w", a.next-h.Base, h.Count, record.ErrCorrupt)
	}
	if a.err != nil {
		return fmt.Errorf("partition %q: %w", name, a.err)
	}
	return nil
}

// addRecord handles one record, and reports whether to continue.
func (a *appendReader) addRecord(rec record.Record, err error) bool {
	if err != nil {
		a.err = fmt.Errorf("offset %d: %w", a.next, err)
		return false
	}
	if rec.Offset != a.next || a.next == a.end {
		a.err = fmt.Errorf("got offset %d, expected %d (the append ends before %d): %w",
			rec.Offset, a.next, a.end, record.ErrCorrupt)
		return false
	}

	weight := record.Weight(len(rec.TxID), len(a.name), len(rec.Payload))
	if a.position >= a.from {
		a.err = a.store(&rec, weight)
	}
	a.next++
	a.position += int64(weight)
	return a.err == nil && a.position < a.to
}

// store adds a record to the row group.
func (a *appendReader) store(rec *record.Record, weight int) error {
	if weight > pageBytes {
		if err := a.waitForTurn(); err != nil {
			return err
		}
	}
	payload := rec.Payload
	if rec.Encrypted {
		a.encrypted = rows.AppendEncrypted(a.encrypted[:0], rec)
		payload = a.encrypted
	}
	return a.builder.add(a.name, a.ts, rec.Offset, rec.TxID, payload)
}
