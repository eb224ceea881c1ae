package upload

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages"
	"queen/upload/s3client"
)

// fakeEncoder emits a window of n chunks and then returns err.
type fakeEncoder struct {
	pool *stages.ChunkPool
	n    int
	err  error
}

var _ stages.Stage[*stages.Job, stages.Chunk] = fakeEncoder{}

func (e fakeEncoder) Do(_ context.Context, job *stages.Job, emit func(stages.Chunk) error) error {
	for i := range e.n {
		b := e.pool.Get()
		if err := emit(stages.Chunk{
			Job: job, Data: b.Bytes(), Buffer: b, EndOfJob: i == e.n-1 && e.err == nil,
		}); err != nil {
			return err
		}
	}
	return e.err
}

func (fakeEncoder) Drain(context.Context, func(stages.Chunk) error) error { return nil }

// Once the pipeline has ended and the stage is closed, all chunks of a failed window are released.
// That includes chunks in the encoder, between the stages, and in parts that hang or wait to be
// sent.
func TestFailedWindowReleasesAllChunks(t *testing.T) {
	rounds.Slow(t)
	errLeaseLost := errors.New("the lease is lost")
	for _, c := range []struct {
		name      string
		rule      func() fakes3.Rule
		blackhole bool
		chunks    int
		encodeErr error
		redo      bool
		wantErr   string
	}{
		{
			name:    "a part has no response",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "multipart_part", Hold: make(chan struct{})} },
			chunks:  40,
			wantErr: errLeaseLost.Error(),
		},
		{
			name:    "a part is not read",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "multipart_part", Stall: make(chan struct{})} },
			chunks:  40,
			wantErr: errLeaseLost.Error(),
		},
		{
			name:    "create has no response",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "multipart_create", Hold: make(chan struct{})} },
			chunks:  40,
			wantErr: errLeaseLost.Error(),
		},
		{
			name:    "a PUT has no response",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "put", Hold: make(chan struct{})} },
			chunks:  4,
			wantErr: errLeaseLost.Error(),
		},
		{
			name:    "a PUT is not read",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "put", Stall: make(chan struct{})} },
			chunks:  4,
			wantErr: errLeaseLost.Error(),
		},
		{
			name: "blackhole", rule: func() fakes3.Rule { return fakes3.Rule{} }, blackhole: true, chunks: 40,
			wantErr: errLeaseLost.Error(),
		},
		{
			name:    "a part is rejected",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "multipart_part", Part: 2, Status: 403} },
			chunks:  40,
			wantErr: "403",
		},
		{
			name:    "a PUT is rejected",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "put", Status: 403} },
			chunks:  4,
			wantErr: "403",
		},
		{
			name:    "complete is rejected",
			rule:    func() fakes3.Rule { return fakes3.Rule{Op: "multipart_complete", Status: 403} },
			chunks:  40,
			wantErr: "403",
		},
		{
			name:   "manifest lookup is rejected",
			rule:   func() fakes3.Rule { return fakes3.Rule{Op: "get", Status: 400} },
			chunks: 40,
			redo:   true, wantErr: "400",
		},
		{
			name:      "the encoder fails",
			rule:      func() fakes3.Rule { return fakes3.Rule{} },
			chunks:    33,
			encodeErr: errors.New("a body is corrupt"), wantErr: "a body is corrupt",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				b.s3.Script(c.rule())
				b.s3.SetBlackhole(c.blackhole)
				ctx, cancel := context.WithCancelCause(t.Context())
				time.AfterFunc(30*time.Second, func() { cancel(errLeaseLost) })

				var pool stages.ChunkPool
				job := testJob()
				job.Redo = c.redo
				up := newJoinedStage(StageOptions{
					Client: b.Client, Tenant: testTenant, PartSize: 5 << 20, Threshold: 64 << 20, Describe: describe,
				})

				r := stages.NewPipeline(ctx)
				stages.Source(r, "job", func(_ context.Context, emit func(*stages.Job) error) error {
					return emit(job)
				}).
					Via(stages.Via(r, "encode", fakeEncoder{&pool, c.chunks, c.encodeErr}, 0)).
					Via(stages.Via(r, "upload", up, 1)).
					To(stages.Sink(r, "done", func(context.Context, *stages.Uploaded) error { return nil }))
				err := r.Wait()
				up.Close()

				if err == nil || !strings.Contains(err.Error(), c.wantErr) {
					t.Errorf("got %v", err)
				}
				if n := pool.InUse(); n != 0 {
					t.Errorf("%d bytes leaked", n)
				}
				if n := b.s3.OpenUploads(); n != 0 && !c.blackhole && c.name != "create has no response" {
					t.Errorf("%d uploads are open", n)
				}
			})
		})
	}
}

// As soon as a redo finds that its window is already uploaded, the stage releases the chunks that
// it holds. It keeps none of the remaining chunks.
func TestFinishedWindowHoldsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		s := newJoinedStage(StageOptions{
			Client: b.Client, Sink: "default", Tenant: testTenant, PartSize: 5 << 20, Threshold: 5 << 20,
			Describe: describe,
		})
		if _, err := uploadWindow(t.Context(), s, testJob(), fakes3.Pattern(7<<20)); err != nil {
			t.Fatal(err)
		}

		job := testJob()
		job.Redo = true
		var pool stages.ChunkPool
		for i, d := range chunked(fakes3.Pattern(9<<20), stages.ChunkBytes) {
			if err := s.Do(t.Context(), newChunk(&pool, job, d), nil); err != nil {
				t.Fatal(err)
			}
			if want := int64(i+1) << 20; (i >= 5 && pool.InUse() != 0) || (i < 5 && pool.InUse() != want) {
				t.Errorf("%d bytes are held after chunk %d", pool.InUse(), i)
			}
		}
		s.Close()
	})

	// A job that is already marked as finished holds no chunk either.
	var pool stages.ChunkPool
	job := testJob()
	job.Finished = &stages.Uploaded{}
	unconfigured := newJoinedStage(StageOptions{})
	if err := unconfigured.Do(t.Context(), newChunk(&pool, job, []byte("x")), func(*stages.Uploaded) error {
		return nil
	}); err != nil {
		t.Error(err)
	}
	mustBeReleased(&pool)
}

// Chunk buffers are reused, so three windows of 20 chunks need far fewer than 60 buffers. The limit
// is generous because, with the race detector, a sync.Pool drops a quarter of what is put into it.
func TestChunksAreReused(t *testing.T) {
	rounds.Slow(t)
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection may empty the pool
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		s := newJoinedStage(StageOptions{
			Client: b.Client, Sink: "default", Tenant: testTenant, PartSize: 5 << 20, Threshold: 5 << 20,
			Describe: describe,
		})

		var pool stages.ChunkPool
		seen := map[string]bool{}
		for range 3 {
			job := testJob()
			for i, d := range chunked(fakes3.Pattern(20<<20), stages.ChunkBytes) {
				in := newChunk(&pool, job, d)
				seen[fmt.Sprintf("%p", in.Data)] = true
				in.EndOfJob = i == 19
				if err := s.Do(t.Context(), in, func(*stages.Uploaded) error { return nil }); err != nil {
					t.Fatal(err)
				}
			}
		}

		if len(seen) > 45 {
			t.Errorf("%d chunks for 3 windows of 20", len(seen))
		}
	})
}

// A panic in a request ends its window, not the process, on whichever goroutine the request runs.
func TestPanicInRequestFailsWindow(t *testing.T) {
	for _, c := range []struct {
		op     s3client.Op
		layout string
		size   int
	}{
		{s3client.OpMultipartPart, "merged", 20 << 20}, {s3client.OpPut, "merged", 1000},
		{s3client.OpPut, "per-partition", 1000},
		{s3client.OpMultipartCreate, "merged", twoParts}, {s3client.OpMultipartComplete, "merged", twoParts},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, func(o *s3client.Options) {
				o.Observe = func(op s3client.Op, _ int) {
					if op == c.op {
						panic("in the client")
					}
				}
			})

			job := testJob()
			job.Intent.Layout = c.layout
			s := newTestStage(b, 5<<20, nil)

			err := stages.CatchPanic(func() error { // as the pipeline does
				for i, data := range chunked(fakes3.Pattern(c.size), stages.ChunkBytes) {
					in := stages.Chunk{Job: job, Data: data, EndOfJob: (i+1)*stages.ChunkBytes >= c.size}
					if c.layout != "merged" {
						in.Object = &stages.Object{Partition: "p"}
					}
					if err := s.Do(t.Context(), in, nil); err != nil {
						return err
					}
				}
				return nil
			})
			s.Close()

			if panicErr, ok := errors.AsType[*stages.PanicError](err); !ok || panicErr.Value != "in the client" {
				t.Errorf("%s, %s: %v", c.op, c.layout, err)
			}
			if n := b.s3.OpenUploads(); n != 0 && c.op != s3client.OpMultipartCreate {
				t.Errorf("%s, %s: %d uploads are open", c.op, c.layout, n)
			}
		})
	}
}
