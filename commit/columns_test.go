package commit_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/datadriven"

	"queen/commit"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// aheadFixture is a fixture in which windows can be encoded ahead.
type aheadFixture struct{ *fixture }

func (aheadFixture) AcquireAhead(stages.Window, []sinkapi.LakeColumn) bool { return true }

// columnsRun is one pipeline run of a queue whose option `columns` can change.
type columnsRun struct {
	t      *testing.T
	pos    commit.Position
	option []sinkapi.Column
	intent *commit.IntentStage
	commit *commit.CommitStage
}

func newColumnsProcess(t *testing.T) *process {
	fx := newFixture()
	fx.onCommit = func(commit.CommittedWindow) {}
	p := fx.newProcess(t, &datadriven.TestData{})
	if c, err := p.lease.Acquire(t.Context(), true); err != nil || !c.Held {
		t.Fatal(c, err)
	}
	return p
}

func startColumnsRun(t *testing.T, p *process) *columnsRun {
	pos, err := p.ledger.Recover(t.Context(), p.fixture.start(true))
	if err != nil {
		t.Fatal(err)
	}
	p.fixture.safe = 9_000_000
	r := &columnsRun{t: t, pos: pos}
	o := commit.Options{
		Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec, Memory: aheadFixture{p.fixture},
		Columns: func() []sinkapi.Column { return r.option },
	}
	r.intent = commit.NewIntentStage(o)
	r.commit = commit.NewCommitStage(o)
	return r
}

// begin sets the option to one column, and starts window k, which covers second k. It returns the
// job once the stage has emitted it.
func (r *columnsRun) begin(k uint64, reason stages.Reason, name string, columnType sinkapi.ColumnType) *stages.Job {
	r.option = []sinkapi.Column{{Name: name, Type: columnType, Path: []string{name}}}
	start := record.Micros(k * 1_000_000)
	w := stages.Window{K: k, Start: start, KeyStart: start, End: start + 1_000_000, Reason: reason}
	jobs := make(chan *stages.Job, 1)
	go func() {
		if err := r.intent.Do(r.t.Context(), w, func(job *stages.Job) error { jobs <- job; return nil }); err != nil {
			r.t.Error(err)
		}
	}()
	synctest.Wait()
	return <-jobs
}

// finish checks the columns of a job, and commits the job.
func (r *columnsRun) finish(job *stages.Job, want string) {
	r.t.Helper()
	var got []string
	for _, c := range job.Intent.Columns {
		got = append(got, fmt.Sprintf("{%d {%s %s %s} %d}", c.ID, c.Name, c.Type, c.Path, c.Since))
	}
	if fmt.Sprint(got) != want {
		r.t.Errorf("window %d has the columns %s, want %s", job.Intent.K, got, want)
	}
	if err := r.commit.Do(context.Background(), &stages.Uploaded{Job: job, Manifest: "m"}); err != nil {
		r.t.Fatal(err)
	}
	synctest.Wait()
}

func TestRedoKeepsTheColumnsOfItsIntent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newColumnsProcess(t)
		startColumnsRun(t, p).begin(1, stages.Size, "a", sinkapi.Long) // the run ends before the commit

		r := startColumnsRun(t, p)
		if r.pos.Redo == nil {
			t.Fatal("no redo")
		}
		r.finish(r.begin(1, stages.Redo, "b", sinkapi.String), "[{6 {a long [a]} 1000000}]")
		r.finish(r.begin(2, stages.Size, "b", sinkapi.String), "[{6 {a long [a]} 1000000} {7 {b string [b]} 2000000}]")

		r = startColumnsRun(t, p) // continues the list in the commit pointer
		r.finish(r.begin(3, stages.Size, "a", sinkapi.Double),
			"[{7 {b string [b]} 2000000} {8 {a double [a]} 3000000}]")
	})
}

func TestColumnOfAnEarlierBuildDoesNotBecomeLenient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newColumnsProcess(t)
		startColumnsRun(t, p).begin(1, stages.Size, "a", sinkapi.Timestamp)
		const key = "s3:default:q:intent"
		p.fixture.kv.Put(key, strings.Replace(string(p.fixture.kv.Get(key).Value), `,"lenient":true`, "", 1), 0)

		r := startColumnsRun(t, p)
		for i, reason := range []stages.Reason{stages.Redo, stages.Size} {
			job := r.begin(uint64(i+1), reason, "a", sinkapi.Timestamp)
			if job.Intent.Columns[0].Lenient {
				t.Errorf("the column is lenient in window %d", job.Intent.K)
			}
			r.finish(job, "[{6 {a timestamptz [a]} 1000000}]")
		}
	})
}

func TestWindowEncodedAheadContinuesItsPredecessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startColumnsRun(t, newColumnsProcess(t))
		first := r.begin(1, stages.Size, "a", sinkapi.Long)
		second := r.begin(2, stages.Size, "b", sinkapi.String)
		if second.Confirmed == nil {
			t.Fatal("window 2 is not encoded ahead")
		}
		r.option = nil // a change after the preview must not reach the intent
		r.finish(first, "[{6 {a long [a]} 1000000}]")
		<-second.Confirmed
		r.finish(second, "[{6 {a long [a]} 1000000} {7 {b string [b]} 2000000}]")
	})
}

// widthRecorder notes for how many columns each window reserves memory.
type widthRecorder struct {
	commit.Reservation
	widths *[]int
}

func (m widthRecorder) Acquire(ctx context.Context, w stages.Window, columns []sinkapi.LakeColumn) error {
	*m.widths = append(*m.widths, len(columns))
	return m.Reservation.Acquire(ctx, w, columns)
}

// A second scan could find other columns, because retention or the rules may have changed meanwhile.
func TestRedoKeepsTheAutomaticColumnsWithoutAScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newColumnsProcess(t)
		var widths []int
		scans := 0
		scan := func(_ context.Context, w stages.Window, s sinkapi.Schema) (sinkapi.Schema, error) {
			scans++
			found := sinkapi.Column{Name: fmt.Sprint("scan", scans), Type: sinkapi.Long, Path: []string{"a"}}
			leftOut := sinkapi.Notice{Path: []string{"b"}, Reason: sinkapi.NoticeArray}
			return s.WithAutomatic([]sinkapi.Column{found}, []sinkapi.Notice{leftOut}, w.KeyStart), nil
		}
		for _, reason := range []stages.Reason{stages.Age, stages.Redo} {
			startColumnsRun(t, p) // recovers the ledger
			stage := commit.NewIntentStage(commit.Options{
				Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec, InferColumns: scan,
				Memory: widthRecorder{Reservation: p.fixture, widths: &widths},
			})
			w := stages.Window{K: 1, Start: 1e6, KeyStart: 1e6, End: 2e6, Appends: 1, Reason: reason}
			err := stage.Do(t.Context(), w, func(job *stages.Job) error {
				in := job.Intent
				if len(in.Columns) != 1 || in.Columns[0].Name != "scan1" || len(in.Notices) != 1 {
					t.Errorf("%s: the intent has %v, and leaves out %v", reason, in.Columns, in.Notices)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		if scans != 1 || fmt.Sprint(widths) != "[64 1]" {
			t.Errorf("%d scans, and memory was reserved for %v columns", scans, widths)
		}
	})
}
