package source_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/record"
	"queen/source"
	"queen/stages"
)

const guard = 5 * time.Microsecond

// watched is a Discovery that the test steps by hand. started has the pipelines that it starts.
type watched struct {
	*source.Discovery
	log     *memLog
	started []record.QueueID
}

func newWatched(t *testing.T, log *memLog) *watched {
	d, err := source.NewDiscovery(source.Options{Log: log, Guard: guard, Interval: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	return &watched{Discovery: d, log: log}
}

// bucket is a window that is due at a weight of 100. It records every batch as text.
type bucket struct {
	from   record.Micros
	weight int64
	got    strings.Builder
	err    error
}

var _ source.Filler = (*bucket)(nil)

func (b *bucket) From() record.Micros { return b.from }
func (b *bucket) Open() bool          { return b.weight > 0 }
func (b *bucket) Fill(in stages.Batch) (bool, error) {
	b.got.WriteString(text(in))
	for _, m := range in.Appends {
		b.weight += m.Weight
	}
	b.from = max(b.from, in.Watermark)
	return b.weight >= 100, b.err
}

func (b *bucket) take() string {
	defer b.got.Reset()
	return b.got.String()
}

// watch adds a queue without a pipeline.
func (w *watched) watch(q record.QueueID, from record.Micros) (*source.Feed, *bucket) {
	b := &bucket{from: from}
	f := w.Watch(q, b, func() { w.started = append(w.started, q) })
	f.Done()
	return f, b
}

// look performs one look at the given safe time, and returns what was started.
func (w *watched) look(t *testing.T, safe record.Micros) []record.QueueID {
	w.log.tick(safe)
	w.started = nil
	if err := w.Look(t.Context()); err != nil {
		t.Fatal(err)
	}
	return w.started
}

// Between two looks, an idle queue is complete up to the present ceiling, but never beyond the safe
// time of the last look: a record may have come since.
func TestThroughBetweenLooks(t *testing.T) {
	log := newLog()
	w := newWatched(t, log)
	idle, _ := w.watch(1, record.Beginning)
	w.look(t, 20)
	w.look(t, 40)
	log.push(1, 41, 1)
	for _, c := range []struct{ safe, want record.Micros }{{41, 36}, {44, 39}, {45, 40}, {46, 40}, {100, 40}} {
		log.tick(c.safe)
		if through, ok := idle.Through(); !ok || through != c.want {
			t.Errorf("safe %d: through %d %v, want %d", c.safe, through, ok, c.want)
		}
	}
}

func TestDiscovery(t *testing.T) {
	log := newLog()
	log.push(1, 10, 100)
	log.push(2, 20, 40)
	w := newWatched(t, log)
	one, _ := w.watch(1, 10)
	two, second := w.watch(2, 15)
	three, third := w.watch(3, record.Beginning)
	step := func(safe record.Micros, want ...record.QueueID) {
		t.Helper()
		if got := w.look(t, safe); !slices.Equal(got, want) {
			t.Errorf("safe %d: started %v, want %v", safe, got, want)
		}
	}
	filled := func(b *bucket, want string) {
		t.Helper()
		if got := b.take(); got != want {
			t.Errorf("filled with %s, want %s", got, want)
		}
	}
	step(20, 1) // 10 is below the ceiling 15, and is enough
	filled(second, "[<15]")
	filled(third, "[<15]")
	step(30) // queue 2 has too little; 3 gets an empty batch, once for each ceiling that the look before could not know
	filled(second, "[20:40 <25]")
	filled(third, "[<25]")
	step(40) // time passes for a window with content, and nothing is read
	filled(second, "[<35]")
	filled(third, "")
	if through, ok := three.Through(); !ok || through != 35 {
		t.Errorf("idle: through %d %v", through, ok)
	}
	if _, ok := one.Through(); ok {
		t.Error("running, but quiet")
	}
	log.push(2, 41, 60) // not below the ceiling yet, whatever a look reports
	step(41)
	step(46)
	if through, ok := two.Through(); !ok || through != 41 {
		t.Errorf("due: through %d %v", through, ok)
	}
	step(47, 2)
	filled(second, "[<36][<41][41:60 <42]")
	step(60) // its pipeline runs: nobody else fills the window
	filled(second, "")
	if due, err := two.Fill(t.Context()); !due || err != nil {
		t.Error(due, err)
	}
	filled(second, "[<55]")
	second.weight = 0 // its pipeline has committed the window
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
	if through, ok := two.Through(); ok {
		t.Errorf("closed, but through %d", through)
	}
	if safe, ok := w.Safe(); !ok || safe != 100 {
		t.Errorf("safe %d %v", safe, ok)
	}
}

// Discovery reads a backlog in whole stamps, up to some thousand appends, and leaves the rest to
// the pipeline.
func TestDiscoveryLeavesABacklog(t *testing.T) {
	log := newLog()
	for i := range record.Micros(5000) {
		log.push(1, 10+i/3, 0)
	}
	w := newWatched(t, log)
	f, b := w.watch(1, 0)
	if got := w.look(t, 1_000_000); !slices.Equal(got, []record.QueueID{1}) {
		t.Errorf("started %v", got)
	}
	n := strings.Count(b.take(), ":")
	if n < 4096 || n%3 != 0 || n == 5000 || b.from != 10+record.Micros(n)/3 {
		t.Errorf("%d marks, filled up to %d", n, b.from)
	}
	if due, err := f.Fill(t.Context()); due || err != nil {
		t.Error(due, err)
	}
	if rest := strings.Count(b.take(), ":"); n+rest != 5000 {
		t.Errorf("%d and %d marks", n, rest)
	}
}

// A look has no effect if its ceiling is below what a pipeline has read meanwhile.
func TestDiscoveryBehindAPipeline(t *testing.T) {
	log := newLog()
	w := newWatched(t, log)
	_, b := w.watch(1, 0)
	log.push(1, 10, 1)
	b.from = 1000
	if got := w.look(t, 100); len(got) != 0 || b.take() != "" {
		t.Errorf("started %v", got)
	}
	if got := w.look(t, 2000); len(got) != 0 || b.take() != "[<1995]" {
		t.Errorf("started %v", got)
	}
}

// After a failure, the records of a pipeline are still below the ceiling. It is started again at
// the look after Done, not earlier.
func TestDiscoveryStartsAgain(t *testing.T) {
	log := newLog()
	log.push(1, 10, 100)
	w := newWatched(t, log)
	f, _ := w.watch(1, 0)
	for i := range record.Micros(3) {
		if got := w.look(t, 100+2*i); !slices.Equal(got, []record.QueueID{1}) {
			t.Errorf("started %v", got)
		}
		if got := w.look(t, 101+2*i); len(got) != 0 {
			t.Errorf("started %v while running", got)
		}
		f.Done()
	}
}

// Each look asks only for the time that no earlier look has covered.
func TestDiscoveryAsksOnce(t *testing.T) {
	log := newLog()
	log.push(1, 10, 1)
	w := newWatched(t, log)
	w.watch(1, 0)
	for _, safe := range []record.Micros{100, 110, 120} {
		w.look(t, safe)
	}
	if want := []record.Micros{11, 101, 111}; !slices.Equal(log.since, want) {
		t.Errorf("asked for %v, want %v", log.since, want)
	}
}

// An error while a window is filled starts the pipeline, which meets the same error and reports it.
func TestDiscoveryErrors(t *testing.T) {
	log, fault := newLog(), errors.New("fault")
	w := newWatched(t, log)
	f, b := w.watch(1, 0)
	log.tick(50)
	log.fail(fault)
	if err := w.Look(t.Context()); !errors.Is(err, fault) {
		t.Error(err)
	}
	if _, err := f.Fill(t.Context()); !errors.Is(err, fault) {
		t.Error(err)
	}
	log.fail(nil)
	log.push(1, 10, 1)
	b.err = fault
	if got := w.look(t, 100); !slices.Equal(got, []record.QueueID{1}) {
		t.Errorf("after a failed look: started %v", got)
	}
	for _, o := range []source.Options{
		{Interval: 1}, {Log: log}, {Log: log, Interval: 1, Guard: -1},
	} {
		if _, err := source.NewDiscovery(o); err == nil {
			t.Errorf("%+v: no error", o)
		}
	}
}

// A new feed of a queue replaces the old one.
func TestDiscoveryReplaces(t *testing.T) {
	log := newLog()
	log.push(1, 10, 100)
	w := newWatched(t, log)
	old := w.Watch(1, &bucket{}, func() { t.Error("the old feed was started") })
	w.watch(1, 0)
	old.Done()
	old.Close()
	if got := w.look(t, 100); !slices.Equal(got, []record.QueueID{1}) {
		t.Errorf("started %v", got)
	}
}

func TestDiscoveryRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, fault := newLog(), errors.New("fault")
		var looked []error
		d, err := source.NewDiscovery(source.Options{
			Log: log, Interval: 2 * time.Second, Looked: func(err error) { looked = append(looked, err) },
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { d.Run(ctx); close(ended) }()
		<-time.After(5 * time.Second)
		log.fail(fault)
		<-time.After(2 * time.Second)
		cancel()
		<-ended
		if len(looked) != 4 || looked[2] != nil || !errors.Is(looked[3], fault) {
			t.Errorf("looked %v", looked)
		}
	})
}
