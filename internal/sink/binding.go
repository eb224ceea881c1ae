package sink

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"queen/commit"
	"queen/internal/base/retry"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// errRebound ends a sink whose name has been bound to another lake. A Supervisor then starts a new
// sink, which waits until the settings and the binding agree again.
var errRebound = errors.New("the sink's name or lake has changed in the cluster")

// errMismatch replaces a *sinkstate.MismatchError in the response to a client.
var errMismatch = errors.New("this node's settings name another lake or sink than the cluster: " +
	"use another node, or see `queen status`")

// boundKV is the KV store of a sink. Its batches fail while the cluster refuses the sink a
// binding, and once the sink's own binding is out of date.
type boundKV struct {
	binder  sinkstate.Binder
	binding atomic.Pointer[sinkstate.Binding] // set once
	refusal atomic.Pointer[error]             // why there is no binding yet
	// compared is closed once the settings have been compared with the binding.
	compared    <-chan struct{}
	setCompared func()
}

func newBoundKV(binder sinkstate.Binder) *boundKV {
	k := &boundKV{binder: binder}
	k.compared, k.setCompared = newLatch()
	return k
}

func (k *boundKV) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	binding, err := k.awaitBinding(ctx)
	if err != nil {
		return nil, nil, err
	}
	return k.binder.KV(binding).Batch(ctx, ops)
}

// awaitBinding returns the binding, or why the cluster refuses one.
func (k *boundKV) awaitBinding(ctx context.Context) (sinkstate.Binding, error) {
	select {
	case <-k.compared: // an operator's request may arrive before the sink runs
	case <-ctx.Done():
		return sinkstate.Binding{}, context.Cause(ctx)
	}
	binding := k.binding.Load()
	if binding == nil {
		return sinkstate.Binding{}, *k.refusal.Load()
	}
	return *binding, nil
}

// bindInterval is how often a sink compares its settings with the cluster's binding.
func (e *env) bindInterval() time.Duration { return min(time.Second, e.renewInterval()) }

// waitForBinding returns true once the settings agree with the cluster's binding, or false if ctx
// ends first.
func (s *Sink) waitForBinding(ctx context.Context) bool {
	for {
		binding, err := s.bind(ctx)
		switch reason := refusalReason(err); {
		case err == nil:
			s.reporter.Refused("", nil)
			s.output.spec.Endpoint = binding.Location.Endpoint
			s.output.otherEndpoints.Store(binding.OtherEndpoints)
			s.leases.store.RetentionWait = max(s.cfg.RetentionWait(), binding.Wait)
			s.bound.binding.Store(&binding)
			s.bound.setCompared()
			return true
		case reason == status.ReasonUnconfirmed:
			// The settings are not compared yet, so a resume right after the confirmation waits for that.
			s.reporter.Refused(reason, err)
		case reason != "":
			s.reporter.Refused(reason, err)
			if reason == status.ReasonMismatch {
				err = errMismatch
			}
			s.bound.refusal.Store(&err)
			s.bound.setCompared()
		case ctx.Err() == nil:
			s.reporter.Retrying("kv", err)
		}

		if retry.Sleep(ctx, s.bindInterval()) != nil {
			return false
		}
	}
}

// refusalReason returns why the cluster has refused a binding, or "" if err is no refusal.
func refusalReason(err error) status.Reason {
	switch {
	case errors.As(err, new(*sinkstate.MismatchError)):
		return status.ReasonMismatch
	case errors.As(err, new(*sinkstate.OriginalLakeError)):
		return status.ReasonOriginalLake
	case errors.Is(err, sinkstate.ErrUnconfirmed), errors.Is(err, sinkstate.ErrRemovingSinks):
		return status.ReasonUnconfirmed
	}
	return ""
}

// watchBinding keeps this node's settings announced until ctx ends, and aborts the sink if the
// binding changes. That happens only if the other nodes have taken this node for stopped, if
// another cluster has replaced this one, or if another node has made the sink unconfirmed.
func (s *Sink) watchBinding(ctx context.Context) {
	for retry.Sleep(ctx, s.bindInterval()) == nil {
		binding, err := s.bind(ctx)
		_, mismatched := errors.AsType[*sinkstate.MismatchError](err)
		switch {
		case mismatched, errors.Is(err, sinkstate.ErrUnconfirmed),
			err == nil && binding.Fence != s.bound.binding.Load().Fence,
			err == nil && binding.Location != s.output.spec.Location():
			s.lifecycle.abort(errRebound)
		case err == nil:
			s.output.otherEndpoints.Store(binding.OtherEndpoints)
		}
	}
}

// isFenced reports whether the cluster has changed the sink's fence since the sink was bound.
func (s *Sink) isFenced(ctx context.Context) bool {
	own := s.bound.binding.Load()
	if own == nil {
		return false
	}
	binding, err := s.bind(ctx)
	return err == nil && binding.Fence != own.Fence
}

func (s *Sink) bind(ctx context.Context) (sinkstate.Binding, error) {
	ctx, cancel := context.WithTimeout(ctx, kvTimeout)
	defer cancel()
	return s.bound.binder.Bind(ctx, sinkstate.BindRequest{
		Spec:     s.cfg.Spec(),
		Instance: s.cfg.Instance,
		TTL:      s.leaseTTL(),
		Starting: s.bound.binding.Load() == nil,
		Serves: func(ctx context.Context, queue string, p sinkapi.Pointer) (bool, error) {
			return s.output.lake(s.output.client, queue).HasManifest(ctx, p)
		},
	})
}

// pausedError means that a queue is to be mirrored again, and that the lake still has an object of
// the queue.
type pausedError struct{ key string }

func (e *pausedError) Error() string {
	return fmt.Sprintf("the queue is to be mirrored again, and waits until its part of the lake is empty: "+
		"the bucket still has %s", e.key)
}

// checkEmptied returns a *pausedError while the lake has an object of the queue or of its table.
func (o *queueOutput) checkEmptied(ctx context.Context, p commit.Position) error {
	// A broker that was restored from a backup may not know that the pause has ended long ago.
	if err := o.lakeGuard().CheckPosition(ctx, p); err != nil {
		return err
	}

	for _, dir := range sinkstate.QueueDirectories(o.cfg.Prefix, o.cfg.Tenant, o.name) {
		for object, err := range o.leased.ListPaged(ctx, dir, "", 1) {
			if err != nil {
				return err
			}
			return &pausedError{key: object.Key}
		}
	}
	return nil
}

// checkContinuity checks that the lake ends where the commit pointer says, if the sink has moved or
// uses several endpoints. If the queue continues from a lost cluster, it marks that place in the lake.
func (o *queueOutput) checkContinuity(ctx context.Context, p sinkapi.Pointer) error {
	switch series := p.SeriesIn(o.spec.Location()); {
	case p.Resumed() && series.Origin == sinkapi.OriginResume:
		return o.lake(o.leased, o.name).MarkResumed(ctx, p.K, p.End)
	case series.First > p.K && series.Origin == sinkapi.OriginMove:
		return o.checkNoOverlap(ctx, p)
	case series.First <= p.K && o.otherEndpoints.Load():
		return o.checkSameStore(ctx, p)
	}
	return nil
}

// checkSameStore stops a queue whose last window is not at this node's endpoint. An endpoint that
// once served the newest manifest may be a copy of the bucket, to which other nodes do not write.
func (o *queueOutput) checkSameStore(ctx context.Context, p sinkapi.Pointer) error {
	lake := o.lake(o.leased, o.name)
	if found, err := lake.HasManifest(ctx, p); found || err != nil {
		return err
	}
	// A lifecycle rule may have removed the window, but only after a day, and after all earlier ones.
	if _, recent := p.Recent.First(o.log.SafeTime()); !recent {
		if earlier, err := lake.LastAfter(ctx, 0); earlier == nil {
			return err
		}
	}
	err := fmt.Errorf("queue %q: %s lacks the committed window %d, so the endpoints that the nodes have used are "+
		"not one store: copy the missing objects of the lake to that endpoint", o.name, o.cfg.Endpoint, p.K)
	return &commit.Error{Kind: commit.Fatal, Err: err}
}

// checkNoOverlap stops a queue whose sink has moved to a lake that already has records after the
// commit pointer. That happens if the sink returns to a lake that it had left in order to mirror
// everything again elsewhere. commit.LakeGuard does not notice, because the window numbers are lower.
func (o *queueOutput) checkNoOverlap(ctx context.Context, p sinkapi.Pointer) error {
	last, err := o.lake(o.leased, o.name).LastAfter(ctx, 0)
	if last == nil || last.K > p.K || last.End <= p.End {
		return err
	}
	err = fmt.Errorf("queue %q would continue at %s, but window %d of this lake already has its records up to %s: "+
		"move the sink back or to a new prefix, or mirror the queue again with `queen sink remirror`",
		o.name, p.End.ISO(), last.K, last.End.ISO())
	return &commit.Error{Kind: commit.Fatal, Err: err}
}
