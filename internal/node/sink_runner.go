package node

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"queen/broker"
	"queen/internal/logline"
	"queen/internal/processors"
	"queen/internal/sink"
	"queen/internal/sinkapi"
)

// sinkRunner starts the sink and drains it within its grace period. On a nil receiver, start and
// drain do nothing.
type sinkRunner struct {
	opts    Options
	sink    *sink.Supervisor
	mu      sync.Mutex // start and drain may run concurrently
	stopped bool       // set by drain; prevents a later start
	cancel  context.CancelFunc
	done    chan struct{} // closed when Run has returned
	err     error         // result of Run; valid once done is closed
}

// newSinkRunner connects the sink to the broker's applied state and documents. The broker must be
// open; key is the fingerprint of its encryption key.
func newSinkRunner(opts Options, b *broker.Broker, key string) (*sinkRunner, error) {
	tenant := opts.Config.Sink.Tenant
	log := b.Log(tenant)
	var held func(bytes int64)
	if opts.Tune != nil {
		t := newTuner(opts.Tune)
		log = observedLog{Log: log, tuner: t}
		held = t.setHeld
	}
	s, err := sink.NewSupervisor(sink.Options{
		Config:  opts.Config.Sink,
		Log:     log,
		KV:      b.KV(tenant),
		Applied: b.LocalKV(tenant),
		Queues:  b.Queues(tenant, opts.Config.Sink.Name),
		Now:     opts.Now,
		Key:     key,
		Logger:  logline.Named(opts.Log, "queen-s3"),
		Rand:    opts.Rand,
		Abort:   opts.Abort,
		Shared: sink.NewShared(sink.SharedOptions{
			Memory:     opts.Config.Sink.MemoryBytes,
			Threads:    opts.Config.Sink.Threads,
			Held:       held,
			Pushes:     b.State().Pushes,
			Processors: processors.Count,
		}),
	})
	if err != nil {
		return nil, err
	}
	return &sinkRunner{opts: opts, sink: s}, nil
}

func (r *sinkRunner) status(string) any { return r.sink.Status() }

func (r *sinkRunner) resume(ctx context.Context, _ string, req sinkapi.ResumeRequest) (sinkapi.ResumeResponse, error) {
	return r.sink.Resume(ctx, req)
}

func (r *sinkRunner) metrics() prometheus.Gatherer { return r.sink.Registry() }

func (r *sinkRunner) start() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	r.done = make(chan struct{})
	go func() {
		defer close(r.done)
		r.err = r.sink.Run(ctx)
		if r.err != nil && ctx.Err() == nil {
			r.opts.Fatal(fmt.Errorf("S3 sink stopped unexpectedly: %w", r.err))
		}
	}()
}

// markStopped prevents a later start, and reports whether the sink was already started.
func (r *sinkRunner) markStopped() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	return r.done != nil
}

// drain drains the sink in the background and sends the result on the returned channel. After the
// grace period, or when ctx ends, the sink is aborted. No data is lost: the next owner redoes the
// window from its intent (contract S13).
func (r *sinkRunner) drain(ctx context.Context) <-chan error {
	out := make(chan error, 1)
	if r == nil || !r.markStopped() {
		out <- nil
		return out
	}
	grace, cancel := context.WithTimeout(ctx, r.opts.Config.Sink.ShutdownGrace)
	go func() {
		defer cancel()
		err := r.sink.Drain(grace)
		r.cancel()
		<-r.done
		if grace.Err() != nil {
			log := logline.Named(r.opts.Log, "queen")
			log.Warn().Msg("S3 sink drain timed out; unfinished windows will be redone and leases will expire")
			err = nil
		}
		if errors.Is(err, context.Canceled) {
			err = nil
		}
		out <- err
	}()
	return out
}
