package source_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/source"
	"queen/stages"
	"queen/stages/record"
)

const guard = 5 * time.Microsecond

// fixture is a Discovery that the test polls by hand. The field started lists the queues whose
// pipelines the last poll started.
type fixture struct {
	*source.Discovery
	log     *memLog
	started []record.QueueID
}

func newFixture(t *testing.T, log *memLog) *fixture {
	d, err := source.NewDiscovery(source.Options{Log: log, Guard: guard, Interval: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	return &fixture{Discovery: d, log: log}
}

// fakeWindow is a window that is due at a weight of 100. It records every batch as text.
type fakeWindow struct {
	from   record.Micros
	weight int64
	got    strings.Builder
	err    error
}

var _ source.OpenWindow = (*fakeWindow)(nil)

func (b *fakeWindow) From() record.Micros { return b.from }
func (b *fakeWindow) HasPending() bool    { return b.weight > 0 }
func (b *fakeWindow) Fill(in stages.Batch) (bool, error) {
	b.got.WriteString(formatBatch(in))
	for _, m := range in.Appends {
		b.weight += m.Weight
	}
	b.from = max(b.from, in.Watermark)
	return b.weight >= 100, b.err
}

func (b *fakeWindow) take() string {
	defer b.got.Reset()
	return b.got.String()
}

// watch adds a queue without a pipeline.
func (w *fixture) watch(q record.QueueID, from record.Micros) (*source.Feed, *fakeWindow) {
	b := &fakeWindow{from: from}
	f := w.Watch(q, b, func() { w.started = append(w.started, q) })
	f.Done()
	return f, b
}

// poll performs one poll at the given safe time, and returns the queues whose pipelines it started.
func (w *fixture) poll(t *testing.T, safe record.Micros) []record.QueueID {
	w.log.tick(safe)
	w.started = nil
	if err := w.Poll(t.Context()); err != nil {
		t.Fatal(err)
	}
	return w.started
}

// Between two polls, an idle queue is complete up to the current watermark. It is never complete
// beyond the safe time of the last poll, because a record may have arrived since that poll.
func TestCompleteThroughAdvancesBetweenPolls(t *testing.T) {
	log := newLog()
	w := newFixture(t, log)
	idle, _ := w.watch(1, record.Beginning)
	w.poll(t, 20)
	w.poll(t, 40)
	log.push(1, 41, 1)
	for _, c := range []struct{ safe, want record.Micros }{{41, 36}, {44, 39}, {45, 40}, {46, 40}, {100, 40}} {
		log.tick(c.safe)
		if through, ok := idle.CompleteThrough(); !ok || through != c.want {
			t.Errorf("safe %d: through %d %v, want %d", c.safe, through, ok, c.want)
		}
	}
}

func TestDiscovery(t *testing.T) {
	log := newLog()
	log.push(1, 10, 100)
	log.push(2, 20, 40)
	w := newFixture(t, log)
	one, _ := w.watch(1, 10)
	two, second := w.watch(2, 15)
	three, third := w.watch(3, record.Beginning)

	step := func(safe record.Micros, want ...record.QueueID) {
		t.Helper()
		if got := w.poll(t, safe); !slices.Equal(got, want) {
			t.Errorf("safe %d: started %v, want %v", safe, got, want)
		}
	}
	filled := func(b *fakeWindow, want string) {
		t.Helper()
		if got := b.take(); got != want {
			t.Errorf("filled with %s, want %s", got, want)
		}
	}

	// The append at 10 is below the watermark of 15, and fills the window of queue 1.
	step(20, 1)
	filled(second, "[<15]")
	filled(third, "[<15]")

	// The window of queue 2 is not full yet. Queue 3 gets empty batches until the watermark has
	// passed the time at which the queue was registered.
	step(30)
	filled(second, "[20:40 <25]")
	filled(third, "[<25]")

	// Nothing is read. Only the window that has records is told the new watermark.
	step(40)
	filled(second, "[<35]")
	filled(third, "")
	if through, ok := three.CompleteThrough(); !ok || through != 35 {
		t.Errorf("idle: through %d %v", through, ok)
	}
	if _, ok := one.CompleteThrough(); ok {
		t.Error("running, but idle")
	}

	// The next two polls do not read this append, because it is not below their watermarks.
	log.push(2, 41, 60)
	step(41)
	step(46)
	if through, ok := two.CompleteThrough(); !ok || through != 41 {
		t.Errorf("due: through %d %v", through, ok)
	}
	step(47, 2)
	filled(second, "[<36][<41][41:60 <42]")

	step(60) // the pipeline of queue 2 is running, so the poll leaves its window alone
	filled(second, "")
	if due, err := two.Fill(t.Context()); !due || err != nil {
		t.Error(due, err)
	}
	filled(second, "[<55]")

	second.weight = 0 // as if the pipeline had committed the window
	two.Done()
	one.Done()
	step(61, 1)

	reads := log.reads
	step(80)
	step(90)
	if log.reads != reads {
		t.Errorf("%d reads while idle", log.reads-reads)
	}

	two.Close()
	log.push(2, 91, 100)
	step(100)
	two.Done()
	if through, ok := two.CompleteThrough(); ok {
		t.Errorf("closed, but through %d", through)
	}
}

// Discovery reads about 4096 appends of a backlog, and leaves the rest to the pipeline. It never
// stops between two appends with the same timestamp.
func TestDiscoveryLeavesABacklog(t *testing.T) {
	log := newLog()
	for i := range record.Micros(5000) {
		log.push(1, 10+i/3, 0)
	}
	w := newFixture(t, log)
	f, b := w.watch(1, 0)

	if got := w.poll(t, 1_000_000); !slices.Equal(got, []record.QueueID{1}) {
		t.Errorf("started %v", got)
	}
	n := strings.Count(b.take(), ":")
	if n < 4096 || n%3 != 0 || n == 5000 || b.from != 10+record.Micros(n)/3 {
		t.Errorf("%d appends, filled up to %d", n, b.from)
	}

	if due, err := f.Fill(t.Context()); due || err != nil {
		t.Error(due, err)
	}
	if rest := strings.Count(b.take(), ":"); n+rest != 5000 {
		t.Errorf("%d and %d appends", n, rest)
	}
}

// A poll has no effect if its watermark is below what a pipeline has already read.
func TestStalePollHasNoEffect(t *testing.T) {
	log := newLog()
	w := newFixture(t, log)
	_, b := w.watch(1, 0)
	log.push(1, 10, 1)
	b.from = 1000
	if got := w.poll(t, 100); len(got) != 0 || b.take() != "" {
		t.Errorf("started %v", got)
	}
	if got := w.poll(t, 2000); len(got) != 0 || b.take() != "[<1995]" {
		t.Errorf("started %v", got)
	}
}

// If a pipeline ends without committing its window, the window is still due. The first poll after
// Done starts the pipeline again, and no earlier poll does.
func TestDiscoveryRestartsPipelineAfterDone(t *testing.T) {
	log := newLog()
	log.push(1, 10, 100)
	w := newFixture(t, log)
	f, _ := w.watch(1, 0)
	for i := range record.Micros(3) {
		if got := w.poll(t, 100+2*i); !slices.Equal(got, []record.QueueID{1}) {
			t.Errorf("started %v", got)
		}
		if got := w.poll(t, 101+2*i); len(got) != 0 {
			t.Errorf("started %v while running", got)
		}
		f.Done()
	}
}

// Each poll asks only for the time that no earlier poll has covered.
func TestPollsDoNotOverlap(t *testing.T) {
	log := newLog()
	log.push(1, 10, 1)
	w := newFixture(t, log)
	w.watch(1, 0)
	for _, safe := range []record.Micros{100, 110, 120} {
		w.poll(t, safe)
	}
	if want := []record.Micros{11, 101, 111}; !slices.Equal(log.since, want) {
		t.Errorf("asked for %v, want %v", log.since, want)
	}
}

// An error while a window is filled starts the pipeline, which hits the same error and reports it.
func TestDiscoveryErrors(t *testing.T) {
	log, injected := newLog(), errors.New("injected")
	w := newFixture(t, log)
	f, b := w.watch(1, 0)

	log.tick(50)
	log.fail(injected)
	if err := w.Poll(t.Context()); !errors.Is(err, injected) {
		t.Error(err)
	}
	if _, err := f.Fill(t.Context()); !errors.Is(err, injected) {
		t.Error(err)
	}

	log.fail(nil)
	log.push(1, 10, 1)
	b.err = injected
	if got := w.poll(t, 100); !slices.Equal(got, []record.QueueID{1}) {
		t.Errorf("after a failed poll: started %v", got)
	}

	for _, opts := range []source.Options{
		{Interval: 1}, {Log: log}, {Log: log, Interval: 1, Guard: -1},
	} {
		if _, err := source.NewDiscovery(opts); err == nil {
			t.Errorf("%+v: no error", opts)
		}
	}
}

// A new feed of a queue replaces the old one.
func TestWatchReplacesFeed(t *testing.T) {
	log := newLog()
	log.push(1, 10, 100)
	w := newFixture(t, log)
	old := w.Watch(1, &fakeWindow{}, func() { t.Error("the old feed was started") })
	w.watch(1, 0)
	old.Done()
	old.Close()
	if got := w.poll(t, 100); !slices.Equal(got, []record.QueueID{1}) {
		t.Errorf("started %v", got)
	}
}

func TestDiscoveryRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, injected := newLog(), errors.New("injected")
		var results []error
		d, err := source.NewDiscovery(source.Options{
			Log: log, Interval: 2 * time.Second, OnPoll: func(err error) { results = append(results, err) },
		})
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { d.Run(ctx); close(ended) }()
		<-time.After(5 * time.Second)
		log.fail(injected)
		<-time.After(2 * time.Second)
		cancel()
		<-ended

		if len(results) != 4 || results[2] != nil || !errors.Is(results[3], injected) {
			t.Errorf("polled %v", results)
		}
	})
}
