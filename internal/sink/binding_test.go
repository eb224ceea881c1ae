package sink

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// switchableBinder refuses the settings while mismatched is set.
type switchableBinder struct {
	sinkstate.Binder
	mismatched     atomic.Bool
	otherEndpoints bool
	wait           record.Micros
}

func (b *switchableBinder) Bind(ctx context.Context, req sinkstate.BindRequest) (sinkstate.Binding, error) {
	if b.mismatched.Load() {
		return sinkstate.Binding{}, &sinkstate.MismatchError{Configured: req.Spec, Remedy: "the remedy"}
	}
	binding, err := b.Binder.Bind(ctx, req)
	binding.OtherEndpoints = b.otherEndpoints
	binding.Wait = b.wait
	return binding, err
}

func TestSinkMirrorsOnlyWhileItsSettingsMatchTheBinding(t *testing.T) {
	withFixture(t, func(w *fixture) {
		opts := w.options(&process{w: w}, settings(w.s3.Endpoint()))
		binder := &switchableBinder{Binder: opts.Binder}
		opts.Binder = binder
		supervisor, err := NewSupervisor(opts)
		if err != nil {
			w.t.Fatal(err)
		}

		binder.mismatched.Store(true)
		defer supervisor.start(w.t.Context(), func(err error) { w.t.Error(err) })()

		for k := range uint64(2) {
			binder.mismatched.Store(true)
			elapse(5 * time.Second)
			requests := len(w.s3.Requests())
			w.broker.push("orders", "p", 5)
			elapse(5 * time.Minute)
			report := supervisor.Status().Sinks[0]
			if report.OK || report.Health.Reason != status.ReasonMismatch ||
				!strings.Contains(string(report.Error), "the remedy") || len(w.s3.Requests()) != requests {
				w.t.Fatalf("%d requests; %+v", len(w.s3.Requests())-requests, report)
			}

			binder.mismatched.Store(false)
			elapse(time.Minute)
			if report = supervisor.Status().Sinks[0]; !report.OK || report.Error != "" || report.Queues[0].K != k+1 {
				w.t.Fatalf("%+v", report)
			}
		}
		w.audit("orders")
	})
}

func TestQueueKeepsTheWaitOfTheRegistration(t *testing.T) {
	withFixture(t, func(w *fixture) {
		const wait = record.Micros(24 * 3600e6)
		opts := w.options(&process{w: w}, settings(w.s3.Endpoint()))
		opts.Binder = &switchableBinder{Binder: opts.Binder, wait: wait}
		supervisor, err := NewSupervisor(opts)
		if err != nil {
			w.t.Fatal(err)
		}
		defer supervisor.start(w.t.Context(), func(err error) { w.t.Error(err) })()
		w.broker.push("orders", "p", 5)
		elapse(time.Minute)
		entries, err := opts.Applied.Entries(w.t.Context(), []string{kvKeys(opts.Config, "orders").Start()})
		if err != nil || len(entries) != 1 || sinkapi.ParseWait(entries[0].Value) != wait {
			w.t.Fatalf("the start entry is %+v, want a wait of %d: %v", entries, wait, err)
		}
	})
}

func TestQueueStopsAtACopyOfTheBucketThatLacksItsLastWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		for k := range uint64(2) {
			w.broker.push("orders", "p", 5)
			w.waitFor(time.Minute, "a window", func() bool { return l.k("orders") == k+1 })
		}
		l.stop()
		key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 2)
		manifest, _ := w.s3.Object(key)
		w.s3.Delete(key)

		opts := w.options(&process{w: w}, settings(w.s3.Endpoint()))
		opts.Binder = &switchableBinder{Binder: opts.Binder, otherEndpoints: true}
		supervisor, err := NewSupervisor(opts)
		if err != nil {
			w.t.Fatal(err)
		}
		defer supervisor.start(w.t.Context(), func(err error) { w.t.Error(err) })()
		w.broker.push("orders", "p", 5)
		elapse(5 * time.Minute)
		q := supervisor.Status().Sinks[0].Queues[0]
		if q.WindowsCommitted > 0 || q.LastError == nil || !strings.Contains(q.LastError.Message, "not one store") {
			w.t.Errorf("%+v", q)
		}
		w.s3.Put(key, manifest)
		elapse(2 * time.Minute)
		w.audit("orders")
	})
}

func TestOpenIntentFollowsACorrectedPrefix(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Script(fakes3.Rule{Op: "put", Status: 403, Times: 1000})
		w.broker.push("orders", "p", 20)
		l := w.start(func(c *config.Sink) { c.Prefix = "wrong" })
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
		l.stop()
		w.s3.ClearRules()
		l = w.start(nil)
		defer l.stop()
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		for _, key := range w.s3.Keys() {
			if !strings.HasPrefix(key, "queen/") {
				w.t.Errorf("%s is under the old prefix", key)
			}
		}
	})
}

// commitAndRewind mirrors five records as window 1. It then moves the commit pointer back, as a remirror
// under the given prefix does.
func (w *fixture) commitAndRewind(prefix string, paused bool) {
	first := w.broker.SafeTime()
	w.broker.push("orders", "p", 5)
	l := w.start(nil)
	w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
	l.stop()
	rewound := sinkapi.Pointer{K: 1, End: first, Paused: paused}
	rewound.Series = rewound.NextSeries(sinkapi.NewLocation(w.s3.Endpoint(), "lake", prefix), sinkapi.OriginRemirror)
	value, _ := rewound.Encode()
	w.broker.kv.Put("s3:default:orders:committed", string(value), 0)
	w.broker.kv.Delete("s3:default:orders:intent")
}

func TestReturningToALakeDoesNotRepeatItsRecords(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.commitAndRewind("abandoned", false)
		l := w.start(nil)
		defer l.stop()
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
		if message := l.queue("orders").LastError.Message; !strings.Contains(message, "window 1 of this lake") {
			w.t.Error(message)
		}
		elapse(5 * time.Minute)
		if keys := w.s3.Keys(); len(keys) != 2 {
			w.t.Errorf("the bucket has %q", keys)
		}
	})
}

func TestPausedQueueIsMirroredAgainOnceItsDirectoriesAreEmpty(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.commitAndRewind("previous", true) // the sink has moved since
		root := sinkstate.TableRoot("queen", record.DefaultTenant, "orders")
		w.s3.Put(root+"/metadata/version-hint.text", []byte("1"))

		l := w.start(func(c *config.Sink) {
			c.Format = "parquet"
			c.ParquetCodec = "zstd"
			c.Iceberg = true
		})
		defer l.stop()

		for len(w.s3.Keys()) > 0 {
			keys := w.s3.Keys()
			elapse(time.Minute)
			if q := l.queue("orders"); q.State != status.Paused || len(w.s3.Keys()) != len(keys) {
				w.t.Fatalf("the queue is %s, and the bucket has changed from %q to %q", q.State, keys, w.s3.Keys())
			}
			w.s3.Delete(keys[len(keys)-1])
		}

		w.waitFor(time.Minute, "the table", func() bool {
			table := l.queue("orders").Iceberg
			return table != nil && table.K == 2 && table.Records == 5 && table.MissingWindows == 0
		})
		p, _ := sinkapi.ParsePointer(w.broker.kv.Get("s3:default:orders:committed").Value)
		if p.Paused || p.Series.Origin != sinkapi.OriginRemirror || p.Series.First != 2 || p.Series.Records != 5 {
			w.t.Errorf("%+v", p)
		}
	})
}
