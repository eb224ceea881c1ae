package stages

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

func TestChunkPoolTracksBuffers(t *testing.T) {
	var c ChunkPool
	a, b := c.Get(), c.Get()
	if a == b || &a.Bytes()[0] == &b.Bytes()[0] || len(a.Bytes()) != ChunkBytes || c.InUse() != 2*ChunkBytes {
		t.Errorf("two buffers of %d and %d bytes, %d in use", len(a.Bytes()), len(b.Bytes()), c.InUse())
	}

	Chunk{Buffer: a, Data: a.Bytes()[:3]}.Release()
	Chunk{}.Release() // has nothing to release
	if c.InUse() != ChunkBytes {
		t.Errorf("%d bytes in use", c.InUse())
	}

	again := c.Get()
	if again == b {
		t.Error("a buffer was handed out twice")
	}
	Chunk{Buffer: again}.Release()
	Chunk{Buffer: b}.Release()

	defer func() {
		if recover() == nil || c.InUse() != 0 {
			t.Errorf("released twice, %d bytes in use", c.InUse())
		}
	}()
	Chunk{Buffer: b}.Release()
}

// forwardingStage emits its input, and then returns err.
type forwardingStage struct{ err error }

func (p forwardingStage) Do(_ context.Context, in Chunk, emit func(Chunk) error) error {
	if err := emit(in); err != nil {
		return err
	}
	return p.err
}

func (forwardingStage) Drain(context.Context, func(Chunk) error) error { return nil }

// No matter how a pipeline ends, every element is released exactly once. That includes the elements
// in the channels, and the elements that emit could not send.
func TestDiscardedElementsAreReleased(t *testing.T) {
	boom := errors.New("boom")
	for name, c := range map[string]struct {
		stage  error // the error that the second stage returns
		end    error // the error that the sink returns
		cancel bool  // cancel the pipeline while the sink is blocked
	}{"cancelled": {cancel: true}, "a stage fails": {stage: boom}, "the end fails": {end: boom}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancelCause(t.Context())
				var pool ChunkPool
				r := NewPipeline(ctx)
				made := 0
				go func() {
					synctest.Wait()
					if c.cancel {
						cancel(boom)
					}
				}()

				Source(r, "source", func(_ context.Context, emit func(Chunk) error) error {
					for {
						made++
						if err := emit(Chunk{Buffer: pool.Get()}); err != nil {
							return err
						}
					}
				}).
					Via(Via(r, "first", forwardingStage{}, 3)).
					Via(Via(r, "second", forwardingStage{c.stage}, 2)).
					To(Sink(r, "end", func(ctx context.Context, in Chunk) error {
						defer in.Release()
						if c.end == nil {
							<-ctx.Done()
						}
						return c.end
					}))

				if err := r.Wait(); !errors.Is(err, boom) {
					t.Errorf("got %v", err)
				}
				if made == 0 || pool.InUse() != 0 {
					t.Errorf("%d bytes of %d chunks were not released", pool.InUse(), made)
				}
				cancel(nil)
			})
		})
	}
}
