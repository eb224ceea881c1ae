package sink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/commit"
	"queen/encode"
	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload"
)

// The memory plan must fit a window whose list of appends takes half of the memory limit, whatever
// the other settings are.
func TestMemoryPlanFitsLargestWindow(t *testing.T) {
	for _, c := range []struct{ memory, threshold, part, limit int64 }{ // MiB
		{1, 64, 5, 7}, {64, 64, 5, 7}, {64, 5, 5, 5}, {128, 64, 10, 15}, {256, 64, 16, 24}, {512, 64, 16, 24},
		{512, 5, 16, 5}, {65536, 5120, 16, 24},
	} {
		for _, readers := range []int{1, 4, 64, 256} {
			n := newMemoryPlan(c.memory<<20, c.threshold<<20, encode.NewRegistry()[0], readers)
			if n.part != c.part<<20 || n.threshold != c.limit<<20 || n.workers > readers ||
				(n.workers < min(readers, 2) && c.memory >= 64) || (n.workers < min(readers, 8) && c.memory >= 512) {
				t.Errorf("%d MiB, threshold %d, %d readers: parts of %d MiB above %d, %d readers",
					c.memory, c.threshold, readers, n.part>>20, n.threshold>>20, n.workers)
			}

			for _, partitions := range []int64{1, 1000, 100_000, 10_000_000} {
				for _, l := range encode.Layouts() {
					appends := n.maxAppends(partitions, l.Name)
					if partitions == 1 && appends < c.memory<<20/2/40-4 {
						t.Errorf("%d MiB, %d readers, %d partitions, %s: a window may have %d appends only",
							c.memory, readers, partitions, l.Name, appends)
					}

					// With 64 MiB, the largest window can need a little more than the limit. That
					// happens if the encoder's memory peaks while a manifest is sent.
					over, little := n.windowBytes(appends, partitions, l.Name)-c.memory<<20, int64(12<<20)
					if l.Name != "merged" {
						little += 6 << 20
					}
					if (c.memory >= 64 && over > little) || (c.memory >= 128 && over > 0) {
						t.Errorf("%d MiB, %d readers, %d partitions, %s: a window of %d appends takes %d MiB more",
							c.memory, readers, partitions, l.Name, appends, over>>20)
					}
				}
			}
		}
	}
}

func TestMemoryPlanLimitsThePartsInMemory(t *testing.T) {
	for memory, want := range map[int64]int{1: 3, 512: 3, 1024: 6, 2048: 10, 65536: 10} { // MiB
		if p := newMemoryPlan(memory<<20, 64<<20, encode.NewRegistry()[0], 4); p.parts != want {
			t.Errorf("%d MiB: %d parts, want %d", memory, p.parts, want)
		}
	}
}

// With 16 workers configured, a Parquet window gets as many as fit into the budget, together with
// the arrays of their row groups. With five columns, two windows fit only with six workers each.
func TestParquetWorkersFitTheBudget(t *testing.T) {
	for _, c := range []struct {
		memory           int64 // MiB
		columns, workers int
	}{{64, 0, 1}, {64, 5, 1}, {512, 0, 7}, {512, 5, 6}, {512, 64, 5}, {512, 256, 5}, {2048, 5, 16}} {
		w := &fixture{broker: newFakeBroker()}
		w.overridable(c.memory<<20, 16, nil)
		cfg := settings("http://fakes3.test")
		cfg.Format, cfg.ParquetCodec, cfg.FetchConcurrency = "parquet", "zstd", 16
		s, err := New(w.options(&process{}, cfg))
		if err != nil {
			t.Fatal(err)
		}

		out := s.queues.get("orders").out
		window := stages.Window{K: 1, Appends: 1000, Weight: 128 << 20}
		columns := make([]typed.LakeColumn, c.columns)
		for i := range columns {
			columns[i].Column = typed.Column{Type: typed.String, Path: []string{fmt.Sprint("field", i)}}
		}

		m := newReservation(out, &cursor{}).estimate(window, out.format, "merged", columns, 1)
		plain := newReservation(out, &cursor{}).estimateWith(m.workers, window, out.format, "merged", 1)
		cells := int64(min(c.columns, 1)*m.workers) * 8 << 20 // strings may be as large as the payloads
		if m.workers != c.workers || m.needed > c.memory<<20 || m.needed < plain.needed+cells {
			t.Errorf("%+v: %d workers and %d MiB, or %d MiB without columns",
				c, m.workers, m.needed>>20, plain.needed>>20)
		}
	}
}

// A small window reserves less than outputBytes. If its object may be sent in parts, it must also
// reserve what the multipart upload needs in addition to the object.
func TestSmallWindowReservesForMultipartUpload(t *testing.T) {
	plan := newMemoryPlan(512<<20, 64<<20, encode.NewRegistry()[0], 1)
	for weight, overhead := range map[int64]int64{
		512 << 10: 0,
		2 << 20:   upload.MultipartOverhead(upload.MinPart),
		5 << 20:   upload.MultipartOverhead(upload.MaxPart),
	} {
		reserved := plan.outputBytes() - plan.unusedOutputBytes(weight, 1)
		if want := weight*maxExpansion + 2*stages.ChunkBytes + overhead; reserved != want {
			t.Errorf("a window of %d KiB reserves %d KiB, want %d", weight>>10, reserved>>10, want>>10)
		}
	}
}

// An object above the multipart threshold gets a multipart upload, even if the object is smaller
// than the part size of 16 MiB. The upload then has a single part.
func TestThresholdBelowAPart(t *testing.T) {
	rounds.Slow(t)
	for _, c := range []struct {
		threshold int64 // MiB
		parts     int
	}{{5, 1}, {8, 1}, {9, 0}, {15, 0}} { // the object has a little more than 9,000,000 bytes
		t.Run(fmt.Sprint(c.threshold), func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.pad = 500_000
				w.broker.push("orders", "p", 18)
				l := w.start(func(s *config.Sink) {
					s.Compression, s.TargetBytes, s.MultipartThreshold, s.MemoryBytes = "none", 64<<20,
						c.threshold<<20, 512<<20
				})

				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				if n := w.requests("multipart_part"); n != c.parts || w.requests("multipart_complete") != c.parts ||
					w.requests("put") != 2-c.parts {
					t.Errorf("%d parts, %d puts", n, w.requests("put"))
				}
				w.checkExactlyOnce("orders")
				l.stop()
			})
		})
	}
}

const three = 3

// hungQueue starts a sink with three queues. The bucket never responds to uploads of q0. Once q0
// hangs, records are pushed to the other two queues.
func (w *fixture) hungQueue(memory int64) *process {
	w.broker.push("q0", "p", 5)
	w.s3.Script(fakes3.Rule{Op: "put", Key: "queen/tenant=*/queue=q0/*/*/*", Hold: make(chan struct{})})
	l := w.start(func(c *config.Sink) { c.Queues, c.MemoryBytes, c.Threads = []string{"q0", "q1", "q2"}, memory, 1 })
	w.waitFor(time.Minute, "q0 has a slot", hasState(l, "q0", "upload"))
	w.broker.push("q1", "p", 5)
	w.broker.push("q2", "p", 5)
	return l
}

// A queue whose uploads never get a response does not hold up the others.
func TestHungQueueDoesNotDelayOthers(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.hungQueue(512 << 20)
		for k := range uint64(three) {
			w.waitFor(25*time.Second, "windows of the others", func() bool { return l.k("q1") > k && l.k("q2") > k })
			if k < three-1 {
				w.broker.push("q1", "p", 5)
				w.broker.push("q2", "p", 5)
			}
		}
		w.waitFor(5*time.Minute, "red by the one that hangs", func() bool {
			return l.report().Health.Queue == "q0"
		})
		w.checkExactlyOnce("q1")
		l.killAndWait()
	})
}

// With memory for only one window, the other queues proceed between the attempts of the hanging
// queue. Meanwhile, the status shows that they are waiting.
func TestHungQueueSharesTheOnlySlot(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.hungQueue(8 << 20)
		start := time.Now()
		elapse(30 * time.Second)
		for _, n := range []string{"q1", "q2"} {
			st := l.queue(n)
			if lag, ok := lagOf(st); st.State != "intent" || !ok || lag < 29 ||
				lag > time.Since(start).Seconds()+1 {
				t.Errorf("status %+v", st)
			}
		}

		for k := range uint64(three) {
			w.waitFor(5*time.Minute, "windows of the others", func() bool { return l.k("q1") > k && l.k("q2") > k })
			if k < three-1 {
				w.broker.push("q1", "p", 5)
				w.broker.push("q2", "p", 5)
			}
		}

		w.s3.ClearRules()
		w.waitFor(10*time.Minute, "window 1 of q0", func() bool { return l.k("q0") == 1 })
		w.checkExactlyOnce("q0")
		w.checkExactlyOnce("q1")

		l.stop()
		if n := l.s.shared.budget.Used(); n != 0 || l.s.contended() || !l.s.shared.encoders.TryAcquire(1) {
			t.Errorf("%d bytes are charged, or a worker or permit is still in use", n)
		}
	})
}

// fakeEncoder is an encoder that emits n chunks and counts how many encoders run at once.
type fakeEncoder struct {
	n       int
	running *int
	peak    *int
	err     error
}

func (c fakeEncoder) Do(ctx context.Context, job *stages.Job, emit func(stages.Chunk) error) error {
	for i := range c.n {
		*c.running++
		if *c.running > *c.peak {
			*c.peak = *c.running
		}
		elapse(time.Second)
		*c.running--
		if c.err != nil && i == 1 {
			return c.err
		}
		if err := emit(stages.Chunk{Job: job, EndOfJob: i == c.n-1}); err != nil {
			return err
		}
	}
	return nil
}

func (fakeEncoder) Drain(context.Context, func(stages.Chunk) error) error { return nil }

// One encoder permit is enough for any number of windows, even if a window waits for its upload
// forever, fails halfway or is cancelled.
func TestEncoderLimitCannotDeadlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := semaphore.NewWeighted(1)
		limit := func(e fakeEncoder) limitedEncoder { return limitedEncoder{Stage: e, permits: p} }
		var now, peak int
		ctx, cancel := context.WithCancelCause(t.Context())
		gone := errors.New("gone")
		results := make(chan error, three)

		hung := make(chan error, 1)
		go func() {
			hung <- limit(fakeEncoder{n: 5, running: &now, peak: &peak}).
				Do(ctx, &stages.Job{}, func(stages.Chunk) error {
					<-ctx.Done()
					return context.Cause(ctx)
				})
		}()

		for i, err := range []error{nil, errors.New("boom"), nil} {
			go func() {
				results <- limit(fakeEncoder{n: 2 + i, running: &now, peak: &peak, err: err}).
					Do(t.Context(), &stages.Job{}, func(stages.Chunk) error { return nil })
			}()
		}

		failed := 0
		for range three {
			if err := <-results; err != nil {
				failed++
			}
		}

		cancel(gone)
		if err := <-hung; !errors.Is(err, gone) {
			t.Errorf("the hung one: %v", err)
		}
		if free := p.TryAcquire(1); failed != 1 || peak != 1 || !free {
			t.Errorf("%d failed, %d at once, permit released: %v", failed, peak, free)
		}
	})
}

// When a queue gets an error that affects the whole bucket, the bucket's status shows the error
// within seconds, without waiting for the next regular probe.
func TestBucketErrorIsReportedSoon(t *testing.T) {
	rounds.Slow(t)
	for _, c := range []struct {
		code   string
		status int
	}{{"NoSuchBucket", 404}, {"InvalidAccessKeyId", 403}, {"SignatureDoesNotMatch", 403}} {
		t.Run(c.code, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.push("orders", "p", 5)
				l := w.start(nil)
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

				w.s3.Script(fakes3.Rule{Status: c.status, Code: c.code})
				w.broker.push("orders", "p", 5)
				w.waitFor(time.Minute, "the queue's error", func() bool {
					return strings.Contains(fmt.Sprint(l.queue("orders").LastError), c.code)
				})
				elapse(2 * time.Second)
				r := l.report()
				b := r.Bucket
				if r.OK || !reachableIs(b, false) || !strings.Contains(fmt.Sprint(b.Error), c.code) {
					t.Errorf("ok %v, bucket %v", r.OK, b)
				}

				probes := w.requests("head")
				elapse(5 * time.Minute)
				if n := w.requests("head") - probes; n > 100 {
					t.Errorf("%d probes in five minutes", n)
				}

				w.s3.ClearRules()
				w.waitFor(5*time.Minute, "recovered", func() bool {
					return l.k("orders") == 2 && l.report().OK
				})
				l.stop()
			})
		})
	}
}

// After a change of encoder, a queue waits for the old owner's requests to end. That wait does not
// hold up other queues.
func TestWaitForAnotherEncoderReleasesMemory(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended
		elapse(time.Second)

		w.redoWithOtherEncoder()
		w.broker.push("q1", "p", 5)
		l = w.start(func(c *config.Sink) { c.Queues = []string{"orders", "q1"} })
		w.waitFor(10*time.Second, "the intent is rewritten", func() bool {
			return strings.Contains(string(w.broker.kv.Get(intentKey).Value), "notBefore")
		})

		w.waitFor(30*time.Second, "the other queue", func() bool { return l.k("q1") == 1 })
		w.waitFor(3*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("q1")
		l.stop()
		if n := l.s.shared.budget.Used(); n != 0 {
			t.Errorf("%d bytes are charged", n)
		}
	})
}

// A window of a deleted queue is redone. Its appends can no longer be counted in advance, but the
// window must still reserve enough memory to list them.
func TestMemoryOfADeletedQueue(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		const appends = 50_000
		for range appends {
			w.broker.push("orders", "p", 1)
		}
		all := func(c *config.Sink) { c.TargetBytes, c.MemoryBytes = 1<<30, 512<<20 }
		l := w.start(func(c *config.Sink) { all(c); c.CrashAt = "after_intent" })
		<-l.ended

		w.broker.mu.Lock()
		w.broker.hidden = true
		hold := make(chan struct{})
		w.broker.stuck, w.broker.reads = hold, map[record.QueueID]int{}
		w.broker.mu.Unlock()

		l = w.start(all)
		w.waitFor(time.Minute, "the encoder", hasState(l, "orders", "upload"))
		if used, need := l.s.shared.budget.Used(), l.s.output.plan.windowBytes(appends, 1, "merged"); used < need {
			t.Errorf("%d bytes are charged, the window takes %d", used, need)
		}

		close(hold)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// windowBytes returns what a window needs in total.
func (p memoryPlan) windowBytes(appends, partitions int64, layout string) int64 {
	return p.fixedBytes(layout) + commit.ListingBytes(appends, partitions)
}
