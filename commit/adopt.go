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
func (g *Ledger) Recover(ctx context.Context, latest bool) (Position, error) {
	r, err := g.adoptRows(ctx)
	if err != nil {
		return Position{}, err
	}
	if r.targets[start].Version == 0 {
		at := record.Beginning
		if latest {
			at = g.store().Log.SafeTime()
		}
		// The write is fenced and expects version 0, so two nodes cannot both decide it.
		if r.targets[start], err = g.writeStart(ctx, at); err != nil {
			return Position{}, err
		}
	}
	p, err := g.position(r)
	if err != nil {
		return Position{}, err
	}
	if at, err := sinkapi.ParseStart(r.targets[start].Value); err == nil &&
		sinkapi.ParseWait(r.targets[start].Value) != g.store().Wait {
		if _, err := g.writeStart(ctx, at); err != nil {
			return Position{}, err
		}
	}
	return p, nil
}

// writeStart writes the start row: where the queue starts, which stays as it was decided, and how
// long retention waits for this sink, which follows the settings.
func (g *Ledger) writeStart(ctx context.Context, at record.Micros) (sinkapi.Entry, error) {
	value, err := sinkapi.MarshalEntry(sinkapi.StartAt(at, g.store().Wait))
	if err != nil {
		return sinkapi.Entry{}, err
	}
	if _, err := g.write(ctx, "start", start, value); err != nil {
		return sinkapi.Entry{}, err
	}
	return sinkapi.Entry{Key: g.key(start), Value: value, Version: 1}, nil
}

func (g *Ledger) adoptRows(ctx context.Context) (rows, error) {
	if err := g.lease.lock(ctx); err != nil {
		return rows{}, err
	}
	defer g.lease.unlock()
	r, err := readRows(ctx, g.store().KV, g.lease.keys)
	if err != nil {
		return rows{}, err
	}
	if !g.lease.found(r.lease) {
		return rows{}, g.lease.Lost()
	}
	for t, row := range r.targets {
		g.known[t] = row.Version
	}
	return r, nil
}

// settleDoubt reports a window as committed if this process sent its pointer, never got an answer,
// and the row now holds that very pointer.
func (g *Ledger) settleDoubt(pointer sinkapi.Entry) {
	if d := g.doubt; d != nil && pointer.Version != 0 && sameJSON(pointer.Value, d.value) {
		g.listen.Committed(d.window)
	}
	g.doubt = nil
}

// position derives the queue's position from its rows.
func (g *Ledger) position(r rows) (Position, error) {
	g.k = 0
	g.end = 0
	g.open = nil
	g.start = record.Beginning
	var pointer sinkapi.Pointer
	var err error
	if r.targets[committed].Version != 0 {
		// A pointer that cannot be read is not "no pointer": counting from 1 again would write
		// records twice.
		if pointer, err = sinkapi.ParsePointer(r.targets[committed].Value); err != nil {
			return Position{}, errFatal("the row %s cannot be read (%w): restore it, "+
				"or delete it to mirror the queue from its start row again", g.key(committed), err)
		}
	}
	g.k = pointer.K
	g.end = pointer.End
	// A correct pointer is a guard below the safe time of its writer, and these rows were read
	// through the log after it. A pointer in the future would skip every record up to there, with
	// no lag to show for it.
	safe := g.store().Log.SafeTime()
	if g.k > 0 && g.end > safe {
		return Position{}, errFatal(
			"the row %s says that the lake is complete through %s and the log's safe time is %s: no sink wrote that; "+
				"restore the row, or delete it to mirror the queue from its start row again", g.key(committed),
			g.end.ISO(), safe.ISO())
	}
	g.settleDoubt(r.targets[committed])
	if g.start, err = sinkapi.ParseStart(r.targets[start].Value); err != nil && g.k == 0 {
		return Position{},
			errFatal("the row %s cannot be read (%w): restore it, or delete it to decide the start of the queue again",
				g.key(start), err)
	}
	if g.k == 0 && g.start > safe {
		return Position{},
			errFatal("the row %s starts the queue at %s and the log's safe time is %s: no sink wrote that; "+
				"restore the row, or delete it to decide the start of the queue again", g.key(start),
				g.start.ISO(), safe.ISO())
	}
	p := Position{K: g.k, At: g.position0(), Manifest: pointer.Manifest}
	if r.targets[intent].Version == 0 {
		return p, nil
	}
	in, err := sinkapi.ParseIntent(r.targets[intent].Value)
	if err != nil {
		g.listen.Ignored(g.queue.Name, g.key(intent))
		return p, nil
	}
	if in.K == g.k+1 {
		g.open = &in
		p.Redo = &in
	}
	return p, nil
}

// position0 is where the next window starts.
func (g *Ledger) position0() record.Micros {
	if g.k > 0 {
		return g.end
	}
	return g.start
}

// Open reports whether a window is between its intent and its pointer. Call it only while no pass
// runs.
func (g *Ledger) Open() bool { return g.open != nil }
