package commit

import (
	"context"

	"queen/internal/record"
	"queen/internal/sinkapi"
)

// Position is where a queue continues.
type Position struct {
	K    uint64          // of the last committed window, 0 before the first
	At   record.Micros   // tEnd of the pointer, else where the queue starts
	Redo *sinkapi.Intent // the intent of window K+1 when it is open already

	Manifest string // key of the last committed window's manifest, "" before the first
}

// Recover reads the rows of a queue whose lease was just acquired, or whose last pass ended in an
// error, and returns where it continues. The very first adoption decides where the queue starts
// (contract S11): with latest at this node's present safe time, otherwise at the beginning. The
// setting is never consulted again.
func (l *Ledger) Recover(ctx context.Context, latest bool) (Position, error) {
	r, err := l.loadEntries(ctx)
	if err != nil {
		return Position{}, err
	}
	if r.targets[startEntry].Version == 0 {
		at := record.Beginning
		if latest {
			at = l.store().Log.SafeTime()
		}
		// The write is fenced and expects version 0, so two nodes cannot both decide it.
		if r.targets[startEntry], err = l.writeStart(ctx, at); err != nil {
			return Position{}, err
		}
	}
	p, err := l.restorePosition(r)
	if err != nil {
		return Position{}, err
	}
	if at, err := sinkapi.ParseStart(r.targets[startEntry].Value); err == nil &&
		sinkapi.ParseWait(r.targets[startEntry].Value) != l.store().RetentionWait {
		if _, err := l.writeStart(ctx, at); err != nil {
			return Position{}, err
		}
	}
	return p, nil
}

// writeStart writes the start row: where the queue starts, which stays as it was decided, and how
// long retention waits for this sink, which follows the settings.
func (l *Ledger) writeStart(ctx context.Context, at record.Micros) (sinkapi.Entry, error) {
	value, err := sinkapi.MarshalEntry(sinkapi.StartAt(at, l.store().RetentionWait))
	if err != nil {
		return sinkapi.Entry{}, err
	}
	if _, err := l.write(ctx, "start", startEntry, value); err != nil {
		return sinkapi.Entry{}, err
	}
	return sinkapi.Entry{Key: l.key(startEntry), Value: value, Version: 1}, nil
}

func (l *Ledger) loadEntries(ctx context.Context) (queueEntries, error) {
	if err := l.lease.lock(ctx); err != nil {
		return queueEntries{}, err
	}
	defer l.lease.unlock()
	r, err := readEntries(ctx, l.store().KV, l.lease.keys)
	if err != nil {
		return queueEntries{}, err
	}
	if !l.lease.observe(r.lease) {
		return queueEntries{}, l.lease.Lost()
	}
	for t, entry := range r.targets {
		l.versions[t] = entry.Version
	}
	return r, nil
}

// resolvePending reports a window as committed if this process sent its pointer, never got an answer,
// and the row now holds that very pointer.
func (l *Ledger) resolvePending(pointer sinkapi.Entry) {
	if d := l.pending; d != nil && pointer.Version != 0 && sameJSON(pointer.Value, d.value) {
		l.listener.Committed(d.window)
	}
	l.pending = nil
}

// restorePosition derives the queue's position from its rows.
func (l *Ledger) restorePosition(r queueEntries) (Position, error) {
	l.k = 0
	l.end = 0
	l.open = nil
	l.start = record.Beginning
	var pointer sinkapi.Pointer
	var err error
	if r.targets[pointerEntry].Version != 0 {
		// A pointer that cannot be read is not "no pointer": counting from 1 again would write
		// records twice.
		if pointer, err = sinkapi.ParsePointer(r.targets[pointerEntry].Value); err != nil {
			return Position{}, fatalError("the row %s cannot be read (%w): restore it, "+
				"or delete it to mirror the queue from its start row again", l.key(pointerEntry), err)
		}
	}
	l.k = pointer.K
	l.end = pointer.End
	// A correct pointer is a guard below the safe time of its writer, and these rows were read
	// through the log after it. A pointer in the future would skip every record up to there, with
	// no lag to show for it.
	safe := l.store().Log.SafeTime()
	if l.k > 0 && l.end > safe {
		return Position{}, fatalError(
			"the row %s says that the lake is complete through %s and the log's safe time is %s: no sink wrote that; "+
				"restore the row, or delete it to mirror the queue from its start row again", l.key(pointerEntry),
			l.end.ISO(), safe.ISO())
	}
	l.resolvePending(r.targets[pointerEntry])
	if l.start, err = sinkapi.ParseStart(r.targets[startEntry].Value); err != nil && l.k == 0 {
		return Position{},
			fatalError("the row %s cannot be read (%w): restore it, or delete it to decide the start of the queue again",
				l.key(startEntry), err)
	}
	if l.k == 0 && l.start > safe {
		return Position{},
			fatalError("the row %s starts the queue at %s and the log's safe time is %s: no sink wrote that; "+
				"restore the row, or delete it to decide the start of the queue again", l.key(startEntry),
				l.start.ISO(), safe.ISO())
	}
	p := Position{K: l.k, At: l.nextStart(), Manifest: pointer.Manifest}
	if r.targets[intentEntry].Version == 0 {
		return p, nil
	}
	in, err := sinkapi.ParseIntent(r.targets[intentEntry].Value)
	if err != nil {
		l.listener.EntryIgnored(l.queue.Name, l.key(intentEntry))
		return p, nil
	}
	if in.K == l.k+1 {
		l.open = &in
		p.Redo = &in
	}
	return p, nil
}

// nextStart is where the next window starts.
func (l *Ledger) nextStart() record.Micros {
	if l.k > 0 {
		return l.end
	}
	return l.start
}

// HasOpenIntent reports whether a window is between its intent and its pointer. Call it only while no pass
// runs.
func (l *Ledger) HasOpenIntent() bool { return l.open != nil }
