package stages

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"github.com/reugn/go-streams"
	"github.com/reugn/go-streams/flow"
)

// errNil replaces the panic with which an operator of go-streams would end the process.
var errNil = errors.New("emitted a nil interface value, which a go-streams operator cannot receive")

// Map returns a step that calls fn for each element, in order, and emits the result. The step is a
// FlatMap of go-streams, with what that library lacks: an error or a panic of fn fails the pipeline,
// and fn is not called once the pipeline has stopped. fn must return soon after ctx ends.
//
// fn owns its input only if it succeeds. If fn fails or panics, Map releases the input (see Chunk).
//
// Do not put a step between the window stage and the intent stage. Windows would wait in that step
// after they are cut, and a pipeline that is asked to finish would have to write them all.
func Map[I, O any](p *Pipeline, name string, fn func(ctx context.Context, in I) (O, error)) streams.Flow {
	// The input type is any, because the library would panic on a wrong type before it calls apply.
	apply := func(element any) (results []O) {
		p.mapping.RLock()
		defer p.mapping.RUnlock()

		p.call(name, func(ctx context.Context) error {
			in, err := receive[I](p, element)
			if err != nil {
				return err
			}
			out, err := fn(ctx, in)
			if err != nil {
				return err
			}
			if any(out) == nil {
				return errNil
			}
			p.countInTransit(out, 1)
			results = []O{out}
			return nil
		})

		if results == nil { // the pipeline has failed already, so a panic of Release adds nothing
			_ = CatchPanic(func() error { discard(element); return nil })
		}
		return results
	}
	return &externalFlow{Flow: flow.NewFlatMap(apply, 1), outlet: newOutlet[O](p, name)}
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
	pipeline *Pipeline
	name     string
	outType  reflect.Type // nil for a sink
}

func newOutlet[O any](p *Pipeline, name string) outlet {
	return outlet{pipeline: p, name: name, outType: reflect.TypeFor[O]()}
}

// check returns the flow to connect to the outlet in place of next. It fails the pipeline if next is
// a filter of the parts of a window, because the following window would wait forever for its commit.
func (o outlet) check(next streams.Flow) streams.Flow {
	step, isOurs := next.(interface{ checkPrevious(outlet) })
	if isOurs {
		step.checkPrevious(o)
		return next
	}

	isFilter := strings.HasPrefix(fmt.Sprintf("%T", next), "*flow.Filter[") // with any type of element
	if isFilter && isPartOfWindow(reflect.Zero(o.outType).Interface()) {
		o.pipeline.Fail(fmt.Errorf("%w: a Filter may not follow %s, because every record of a window must be "+
			"written: remove the Filter; to hide a payload, mask it in a Format", ErrAltered, o.name))
		// Elements may be on their way already. The next step releases them, which the filter would not do.
		close(next.In())
		next = flow.NewPassThrough()
	}

	// The output type of a flow is unknown, so assume that the flow passes on what it receives.
	return &externalFlow{Flow: next, outlet: o}
}

// checkPrevious fails both pipelines if the previous step belongs to another pipeline.
func (o outlet) checkPrevious(previous outlet) {
	if previous.pipeline != o.pipeline {
		err := fmt.Errorf("pipeline: %s and %s belong to different pipelines", previous.name, o.name)
		o.pipeline.Fail(err)
		previous.pipeline.Fail(err)
	}
}
