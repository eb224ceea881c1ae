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
	"queen/stages/typed"
)

// aheadFixture is a fixture in which windows can be encoded ahead.
type aheadFixture struct{ *fixture }

func (aheadFixture) AcquireAhead(stages.Window, []typed.LakeColumn) bool { return true }

// columnsRun is one pipeline run of a queue whose option `columns` can change.
type columnsRun struct {
	t      *testing.T
	pos    commit.Position
	option []typed.Column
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
		Columns: func() []typed.Column { return r.option },
	}
	r.intent = commit.NewIntentStage(o)
	r.commit = commit.NewCommitStage(o)
	return r
}

// begin sets the option to one column, and starts window k, which covers second k. It returns the
// job once the stage has emitted it.
func (r *columnsRun) begin(k uint64, reason stages.Reason, name string, columnType typed.ColumnType) *stages.Job {
	r.option = []typed.Column{{Name: name, Type: columnType, Path: []string{name}}}
	return <-r.start(k, reason)
}

func (r *columnsRun) start(k uint64, reason stages.Reason) <-chan *stages.Job {
	start := record.Micros(k * 1_000_000)
	w := stages.Window{K: k, Start: start, KeyStart: start, End: start + 1_000_000, Appends: 1, Reason: reason}
	jobs := make(chan *stages.Job, 1)
	go func() {
		if err := r.intent.Do(r.t.Context(), w, func(job *stages.Job) error { jobs <- job; return nil }); err != nil {
			r.t.Error(err)
		}
	}()
	synctest.Wait()
	return jobs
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
		startColumnsRun(t, p).begin(1, stages.Size, "a", typed.Long) // the run ends before the commit

		r := startColumnsRun(t, p)
		if r.pos.Redo == nil {
			t.Fatal("no redo")
		}
		r.finish(r.begin(1, stages.Redo, "b", typed.String), "[{6 {a long [a]} 1000000}]")
		r.finish(r.begin(2, stages.Size, "b", typed.String), "[{6 {a long [a]} 1000000} {7 {b string [b]} 2000000}]")

		r = startColumnsRun(t, p) // continues the list in the commit pointer
		r.finish(r.begin(3, stages.Size, "a", typed.Double),
			"[{7 {b string [b]} 2000000} {8 {a double [a]} 3000000}]")
	})
}

func TestColumnOfAnEarlierBuildDoesNotBecomeLenient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newColumnsProcess(t)
		startColumnsRun(t, p).begin(1, stages.Size, "a", typed.Timestamp)
		const key = "s3:default:q:intent"
		p.fixture.kv.Put(key, strings.Replace(string(p.fixture.kv.Get(key).Value), `,"rules":4`, "", 1), 0)

		r := startColumnsRun(t, p)
		for i, reason := range []stages.Reason{stages.Redo, stages.Size} {
			job := r.begin(uint64(i+1), reason, "a", typed.Timestamp)
			if job.Intent.Columns[0].Rules() != typed.Strict {
				t.Errorf("the column is lenient in window %d", job.Intent.K)
			}
			r.finish(job, "[{6 {a timestamptz [a]} 1000000}]")
		}
	})
}

func TestWindowEncodedAheadContinuesItsPredecessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startColumnsRun(t, newColumnsProcess(t))
		first := r.begin(1, stages.Size, "a", typed.Long)
		second := r.begin(2, stages.Size, "b", typed.String)
		if second.Confirmed == nil {
			t.Fatal("window 2 is not encoded ahead")
		}
		r.option = nil // a change after the preview must not reach the intent
		r.finish(first, "[{6 {a long [a]} 1000000}]")
		<-second.Confirmed
		r.finish(second, "[{6 {a long [a]} 1000000} {7 {b string [b]} 2000000}]")
	})
}

// addColumn is a scan that finds a further column in the windows 1 and 2.
func addColumn(_ context.Context, w stages.Window, s typed.Schema) (typed.Schema, error) {
	if len(s.Columns) < min(int(w.K), 2) {
		name := fmt.Sprint("c", w.K)
		s = s.WithAutomatic([]typed.Column{{Name: name, Type: typed.Long, Path: []string{name}}}, w.KeyStart)
	}
	return s.WithNotices([]typed.Notice{{Path: []string{"b"}, Reason: typed.NoticeKeys}}, nil, 1), nil
}

// A window takes 1,000 bytes, and 1,000 for each column. Window 2 begins before window 1 is committed.
func TestWindowReservesOnlyForItsOwnColumns(t *testing.T) {
	for limit, want := range map[int64]string{
		9000: "[2 5 3 3]", // window 2 is encoded ahead
		4500: "[2 2 3 3]", // it could be, but for its new column
		1000: "[1 1 1 1]", // each window needs more than the budget
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newColumnsProcess(t)
			startColumnsRun(t, p) // recovers the ledger
			budget := stages.NewBudget(limit, nil)
			size := func(w stages.Window, columns []typed.LakeColumn, listings int64) int64 {
				return 1000*int64(1+len(columns)) + listings*commit.ListingBytes(w.Appends, w.Appends)
			}
			o := commit.Options{
				Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec, InferColumns: addColumn,
				Memory: commit.NewReservation(p.ledger, budget.NewAccount(), size),
			}
			r := &columnsRun{t: t, intent: commit.NewIntentStage(o), commit: commit.NewCommitStage(o)}

			const both = "[{6 {c1 long [c1]} 1000000} {7 {c2 long [c2]} 2000000}]"
			first := r.start(1, stages.Size)
			held := []int64{budget.Used() / 1000}
			second := r.start(2, stages.Size)
			held = append(held, budget.Used()/1000)
			r.finish(<-first, "[{6 {c1 long [c1]} 1000000}]")
			held = append(held, budget.Used()/1000)
			r.finish(<-second, both)
			third := r.start(3, stages.Size)
			held = append(held, budget.Used()/1000)
			r.finish(<-third, both)

			if fmt.Sprint(held) != want || budget.Used() != 0 {
				t.Errorf("of %d bytes, %v KB were held, want %s; %d are left", limit, held, want, budget.Used())
			}
		})
	}
}

// A second scan could find other columns, because retention or the rules may have changed meanwhile.
func TestRedoKeepsTheAutomaticColumnsWithoutAScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newColumnsProcess(t)
		scans := 0
		scan := func(ctx context.Context, w stages.Window, s typed.Schema) (typed.Schema, error) {
			scans++
			return addColumn(ctx, w, s)
		}

		for _, reason := range []stages.Reason{stages.Age, stages.Redo} {
			r := startColumnsRun(t, p)
			r.intent = commit.NewIntentStage(commit.Options{
				Ledger: p.ledger, WindowLock: commit.NewWindowLock(), Output: p.spec, InferColumns: scan,
			})
			in := (<-r.start(1, reason)).Intent
			if scans != 1 || len(in.Columns) != 1 || len(in.Notices) != 1 {
				t.Errorf("%s: after %d scans, the intent has %v and %v", reason, scans, in.Columns, in.Notices)
			}
		}
	})
}

func TestPointerSaysWhichWindowsWereNotScannedForNewFields(t *testing.T) {
	for previous, want := range map[string]typed.Unscanned{
		`"unscanned":{"known":true}`:                 {},
		`"unscanned":{"from":5,"to":7,"known":true}`: {From: 5, To: 7},
		// An earlier version has written these two.
		`"columns":[]`: {From: record.Beginning, To: 2_000_000},
		`"columns":[{"id":6,"name":"a","type":"long","path":["a"],"automatic":true}]`: {},
	} {
		last, err := sinkapi.ParsePointer([]byte(`{"k":1,"tEnd":2000000,"records":1,` + previous + `}`))
		if err != nil {
			t.Fatal(err)
		}
		want.IsKnown = true
		up := &stages.Uploaded{Job: &stages.Job{Intent: sinkapi.Intent{Format: "parquet"}}, Records: 1}
		if got := commit.NextUnscanned(last, up, true); got != want {
			t.Errorf("after %s: %+v, want %+v", previous, got, want)
		}
	}
}
