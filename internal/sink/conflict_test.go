package sink

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// leaveEarlierIncarnation leaves two windows in the bucket, and then replaces the broker with a new
// broker that does not know them. The tests in this file call such leftover windows an earlier
// incarnation of the queue. It returns the objects in the bucket.
func (w *fixture) leaveEarlierIncarnation() map[string]string {
	w.t.Helper()
	l := w.start(nil)
	for k := uint64(1); k <= 2; k++ {
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "a window", func() bool { return l.k("orders") == k })
	}
	l.stop()
	mem := newFakeBroker()
	mem.kv = committest.New(time.Now)
	w.broker = mem
	mem.push("orders", "p", 3)
	return w.objects()
}

// checkRejectedAsConflict waits until the queue is rejected because of an earlier incarnation, and
// checks for ten more minutes that nothing is written.
func (w *fixture) checkRejectedAsConflict(l *process, before map[string]string) {
	w.t.Helper()
	w.waitFor(10*time.Minute, "the rejection", func() bool {
		st := l.queue("orders")
		return st.State == "failed" && strings.Contains(fmt.Sprint(st.LastError), "already holds windows")
	})
	elapse(10 * time.Minute)
	for key, sum := range w.objects() {
		if old, ok := before[key]; ok && old != sum {
			w.t.Errorf("%s was written over", key)
		}
	}
	if after := w.objects(); !maps.Equal(before, after) {
		w.t.Errorf("the bucket has changed: %v", w.s3.Keys())
	}
	if entry := w.broker.kv.Get(committedKey); entry.Version != 0 {
		w.t.Errorf("a pointer: %s", entry.Value)
	}
}

// If the request for the manifest of an earlier incarnation fails, the sink must not conclude that
// no manifest exists, whatever the error. Otherwise it would overwrite that incarnation.
func TestConflictIsDetectedDespiteBucketErrors(t *testing.T) {
	rounds.Slow(t)
	for name, rule := range map[string]fakes3.Rule{
		"403 signature": {
			Op: "get", Key: "queen/_queen/*/*/*/*", Times: 3, Status: 403, Code: "SignatureDoesNotMatch",
		},
		"403 access key":   {Op: "get", Key: "0000000001.json", Times: 3, Status: 403, Code: "InvalidAccessKeyId"},
		"403 clock":        {Op: "get", Key: "0000000001.json", Times: 3, Status: 403, Code: "RequestTimeTooSkewed"},
		"403 no code":      {Op: "get", Key: "0000000001.json", Times: 3, Status: 403},
		"404 bucket":       {Op: "get", Key: "0000000001.json", Times: 3, Status: 404, Code: "NoSuchBucket"},
		"503 to a listing": {Op: "list", Times: 9, Status: 503},
		"503":              {Op: "get", Key: "0000000001.json", Times: 9, Status: 503},
		"no response":      {Op: "get", Key: "0000000001.json", Times: 9, Disconnect: fakes3.BeforeBody},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				before := w.leaveEarlierIncarnation()
				w.s3.Script(rule, fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"})

				l := w.start(nil)
				elapse(30 * time.Second)
				if entry := w.broker.kv.Get(intentKey); entry.Version != 0 {
					t.Errorf("an intent before a poll had a response: %s", entry.Value)
				}
				w.checkRejectedAsConflict(l, before)
				l.stop()
			})
		})
	}
}

// The sink also checks for an earlier incarnation before it redoes a window. Here the bucket denies
// access at first, so the sink sees the earlier manifest only after it has written the intent of
// window 1.
func TestConflictIsDetectedBeforeRedo(t *testing.T) {
	for name, change := range map[string]func(in *sinkapi.Intent, m *upload.Manifest){
		"other bounds": func(*sinkapi.Intent, *upload.Manifest) {},
		"other start":  func(in *sinkapi.Intent, m *upload.Manifest) { m.Start, m.End = in.Start-1, in.End },
		"other end":    func(in *sinkapi.Intent, m *upload.Manifest) { m.Start, m.End = in.Start, in.End+1 },
		"other sink": func(in *sinkapi.Intent, m *upload.Manifest) {
			m.Start, m.End, m.Sink = in.Start, in.End, "other"
		},
		"other queue": func(in *sinkapi.Intent, m *upload.Manifest) {
			m.Start, m.End, m.Queue = in.Start, in.End, "other"
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, restart := range []bool{false, true} {
				withFixture(t, func(w *fixture) {
					w.leaveEarlierIncarnation()
					w.s3.Script(fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied"},
						fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"},
						fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})

					l := w.start(nil)
					w.waitFor(time.Minute, "the rejected upload", hasState(l, "orders", "failed"))
					in, err := sinkapi.ParseIntent(w.broker.kv.Get(intentKey).Value)
					if err != nil {
						t.Fatal(err)
					}

					key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
					text, _ := w.s3.Object(key)
					m, err := upload.ParseManifest(text)
					if err != nil {
						t.Fatal(err)
					}
					change(&in, m)
					w.s3.Put(key, m.Append(nil))

					if restart {
						l.killAndWait()
						l = w.start(nil)
						elapse(time.Second)
					}

					before := w.objects()
					w.s3.ClearRules()
					w.checkRejectedAsConflict(l, before)
					l.stop()
				})
			}
		})
	}
}

// A crashed attempt at window 1 leaves objects behind. The sink does not mistake them for an
// earlier incarnation, even if the bucket at first denies access to them.
func TestOwnFirstAttemptIsNoConflict(t *testing.T) {
	for _, point := range []string{"after_intent", "mid_upload", "after_upload", "before_commit"} {
		t.Run(point, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.s3.Script(fakes3.Rule{Op: "get", Times: 2, Status: 403, Code: "AccessDenied"})
				w.broker.push("orders", "p", 5)
				l := w.start(func(c *config.Sink) { c.CrashAt = point })
				<-l.ended
				l = w.start(nil)
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.checkExactlyOnce("orders")
				l.stop()
			})
		})
	}
}

// The check for an earlier incarnation is repeated right before the intent: another broker may
// write to the prefix while the pipeline run waits for records.
func TestConflictIsDetectedBeforeIntent(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.MaxWindow = 5 * time.Minute })
		elapse(time.Minute)
		other := []byte("whatever it says")
		key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
		w.s3.Put(key, other)
		w.checkRejectedAsConflict(l, w.objects())
		if w.broker.kv.Get(intentKey).Version != 0 {
			t.Error("an intent was written")
		}
		l.stop()
	})
}

// A queue has committed windows under one prefix, and is then moved to a prefix that holds an
// earlier incarnation. The queue must not overwrite that incarnation.
func TestConflictIsDetectedAfterPrefixChange(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.leaveEarlierIncarnation()
		elsewhere := func(c *config.Sink) { c.Prefix = "elsewhere" }
		l := w.start(elsewhere)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		l.stop()

		before := w.objects()
		w.broker.push("orders", "p", 5)
		l = w.start(nil)
		w.waitFor(time.Minute, "the rejection", hasState(l, "orders", "failed"))
		if message := fmt.Sprint(l.queue("orders").LastError); !strings.Contains(message, "already holds windows") ||
			!strings.Contains(message, "only up to window 1") {
			t.Error(message)
		}

		elapse(5 * time.Minute)
		if !maps.Equal(before, w.objects()) {
			t.Errorf("the bucket has changed: %v", w.s3.Keys())
		}

		l.stop()
		l = w.start(elsewhere)
		w.waitFor(2*time.Minute, "window 2", func() bool { return l.k("orders") == 2 })
		l.stop()
	})
}

// A hand-written KV entry with a time in the future stops the queue, with an error that names the
// entry. The queue continues when the entry is deleted.
func TestEntryWithFutureTimeStopsQueue(t *testing.T) {
	const far = "4102444800000000" // the year 2100, in microseconds
	for key, value := range map[string]string{
		committedKey:              `{"k":1,"tEnd":"2100-01-01T00:00:00.000000Z","manifest":"m","records":1,"bytes":1,"committedAtMs":1}`,
		"s3:default:orders:start": `{"start":"latest","t":` + far + `}`,
		intentKey: `{"k":1,"tStart":0,"tEnd":` + far +
			`,"at":"x","format":"jsonl","compression":"zstd","level":3,"layout":"merged","align":"none",` +
			`"prefix":"queen","bucket":"lake","endpoint":"e","writer":"w","encoder":"e"}`,
	} {
		t.Run(key, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.push("orders", "p", 5)
				w.broker.kv.Put(key, value, 0)

				l := w.start(nil)
				w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
				if message := fmt.Sprint(l.queue("orders").LastError); !strings.Contains(message, key) ||
					!strings.Contains(message, "safe time") {
					t.Error(message)
				}
				w.waitFor(3*time.Minute, "red", func() bool { return !l.report().OK })
				if w.requests("put") != 0 || string(w.broker.kv.Get(key).Value) != value {
					t.Error("something was written")
				}

				w.broker.kv.Delete(key)
				w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.checkExactlyOnce("orders")
				l.stop()
			})
		})
	}
}
