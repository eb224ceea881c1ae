package commit

import (
	"context"
	"fmt"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// CommittedWindow is a window whose pointer has landed.
type CommittedWindow struct {
	Intent  sinkapi.Intent
	Redo    bool // the intent was found, not written, by the pass that committed it
	Pointer sinkapi.Pointer
	Lost    []record.Range
}

// CommitStage moves the pointer of an uploaded window with a fenced write, and gives the turn back.
// It is the end of the pipeline.
type CommitStage struct {
	opts   Options
	ledger *Ledger
}

// NewCommitStage returns the stage.
func NewCommitStage(opts Options) *CommitStage { return &CommitStage{opts: opts, ledger: opts.Ledger} }

// Do writes the pointer row of a window. Do itself tells the ledger's listener, at once, because a
// cancelled pipeline hands nothing on. When no answer came and reading the row back failed too, the
// next Adopt of this ledger tells the listener.
func (s *CommitStage) Do(ctx context.Context, up *stages.Uploaded) error {
	s.opts.Crash(PointBeforeCommit)
	p := sinkapi.Pointer{
		K:             up.Job.Intent.K,
		End:           up.Job.Intent.End,
		Manifest:      up.Manifest,
		Records:       up.Records,
		Bytes:         up.Bytes,
		CommittedAtMs: s.ledger.store().Now().UnixMilli(),
	}
	value, err := p.Encode()
	if err != nil {
		return err
	}
	window := CommittedWindow{Intent: up.Job.Intent, Redo: up.Job.Redo, Pointer: p, Lost: up.Lost}
	s.ledger.pending = &pendingCommit{window: window, value: value}
	applied, err := s.ledger.write(ctx, "commit", pointerEntry, value)
	if !applied {
		return fmt.Errorf("commit window %d of %s: %w", p.K, s.ledger.queue.Name, err)
	}
	// The window is committed even if the lease is gone by now; the next write finds that out.
	s.ledger.k = p.K
	s.ledger.end = p.End
	s.ledger.open = nil
	s.ledger.pending = nil
	s.ledger.listener.Committed(window)
	s.opts.Crash(PointAfterCommit)
	if s.opts.AfterCommit != nil {
		s.opts.AfterCommit(ctx, window)
	}
	s.opts.Memory.Release()
	s.opts.WindowLock.unlock()
	return nil
}
