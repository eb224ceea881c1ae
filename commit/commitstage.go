package commit

import (
	"context"
	"fmt"
	"slices"
	"time"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// CommittedWindow is a window whose commit pointer has been written.
type CommittedWindow struct {
	Intent  sinkapi.Intent
	Redo    bool // an earlier pipeline run wrote the intent
	Pointer sinkapi.Pointer
	Lost    stages.LossSummary
	// Mismatches contains one count for each of Intent.Columns, or is nil (see stages.Stats).
	Mismatches []int64
}

// CommitStage is the last stage of the pipeline. It advances the commit pointer with a fenced
// write, which succeeds only while this process holds the sink lease. Then it releases the window's
// memory and the WindowLock.
type CommitStage struct {
	opts   Options
	ledger *Ledger
}

// NewCommitStage returns the stage.
func NewCommitStage(opts Options) *CommitStage {
	return &CommitStage{opts: opts.withDefaults(), ledger: opts.Ledger}
}

// Do commits a window and notifies the ledger's Listener. Do does not emit the result to a further
// stage, because a cancelled pipeline would drop it. If Do cannot find out whether the write was
// applied, the next Ledger.Recover finds out and notifies the Listener.
func (s *CommitStage) Do(ctx context.Context, up *stages.Uploaded) error {
	s.opts.Crash(PointBeforeCommit)
	if s.opts.BeforeCommit != nil {
		if err := s.opts.BeforeCommit(ctx); err != nil {
			return err
		}
	}

	series := s.ledger.pointer.SeriesIn(up.Job.Intent.Location())
	if series.First == up.Job.Intent.K {
		series.From = up.Job.Intent.Start
		series.BytesFirst = series.First
	}
	series.Records += up.Records
	series.Bytes += up.Bytes

	burst := s.ledger.pointer.Burst
	followsPause := up.MinTS > s.ledger.pointer.End.Add(time.Minute)
	if up.MinTS != 0 && (followsPause || series.First == up.Job.Intent.K) {
		burst = sinkapi.Burst{K: up.Job.Intent.K, MinTS: up.MinTS}
	}

	p := sinkapi.Pointer{
		K:             up.Job.Intent.K,
		End:           up.Job.Intent.End,
		Manifest:      up.Manifest,
		Records:       up.Records,
		Bytes:         up.Bytes,
		CommittedAtMs: s.ledger.store().Now().UnixMilli(),
		Series:        series,
		MinTS:         up.MinTS,
		Burst:         burst,
		Recent:        s.ledger.pointer.Recent.Add(up.Job.Intent.K, s.ledger.store().Log.SafeTime()),
		Unscanned:     nextUnscanned(s.ledger.pointer, up, s.opts.InferColumns != nil),
		Columns:       up.Job.Intent.Columns,
		LastID:        up.Job.Intent.LastID,
		Dropped:       up.Job.Intent.Dropped,
		Notices:       up.Job.Intent.Notices,
		ColumnNotices: s.columnNotices(up),
	}
	value, err := p.Encode()
	if err != nil {
		return err
	}

	window := CommittedWindow{
		Intent:     up.Job.Intent,
		Redo:       up.Job.Redo,
		Pointer:    p,
		Lost:       up.Lost,
		Mismatches: up.Mismatches,
	}
	s.ledger.pending = &pendingCommit{window: window, value: value}
	applied, err := s.ledger.write(ctx, "commit", pointerEntry, value)
	if !applied {
		return fmt.Errorf("commit window %d of %s: %w", p.K, s.ledger.queue.Name, err)
	}

	// The window is committed, even if err says that the sink lease is gone. The next write will
	// report the lost lease.
	s.ledger.pointer = p
	s.ledger.open = nil
	s.ledger.pending = nil
	s.ledger.listener.Committed(window)

	s.opts.Crash(PointAfterCommit)
	if s.opts.AfterCommit != nil {
		s.opts.AfterCommit(ctx, window)
	}
	s.opts.Memory.Release(p.K)
	s.opts.WindowLock.unlock()
	return nil
}

// columnNotices adds the mismatches and the findings of a window to those of the commit pointer.
func (s *CommitStage) columnNotices(up *stages.Uploaded) []typed.ColumnNotice {
	w := typed.EncodedWindow{
		K:          up.Job.Intent.K,
		Columns:    up.Job.Intent.Columns,
		Mismatches: up.Mismatches,
		Findings:   up.Findings,
	}
	return typed.NextColumnNotices(s.ledger.pointer.ColumnNotices, w, s.opts.Columns(), s.ledger.store().Log.SafeTime())
}

// nextUnscanned returns Pointer.Unscanned after a window. infers says whether automatic columns are on now.
//
// Sometimes nothing says whether automatic columns were on: for a redo, and for the windows before a pointer that lacks
// the field. They then count as off, unless there is an automatic column.
func nextUnscanned(last sinkapi.Pointer, up *stages.Uploaded, infers bool) typed.Unscanned {
	in := up.Job.Intent
	u := last.Unscanned
	u.IsKnown = true
	if in.Format != "parquet" {
		return u
	}

	isAutomatic := func(c typed.LakeColumn) bool { return c.Automatic }
	hadRecords := last.Records > 0 || last.Series.Records > 0
	if !last.Unscanned.IsKnown && hadRecords && !slices.ContainsFunc(last.Columns, isAutomatic) {
		u = u.Add(record.Beginning, last.End)
	}

	wasOn := infers && (!up.Job.Redo || slices.ContainsFunc(in.Columns, isAutomatic))
	if up.Records > 0 && (!wasOn || typed.IsFull(in.Notices)) {
		u = u.Add(in.Start, in.End)
	}
	return u
}
