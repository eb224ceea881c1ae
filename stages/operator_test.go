package stages

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/reugn/go-streams"
	"github.com/reugn/go-streams/flow"
)

func TestWiringMistakes(t *testing.T) {
	text := funcStage[string, string]{do: func(_ context.Context, in string, emit func(string) error) error {
		return emit(in)
	}}
	ran := func(context.Context, int) error { t.Error("something ran"); return nil }

	for name, c := range map[string]struct {
		wire func(run *Pipeline)
		want string
	}{
		"type": {
			func(run *Pipeline) {
				Source(run, "numbers", countTo(3)).Via(Via(run, "text", text, 1)).To(Sink(run, "end", ran))
			},
			"pipeline: numbers emits int, but text expects string",
		},
		"two outputs": {
			func(run *Pipeline) {
				src, end := Source(run, "numbers", countTo(3)), Sink(run, "end", ran)
				src.Via(Via(run, "a", passThrough(1), 1))
				src.Via(Via(run, "b", passThrough(1), 1)).To(end)
			},
			"pipeline: numbers has two outputs: a and b",
		},
		"two inputs": {
			func(run *Pipeline) {
				end := Via(run, "a", passThrough(1), 1)
				Source(run, "one", countTo(3)).Via(end)
				Source(run, "two", countTo(3)).Via(end).To(Sink(run, "end", ran))
			},
			"pipeline: a has two inputs: one and two",
		},
		"two pipelines": {
			func(run *Pipeline) {
				other := NewPipeline(t.Context())
				Source(run, "numbers", countTo(3)).Via(Via(other, "a", passThrough(1), 1)).To(Sink(other, "end", ran))
				if err := other.Wait(); err == nil {
					t.Error("no error in the other run")
				}
			},
			"pipeline: numbers and a belong to different pipelines",
		},
	} {
		run := NewPipeline(t.Context())
		c.wire(run)
		if err := run.Wait(); err == nil || err.Error() != c.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A stage whose input type is any accepts elements of another interface type, including nil.
func TestInterfaceElements(t *testing.T) {
	run := NewPipeline(t.Context())
	gen := func(_ context.Context, emit func(error) error) error {
		return errors.Join(emit(nil), emit(errors.New("x")))
	}
	got := ""
	Source(run, "errors", gen).
		Via(Via(run, "print", funcStage[any, string]{
			do: func(_ context.Context, in any, emit func(string) error) error {
				return emit(fmt.Sprint(in))
			},
		}, 0)).
		To(Sink(run, "end", func(_ context.Context, in string) error { got += in + ";"; return nil }))
	if err := run.Wait(); err != nil || got != "<nil>;x;" {
		t.Errorf("%q %v", got, err)
	}
}

// foreignSink is a plain go-streams sink.
type foreignSink struct {
	in   chan any
	done chan struct{}
	got  []any
}

func (s *foreignSink) In() chan<- any   { return s.in }
func (s *foreignSink) AwaitCompletion() { <-s.done }

func TestForeignFlows(t *testing.T) {
	for _, fail := range []bool{false, true} {
		run := NewPipeline(t.Context())
		sink := &foreignSink{in: make(chan any), done: make(chan struct{})}
		go func() {
			defer close(sink.done)
			for v := range sink.in {
				sink.got = append(sink.got, v)
			}
		}()

		injected := errors.New("injected")
		Source(run, "numbers", countTo(10)).
			Via(flow.NewMap(func(i int) any { return i * 2 }, 1)).
			Via(Via(run, "a", funcStage[int, int]{do: func(_ context.Context, in int, emit func(int) error) error {
				if fail && in == 6 {
					return injected
				}
				return emit(in)
			}}, 1)).
			Via(flow.NewPassThrough()).
			To(sink)

		err := run.Wait()
		if fail != errors.Is(err, injected) || (!fail && fmt.Sprint(sink.got) != "[0 2 4 6 8 10 12 14 16 18]") {
			t.Errorf("%v %v", sink.got, err)
		}
	}

	run := NewPipeline(t.Context())
	Source(run, "numbers", countTo(3)).
		Via(flow.NewMap(func(i int) any { return "x" }, 1)).
		Via(Via(run, "a", passThrough(1), 1)).
		To(Sink(run, "end", func(context.Context, int) error { return nil }))
	if err := run.Wait(); err == nil || err.Error() != "a: got an element of type string, want int" {
		t.Error(err)
	}
}

func TestForeignFlowDirectlyBeforeSink(t *testing.T) {
	for n, want := range map[int]string{0: "[]", 3: "[0 2 4]"} {
		synctest.Test(t, func(t *testing.T) {
			run := NewPipeline(t.Context())
			gen := countTo(n)
			if n == 0 {
				gen = func(context.Context, func(int) error) error { return nil }
			}
			var got []int
			Source(run, "numbers", gen).
				Via(flow.NewMap(func(i int) int { return i * 2 }, 1)).
				To(Sink(run, "end", func(_ context.Context, in int) error { got = append(got, in); return nil }))
			if err := run.Wait(); err != nil || fmt.Sprint(got) != want {
				t.Errorf("got %v and %v, want %s", got, err, want)
			}
		})
	}
}

func TestCancelEndsForeignFlowDirectlyBeforeSink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		injected := errors.New("injected")
		time.AfterFunc(time.Second, func() { cancel(injected) }) // the fake clock gets there once all goroutines block
		run := NewPipeline(ctx)
		Source(run, "numbers", countTo(0)).
			Via(flow.NewMap(func(i int) int { return i }, 1)).
			To(Sink(run, "end", func(ctx context.Context, _ int) error { <-ctx.Done(); return nil }))
		if err := run.Wait(); !errors.Is(err, injected) {
			t.Error(err)
		}
	})
}

// foreignSource is a plain go-streams source. It ignores cancellation, and ends only when all its
// elements are read.
type foreignSource chan any

func (s foreignSource) Out() <-chan any { return s }
func (s foreignSource) Via(f streams.Flow) streams.Flow {
	flow.DoStream(s, f)
	return f
}

// A stopped stage keeps receiving, because an external sender ignores cancellation and would block.
func TestStoppedStageDiscardsRemainingInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run, injected := NewPipeline(t.Context()), errors.New("injected")
		src, sent := make(foreignSource), 0
		go func() {
			defer close(src)
			for range 1000 {
				src <- sent
				sent++
			}
		}()
		fail := func(context.Context, int) error { return injected }
		src.Via(Via(run, "a", passThrough(1), 1)).To(Sink(run, "end", fail))
		if err := run.Wait(); !errors.Is(err, injected) || sent != 1000 {
			t.Errorf("%d elements taken, %v", sent, err)
		}
	})
}

// A cancelled pipeline ends even if an external reader of its output has stopped reading.
func TestStalledReaderDoesNotBlockCancel(t *testing.T) {
	run, injected := NewPipeline(t.Context()), errors.New("injected")
	out := Source(run, "numbers", countTo(0)).Out()
	<-out
	run.Fail(injected)
	if err := run.Wait(); err != injected {
		t.Error(err)
	}
}

// After a cancel, a stage is not called again, not even to drain.
func TestNoDrainAfterCancel(t *testing.T) {
	injected := errors.New("injected")
	run := NewPipeline(t.Context())
	drained := func(context.Context, func(int) error) error { t.Error("drained"); return nil }
	do := func(_ context.Context, in int, emit func(int) error) error {
		run.Fail(injected)
		return nil
	}
	Source(run, "numbers", countTo(10)).
		Via(Via(run, "a", funcStage[int, int]{do: do, drain: drained}, 0)).
		Via(Via(run, "b", funcStage[int, int]{do: do, drain: drained}, 0)).
		To(Sink(run, "end", func(context.Context, int) error { return nil }))
	if err := run.Wait(); err != injected {
		t.Error(err)
	}
}

// A consumer that uses Out directly gets the elements too.
func TestFanOut(t *testing.T) {
	run := NewPipeline(t.Context())
	var sums [2]int
	parts := flow.FanOut(Source(run, "numbers", countTo(10)), 2)
	ended := make(chan struct{})
	for i, part := range parts {
		go func() {
			part.Via(Via(run, "a", passThrough(0), 1)).
				To(Sink(run, "end", func(_ context.Context, in int) error { sums[i] += in; return nil }))
			ended <- struct{}{}
		}()
	}
	<-ended
	<-ended
	if err := run.Wait(); err != nil || sums != [2]int{45, 45} {
		t.Errorf("%v %v", sums, err)
	}
}

var (
	_ streams.Sink   = (*foreignSink)(nil)
	_ streams.Source = (foreignSource)(nil)
)
