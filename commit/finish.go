package commit

import (
	"context"
	"fmt"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// Committed is a window whose pointer has landed.
type Committed struct {
	Intent  sinkapi.Intent
	Redo    bool // the intent was found, not written, by the pass that committed it
	Pointer sinkapi.Pointer
	Lost    []record.Range
}

// pendingCommit is a window whose pointer was sent but not yet seen in its row. The next adoption
// finds out whether it landed.
type pendingCommit struct {
	window Committed
	value  []byte // of the row
}

// CommitStage moves the pointer of an uploaded window with a fenced write, and gives the turn back.
// It is the end of the pipeline.
type CommitStage struct {
	o Options
	g *Ledger
}

// NewFinish returns the stage.
func NewFinish(o Options) *CommitStage { return &CommitStage{o: o, g: o.Ledger} }

// Do writes the pointer row of a window. Do itself tells the ledger's listener, at once, because a
// cancelled pipeline hands nothing on. When no answer came and reading the row back failed too, the
// next Adopt of this ledger tells the listener.
func (f *CommitStage) Do(ctx context.Context, up *stages.Uploaded) error {
	f.o.Crash(BeforeCommit)
	p := sinkapi.Pointer{
		K:             up.Job.Intent.K,
		End:           up.Job.Intent.End,
		Manifest:      up.Manifest,
		Records:       up.Records,
		Bytes:         up.Bytes,
		CommittedAtMs: f.g.store().Now().UnixMilli(),
	}
	value, err := p.Encode()
	if err != nil {
		return err
	}
	window := Committed{Intent: up.Job.Intent, Redo: up.Job.Redo, Pointer: p, Lost: up.Lost}
	f.g.doubt = &pendingCommit{window: window, value: value}
	landed, err := f.g.write(ctx, "commit", committed, value)
	if !landed {
		return fmt.Errorf("commit window %d of %s: %w", p.K, f.g.queue.Name, err)
	}
	// The window is committed even if the lease is gone by now; the next write finds that out.
	f.g.k, f.g.end, f.g.open, f.g.doubt = p.K, p.End, nil, nil
	f.g.listen.Committed(window)
	f.o.Crash(AfterCommit)
	if f.o.After != nil {
		f.o.After(ctx, window)
	}
	f.o.Slot.Give()
	f.o.Turns.give()
	return nil
}
