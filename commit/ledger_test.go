package commit_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/commit"
	"queen/internal/testutil/committest"
	"queen/stages"
	"queen/stages/record"
)

// An intent may reach the store late, after its pipeline run has ended. The next run must not
// overwrite that intent without reading it. The fence (the check of the lease's version) does not
// help here, because a refresh has learned the new version in between. Only the check of the intent
// entry's own version reveals the late write.
func TestDelayedIntentIsNotOverwritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture()
		p := fx.newProcess(t, &datadriven.TestData{})
		if c, err := p.lease.Acquire(t.Context(), true); err != nil || !c.Held {
			t.Fatal(c, err)
		}

		recoverLedger := func() {
			t.Helper()
			var err error
			if p.pos, err = p.ledger.Recover(t.Context(), fx.start(true)); err != nil {
				t.Fatal(err)
			}
		}
		recoverLedger()

		begin := func(ctx context.Context, end record.Micros) error {
			o := commit.Options{Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec}
			win := stages.Window{K: 1, Start: p.pos.At, KeyStart: p.pos.At, End: end, Reason: stages.Size}
			return commit.NewIntentStage(o).Do(ctx, win, func(*stages.Job) error { return nil })
		}

		fx.faults = []fault{{"intent", committest.Delayed}}
		short, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if err := begin(short, 2_000_000); err == nil {
			t.Fatal("intent succeeded without a response")
		}

		recoverLedger() // the intent has not arrived yet, so Recover does not see it
		fx.kv.ApplyDelayed()
		if lost, err := commit.Refresh(t.Context(), fx.kv, []*commit.Lease{p.lease}); err != nil || len(lost) != 0 {
			t.Fatalf("lost %d: %v", len(lost), err)
		}

		err := begin(t.Context(), 3_000_000)
		if entry := string(fx.kv.Get("s3:default:q:intent").Value); !strings.Contains(entry, `"tEnd":2000000`) {
			t.Errorf("the delayed intent up to 2000000 was overwritten: %s", entry)
		}
		if commit.KindOf(err) != commit.Retry || err == nil {
			t.Errorf("the second intent: %v", err)
		}

		recoverLedger()
		if p.pos.Redo == nil || p.pos.Redo.End != 2_000_000 {
			t.Errorf("position %+v", p.pos)
		}
	})
}
