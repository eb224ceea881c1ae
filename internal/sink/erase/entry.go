package erase

import (
	"context"
	"errors"
	"fmt"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Entry gives access to the sinkstate.Erasure entry of a queue.
type Entry struct {
	Sink, Queue string
	Lake        sinkapi.Location
	KV          sinkapi.KV
	PointerKey  string // KV key of the queue's commit pointer
	Log         sinkstate.LogEraser
	// Now returns the log's safe time.
	Now func() record.Micros
}

// state is the entry and the commit pointer, which are read together.
type state struct {
	sinkstate.Erasure
	version uint64 // 0 if there is no entry
	pointer sinkapi.Pointer
}

// errChanged means that another request or node has changed the entry.
var errChanged = errors.New("the erasure has changed")

const errOutdated = sinkstate.Refusal("the queue was mirrored again, or its sink has moved, since the erasure was " +
	"requested: repeat the command")

// Request asks the queue's owner to check an erasure of the named records. If an erasure of the same records is
// running, Request returns that one instead, and ends its delay after a failure. It may fail with a sinkstate.Refusal.
func (e Entry) Request(ctx context.Context, named record.Runs, trimLog bool) (sinkstate.ErasureProgress, error) {
	in, err := encodeInput(named)
	if err != nil {
		return sinkstate.ErasureProgress{}, err
	}

	return e.change(ctx, func(s *state) error {
		switch isRunning := s.State == sinkstate.ErasureRunning && !e.isOutdated(s); {
		case isRunning && s.Input != in.hash:
			return sinkstate.Refusef("another erasure of queue %q is unfinished: `queen status` shows how far it is, "+
				"or what stops it", e.Queue)
		case isRunning && s.Failure == nil:
			return nil
		case isRunning:
			s.Failure = nil
			return e.store(ctx, s)
		}
		if err := e.Log.CheckErasable(ctx, e.Queue); err != nil {
			return err
		}

		pieces := e.replacePieces(s.Pieces, in.pieces)
		s.Erasure = sinkstate.Erasure{
			ErasureProgress: sinkstate.ErasureProgress{
				ID:      max(e.Now(), s.ID+1),
				State:   sinkstate.ErasureChecking,
				Lake:    e.Lake.Lake,
				Named:   named.Records(),
				First:   named[0].TS,
				Last:    named[len(named)-1].TS,
				TrimLog: trimLog,
			},
			Queue:      e.Queue,
			Sink:       e.Sink,
			Input:      in.hash,
			Pieces:     len(in.pieces),
			Memory:     in.memory,
			Through:    s.pointer.K,
			Cutoff:     s.Cutoff,
			Generation: s.Generation,
		}
		return e.store(ctx, s, pieces...)
	})
}

// Confirm lets the queue's owner carry out the erasure with an ID. It may fail with a sinkstate.Refusal.
func (e Entry) Confirm(ctx context.Context, id record.Micros) (sinkstate.ErasureProgress, error) {
	return e.change(ctx, func(s *state) error {
		switch {
		case s.ID != id:
			return sinkstate.Refusef("erasure %d is not the latest one of queue %q: repeat the command", id, e.Queue)
		case s.State == sinkstate.ErasureChecking:
			return sinkstate.Refusef("erasure %d is still being checked: confirm it when its state is %s",
				id, sinkstate.ErasureChecked)
		case s.State == sinkstate.ErasureRefused:
			return sinkstate.Refusal(s.Refusal)
		case s.State != sinkstate.ErasureChecked:
			return nil
		case e.isOutdated(s):
			return errOutdated
		}
		if err := e.Log.CheckErasable(ctx, e.Queue); err != nil {
			return err
		}

		s.State = sinkstate.ErasureRunning
		s.ConfirmedAt = e.Now()
		s.begin(sinkstate.EraseFromLog)
		return e.store(ctx, s)
	})
}

// isOutdated reports whether the lake that an erasure was requested for has been replaced.
func (e Entry) isOutdated(s *state) bool {
	series := s.pointer.SeriesIn(e.Lake)
	isReplaced := series.Origin == sinkapi.OriginRemirror || series.Origin == sinkapi.OriginMove
	return s.Sink != e.Sink || s.Lake != e.Lake.Lake || (isReplaced && series.First > s.Through)
}

// begin makes a step the current one.
func (s *state) begin(step sinkstate.ErasureStep) {
	s.Step = step
	s.Next = 0
	s.DoneWindows = 0
}

// change calls fn with the current entry, until no other node gets in between.
func (e Entry) change(ctx context.Context, fn func(*state) error) (sinkstate.ErasureProgress, error) {
	for {
		s, err := e.load(ctx)
		if err != nil {
			return sinkstate.ErasureProgress{}, err
		}
		if err := fn(s); !errors.Is(err, errChanged) {
			return s.ErasureProgress, err
		}
	}
}

func (e Entry) load(ctx context.Context) (*state, error) {
	key := sinkstate.ErasureKey(e.Queue)
	results, _, err := e.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGetMany, Keys: []string{key, e.PointerKey}}})
	if err != nil {
		return nil, fmt.Errorf("read KV entry %s: %w", key, err)
	}

	s := &state{}
	for _, entry := range results[0].Entries {
		if entry.Key == key {
			s.version = entry.Version
			s.Erasure, err = sinkstate.ParseErasure(entry.Value)
		} else {
			s.pointer, err = sinkapi.ParsePointerWithoutColumns(entry.Value)
		}
		if err != nil {
			return nil, fmt.Errorf("KV entry %s cannot be read: %w", entry.Key, err)
		}
	}
	return s, nil
}

// store writes the entry together with the operations in also, or returns errChanged.
func (e Entry) store(ctx context.Context, s *state, also ...sinkapi.Op) error {
	value, err := sinkapi.MarshalEntry(s.Erasure)
	if err != nil {
		return err
	}

	key := sinkstate.ErasureKey(e.Queue)
	put := sinkapi.Op{
		Kind: sinkapi.OpPut, Key: key, Value: value, Forever: true, Expect: new(s.version), Required: true,
	}
	results, conflict, err := e.KV.Batch(ctx, append([]sinkapi.Op{put}, also...))
	switch {
	case err != nil:
		return fmt.Errorf("write KV entry %s: %w", key, err)
	case conflict != nil:
		return errChanged
	}

	s.version = results[0].Entry.Version
	return nil
}
