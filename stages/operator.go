package stages

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/reugn/go-streams"
	"github.com/reugn/go-streams/flow"
)

// errNil replaces the panic with which an operator of go-streams would end the process.
var errNil = errors.New("emitted a nil interface value, which a go-streams operator cannot receive")

// operator runs one source, stage or sink on its own goroutine, and owns its input channel. Source,
// Via and Sink return it as the go-streams interface for its role.
type operator struct {
	outlet
	inType     reflect.Type // nil for a source
	in         chan any     // nil for a source
	out        chan<- any   // the input of the next operator; nil for a sink
	external   chan any     // the same channel as out, if Out created it
	prev, next *operator    // nil if the neighbor is not an operator of this package
	work       func(ctx context.Context) error
	done       chan struct{} // closed when the operator has ended
	started    atomic.Bool
}

// newOperator returns an operator whose input channel has room for buffer elements of type I.
func newOperator[I any](o outlet, buffer int) *operator {
	return &operator{outlet: o, inType: reflect.TypeFor[I](), in: make(chan any, buffer), done: make(chan struct{})}
}

// In returns the input channel for an external sender, that is, a go-streams flow or a
// step from Map. The sender must close the channel.
//
// If the operator is a sink, In also starts it, because the To method of an external flow would
// never do so. Any other operator starts later, when its output is connected.
func (op *operator) In() chan<- any {
	if op.outType == nil {
		op.start()
	}
	return op.in
}

// Out returns the output channel, for an external receiver. It starts this operator and all
// operators upstream.
func (op *operator) Out() <-chan any {
	if op.external == nil {
		op.external = make(chan any)
		op.connect(op.external, nil)
		op.start()
	}
	return op.external
}

// Via connects the next flow. An external flow is already running, so in that case Via starts this
// operator and all operators upstream.
func (op *operator) Via(f streams.Flow) streams.Flow {
	f = op.check(f)
	next, isOperator := f.(*operator)
	op.connect(f.In(), next)
	if !isOperator {
		op.start()
	}
	return f
}

// To connects the sink, starts the pipeline and waits until the sink has finished.
func (op *operator) To(s streams.Sink) {
	next, isOperator := s.(*operator)
	if isOperator {
		next.follow(op.outlet)
		// Do not call In here. It would start the sink before connect has checked the wiring.
		op.connect(next.in, next)
	} else {
		op.connect(s.In(), nil)
	}
	op.start()
	next.start()
	s.AwaitCompletion()
}

// AwaitCompletion waits until the operator has ended.
func (op *operator) AwaitCompletion() { <-op.done }

// connect sets the output channel. next is nil for an external receiver. A wiring error fails the
// pipeline before it starts.
func (op *operator) connect(ch chan<- any, next *operator) {
	switch {
	case op.out != nil:
		op.pipeline.Fail(fmt.Errorf("pipeline: %s has two outputs: %s and %s", op.name, op.next.label(), next.label()))
		if next == nil || next.prev == nil { // the channel has no other sender to close it
			close(ch)
		}
		return
	case next == nil:
	case next.prev != nil:
		op.pipeline.Fail(fmt.Errorf("pipeline: %s has two inputs: %s and %s",
			next.name, next.prev.name, op.name))
		// Nothing is sent on this channel, because the pipeline has failed.
		ch = make(chan any)
		next = nil
	case !op.outType.AssignableTo(next.inType):
		op.pipeline.Fail(fmt.Errorf("pipeline: %s emits %v, but %s expects %v",
			op.name, op.outType, next.name, next.inType))
	}

	op.out = ch
	op.next = next
	if next != nil {
		next.prev = op
	}
}

// label returns the operator's name for error messages. A nil operator is an external flow.
func (op *operator) label() string {
	if op == nil {
		return "an external flow"
	}
	return op.name
}

// start starts the operator and all operators upstream, once each. op may be nil.
func (op *operator) start() {
	for ; op != nil && !op.started.Swap(true); op = op.prev {
		op.pipeline.operators.Add(1)
		go op.run()
	}
}

// run is the operator's goroutine. It does the work, discards any remaining input and closes the
// output.
func (op *operator) run() {
	defer op.pipeline.operators.Done()
	defer close(op.done)
	defer func() {
		if op.out != nil {
			close(op.out)
		}
	}()
	defer func() {
		if op.in != nil {
			for v := range op.in { // unblock the upstream sender
				discard(v)
			}
		}
	}()

	op.pipeline.call(op.name, op.work)
}

// send passes v downstream, or returns the reason why the pipeline stopped. It takes ownership of v
// either way.
func (op *operator) send(ctx context.Context, v any) error {
	if ctx.Err() != nil {
		discard(v)
		return context.Cause(ctx)
	}
	if v == nil && op.next == nil {
		return errNil
	}
	select {
	case op.out <- v:
		op.pipeline.countInTransit(v, 1)
		return nil
	case <-ctx.Done():
		discard(v)
		return context.Cause(ctx)
	}
}

// discard drops an unprocessed element, calling its Release method if it has one (see Chunk).
func discard(v any) {
	r, ok := v.(interface{ Release() })
	if ok {
		r.Release()
	}
}

// externalFlow is a flow of go-streams within a pipeline. It checks the next flow as an operator does.
type externalFlow struct {
	streams.Flow
	outlet
}

// Via connects the next flow.
func (e *externalFlow) Via(f streams.Flow) streams.Flow { return e.Flow.Via(e.check(f)) }

// outlet describes the output of a step.
type outlet struct {
	pipeline     *Pipeline
	name         string
	outType      reflect.Type // nil for a sink
	emitsWindows bool         // the elements are parts of windows
}

func newOutlet[O any](p *Pipeline, name string) outlet {
	return outlet{pipeline: p, name: name, outType: reflect.TypeFor[O](), emitsWindows: isPartOfWindow(*new(O))}
}

// check returns the flow to connect to the outlet in place of next. It fails the pipeline if next is
// a filter of the parts of a window, because the following window would wait forever for its commit.
func (o outlet) check(next streams.Flow) streams.Flow {
	step, isOurs := next.(interface{ follow(outlet) })
	if isOurs {
		step.follow(o)
		return next
	}

	isFilter := strings.HasPrefix(fmt.Sprintf("%T", next), "*flow.Filter[") // with any type of element
	if isFilter && o.emitsWindows {
		o.pipeline.Fail(fmt.Errorf("%w: a Filter may not follow %s, because every record of a window must be "+
			"written: remove the Filter; to hide a payload, mask it in a Format", ErrAltered, o.name))
		// Elements may be on their way already. The next step releases them, which the filter would not do.
		close(next.In())
		next = flow.NewPassThrough()
	}

	// The output type of a flow is unknown, so assume that the flow passes on what it receives.
	return &externalFlow{Flow: next, outlet: o}
}

// follow links a step to the previous step, which must belong to the same pipeline.
func (o *outlet) follow(previous outlet) {
	if o.outType != nil && o.outType.Kind() == reflect.Interface { // such a step may pass on its input
		o.emitsWindows = previous.emitsWindows
	}
	if previous.pipeline != o.pipeline {
		err := fmt.Errorf("pipeline: %s and %s belong to different pipelines", previous.name, o.name)
		o.pipeline.Fail(err)
		previous.pipeline.Fail(err)
	}
}
