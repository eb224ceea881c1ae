package sink

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// Some inputs exceed these limits of package resume.
const (
	lineBuffer = 64 << 10
	maxPieces  = 1 << 16
)

func (l *process) resume(dryRun bool) []protocol.ResumedQueue {
	l.w.t.Helper()
	resp, err := l.s.Resume(l.w.t.Context(), protocol.ResumeRequest{DryRun: dryRun})
	if err != nil {
		l.w.t.Fatal(err)
	}
	return resp.Queues
}

// backupEntries saves the commit pointer and the intent, and returns a function that restores them.
func (w *fixture) backupEntries() (restore func()) {
	pointer, intent := w.broker.kv.Get(committedKey), w.broker.kv.Get(intentKey)
	return func() {
		w.broker.kv.Put(committedKey, string(pointer.Value), 0)
		w.broker.kv.Put(intentKey, string(intent.Value), 0)
	}
}

// crashAt pushes five records and runs a sink until it reaches a crash point.
func (w *fixture) crashAt(point string) {
	w.broker.push("orders", "p", 5)
	<-w.start(func(c *config.Sink) { c.CrashAt = point }).ended
}

func TestRestoredQueueStopsUntilItIsResumed(t *testing.T) {
	for _, variant := range []string{"plain", "open intent", "listing denied", "through another node"} {
		t.Run(variant, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.crashAt("after_commit")
				restore := w.backupEntries()
				w.crashAt("after_intent")
				if variant == "open intent" {
					restore = w.backupEntries()
				}

				w.broker.push("orders", "new", 2)
				w.waitAndDrain(w.start(nil))
				restore()
				if variant == "listing denied" {
					w.s3.Script(fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"})
				}

				before := w.objects()
				w.broker.push("orders", "p", 1)

				owner := w.start(nil)
				w.waitFor(time.Second, "failed", hasState(owner, "orders", "failed"))
				admin := owner
				if variant == "through another node" {
					admin = w.start(func(c *config.Sink) { c.Instance = "node-2@h" })
					defer admin.stop()
				}

				want := []protocol.SkippedRange{
					{Partition: "new", From: 0, To: 1, InLake: protocol.Present},
					{Partition: "p", From: 5, To: 9, InLake: protocol.Present},
				}
				for _, dryRun := range []bool{true, false} {
					if health := owner.report().Health; health.Reason != "failed" || !maps.Equal(before, w.objects()) {
						t.Errorf("health %+v, objects %q", health, w.s3.Keys())
					}
					got := admin.resume(dryRun)
					if len(got) != 1 || got[0].Error != "" || got[0].LakeK != 3 || !slices.Equal(got[0].Skipped, want) {
						t.Errorf("dry run %v: %+v", dryRun, got)
					}
					elapse(2 * time.Minute)
				}

				if again := admin.resume(false); len(again) != 0 || !owner.report().OK || !admin.report().OK {
					t.Errorf("resumed again: %+v; health %+v", again, owner.report().Health)
				}
				if e := owner.queue("orders").LastError; e != nil && owner.queue("orders").OwnedHere {
					t.Errorf("lastError after the resume: %s", e.Message)
				}
				w.drainAndAudit(owner)
			})
		})
	}
}

// backupLog saves the records of the queue "orders" and the sink's KV entries, and returns a
// function that restores them.
func (w *fixture) backupLog() (restore func()) {
	restoreEntries := w.backupEntries()
	q := w.broker.queue("orders")
	appends, next := slices.Clone(q.appends), maps.Clone(q.next)
	return func() {
		restoreEntries()
		q.appends, q.next = slices.Clone(appends), maps.Clone(next)
	}
}

// The broker is restored from an older backup, and continues the lake. Then it is restored from a
// newer backup, which has records that were never mirrored.
func TestResumeSkipsRecordsThatTheLakeMayLackOnlyIfAccepted(t *testing.T) {
	for name, c := range map[string]struct {
		// shared is the number of unmirrored records that both backups have. later is the number of
		// records that are pushed after the first restore.
		shared, later int
		want          []protocol.SkippedRange
	}{
		"same offsets, other records": {0, 3, []protocol.SkippedRange{
			{Partition: "p", From: 5, To: 7, InLake: protocol.Absent},
		}},
		"after the last record of a window": {2, 0, []protocol.SkippedRange{
			{Partition: "p", From: 7, To: 9, InLake: protocol.Absent},
			{Partition: "p", From: 5, To: 6, InLake: protocol.Present},
		}},
		"between the records of a window": {2, 3, []protocol.SkippedRange{
			{Partition: "p", From: 7, To: 9, InLake: protocol.Absent},
			{Partition: "p", From: 5, To: 6, InLake: protocol.Present},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				push := func(n int) {
					if n > 0 {
						w.broker.push("orders", "p", n)
					}
				}

				w.crashAt("after_commit")
				push(c.shared)
				restoreOlder := w.backupLog()
				push(3)
				restoreNewer := w.backupLog()
				restoreOlder()
				push(c.later)
				w.waitAndDrain(w.start(nil))
				restoreNewer()

				before := w.objects()
				l := w.start(nil)
				defer l.stop()
				for _, dryRun := range []bool{true, false} {
					got := l.resume(dryRun)
					elapse(2 * time.Minute)
					if len(got) != 1 || !strings.Contains(got[0].Error, "--accept-loss") ||
						!slices.Equal(got[0].Skipped, c.want) || l.report().OK || !maps.Equal(before, w.objects()) {
						t.Fatalf("dry run %v: %+v", dryRun, got)
					}
				}

				resp, err := l.s.Resume(w.t.Context(), protocol.ResumeRequest{AcceptLoss: true})
				if err != nil || resp.Queues[0].Error != "" || !slices.Equal(resp.Queues[0].Skipped, c.want) {
					t.Fatalf("accepted: %+v, %v", resp, err)
				}
				w.waitFor(time.Minute, "healthy", func() bool { return l.report().OK })
			})
		})
	}
}

// restoreMidWindow restores a backup that was taken while window 2 was filling. Of that window, the
// backup has offsets 5 to 7 of partition p and 0 to 1 of partition q, from several pushes.
// restoreMidWindow returns the key of one of the window's objects.
func (w *fixture) restoreMidWindow(change func(*config.Sink)) (key string) {
	w.broker.push("orders", "p", 5)
	w.waitAndDrain(w.start(change))
	w.broker.push("orders", "p", 1)
	w.broker.push("orders", "q", 2)
	w.broker.push("orders", "p", 2)
	restore := w.backupLog()
	w.broker.push("orders", "p", 4)
	w.broker.push("orders", "a", 1)
	w.waitAndDrain(w.start(change))
	restore()
	keys := w.s3.Keys()
	return keys[slices.IndexFunc(keys, func(key string) bool { return strings.Contains(key, "/w-0000000002-") })]
}

func TestResumeReadsTheWindowThatWasOpenDuringTheBackup(t *testing.T) {
	for _, shape := range [][3]string{
		{"jsonl", "zstd", "merged"}, {"jsonl", "gzip", "per-partition"}, {"jsonl", "none", "merged"},
		{"parquet", "zstd", "merged"}, {"parquet", "snappy", "per-partition"},
	} {
		withFixture(t, func(w *fixture) {
			change := func(c *config.Sink) {
				c.Format, c.Layout = shape[0], shape[2]
				if c.Format == "parquet" {
					c.ParquetCodec = shape[1]
				} else {
					c.Compression = shape[1]
				}
			}

			w.broker.pad = lineBuffer // each line is longer than the buffer
			w.restoreMidWindow(change)
			l := w.start(change)
			defer l.stop()

			want := []protocol.SkippedRange{
				{Partition: "p", From: 5, To: 7, InLake: protocol.Present},
				{Partition: "q", From: 0, To: 1, InLake: protocol.Present},
			}
			if got := l.resume(false); len(got) != 1 || got[0].Error != "" || !slices.Equal(got[0].Skipped, want) {
				t.Errorf("%v: %+v", shape, got)
			}
		})
	}
}

func TestResumeDecidesAWindowWithMorePushesThanPieces(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		large := func(c *config.Sink) { c.TargetBytes = 64 << 20 }
		w.crashAt("after_commit")
		for range maxPieces + 10 {
			w.broker.push("orders", "p", 1)
		}
		restore := w.backupLog()
		w.broker.push("orders", "p", 1)
		w.waitAndDrain(w.start(large))
		restore()
		l := w.start(large)
		defer l.stop()
		if got := l.resume(true); len(got) != 1 || got[0].Error != "" || got[0].SkippedRecords != maxPieces+10 {
			t.Errorf("%+v", got)
		}
	})
}

func TestResumeStaysUndecidedIfTheWindowCannotBeReadSafely(t *testing.T) {
	otherTenant := record.TenantID{15: 0xaa}
	plain := func(c *config.Sink) { c.Compression = "none" }
	replace := func(w *fixture, key, from, to string) {
		data, _ := w.s3.Object(key)
		w.s3.Put(key, []byte(strings.Replace(string(data), from, to, 1)))
	}

	for reason, c := range map[string]struct {
		settings func(*config.Sink)
		damage   func(w *fixture, key string)
	}{
		"SHA-256":      {plain, func(w *fixture, key string) { replace(w, key, `"n":5`, `"n":6`) }},
		"not a record": {plain, func(w *fixture, key string) { replace(w, key, `"payload"`, `"PAYLOAD"`) }},
		"NoSuchKey":    {plain, func(w *fixture, key string) { w.s3.Delete(key) }},
		"outside of its queue": {plain, func(w *fixture, _ string) {
			replace(w, upload.ManifestKey("queen", record.DefaultTenant, "orders", 2), `"key":"queen/`, `"key":"other/`)
		}},
		"window size exceeded": {nil, func(w *fixture, key string) {
			w.s3.Put(key, []byte("\x28\xb5\x2f\xfd\x00\x98\x01\x00\x00")) // a zstd header that needs 512 MiB
		}},
		"does not parse Parquet": {
			func(c *config.Sink) { c.Tenant, c.Format, c.ParquetCodec = otherTenant, "parquet", "zstd" },
			func(*fixture, string) {},
		},
	} {
		withFixture(t, func(w *fixture) {
			c.damage(w, w.restoreMidWindow(c.settings))
			l := w.start(c.settings)
			defer l.stop()
			got := l.resume(false)
			if len(got) != 1 || got[0].UnknownRecords != 5 || !strings.Contains(got[0].Error, reason) {
				t.Errorf("want %q: %+v", reason, got)
			}
		})
	}
}

// The original broker lost the records of window 2, but the restored broker still has them.
func TestResumeAfterAWindowWithOnlyLosses(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.crashAt("after_commit")
		w.broker.push("orders", "p", 2)
		elapse(time.Second)
		m := upload.Manifest{
			Sink: "default", Tenant: record.DefaultTenant.String(), Queue: "orders", K: 2, End: w.broker.SafeTime(),
			Format: "jsonl", Layout: "merged", Lost: []upload.LostRange{{Partition: "p", From: 5, To: 6}},
		}
		w.s3.Put(upload.ManifestKey("queen", record.DefaultTenant, "orders", 2), m.Append(nil))

		l := w.start(nil)
		defer l.stop()
		want := []protocol.SkippedRange{{Partition: "p", From: 5, To: 6, InLake: protocol.Absent}}
		if got := l.resume(false); len(got) != 1 || got[0].Error == "" || !slices.Equal(got[0].Skipped, want) {
			t.Errorf("%+v", got)
		}

		resp, err := l.s.Resume(w.t.Context(), protocol.ResumeRequest{AcceptLoss: true})
		if err != nil || resp.Queues[0].Error != "" {
			t.Fatalf("accepted: %+v, %v", resp, err)
		}
		w.broker.push("orders", "p", 1)
		w.waitFor(5*time.Minute, "window 3", func() bool { return l.k("orders") == 3 })
	})
}

func TestResumeNamesTheOpenWindowOfADeletedQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.crashAt("after_commit")
		w.crashAt("after_intent")
		restore := w.backupEntries()
		w.broker.push("orders", "new", 2)
		w.waitAndDrain(w.start(nil))
		restore()
		w.broker.hidden = true
		l := w.start(nil)
		defer l.stop()
		want := []protocol.SkippedRange{{Partition: "p", From: 5, To: 9, InLake: protocol.Unknown}}
		if got := l.resume(false); len(got) != 1 || got[0].Error == "" || !slices.Equal(got[0].Skipped, want) {
			t.Errorf("%+v", got)
		}
	})
}

func TestResumeLeavesAnOpenWindowAlone(t *testing.T) {
	for _, point := range []string{"after_intent", "mid_upload", "before_commit"} {
		withFixture(t, func(w *fixture) {
			w.crashAt(point)
			l := w.start(func(c *config.Sink) { c.Instance = "node-2@h" })
			if got := l.resume(false); len(got) != 0 {
				t.Errorf("%s: %+v", point, got)
			}
			w.drainAndAudit(l)
		})
	}
}

func TestResumeLeavesARunningQueueAlone(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		elapse(2 * time.Second)
		w.s3.Script(fakes3.Rule{Op: "list", Times: 1, Delay: 30 * time.Second}) // window 1 is committed meanwhile
		if got := l.resume(false); len(got) != 0 || l.k("orders") != 1 {
			t.Errorf("%+v", got)
		}
		w.drainAndAudit(l)
	})
}

func TestUnsafeResumeIsRejected(t *testing.T) {
	key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 2)
	for want, prepare := range map[string]func(*fixture){
		"never finished":       func(w *fixture) { w.crashAt("mid_upload") },
		"not a valid manifest": func(w *fixture) { w.s3.Put(key, []byte("{}")) },
		"not an S3 response": func(w *fixture) {
			w.crashAt("mid_upload")
			w.s3.Script(fakes3.Rule{Op: "list", Status: 404, Body: "404 page not found"})
		},
		"ahead of the broker's clock": func(w *fixture) {
			end := w.broker.SafeTime().Add(time.Hour)
			m := upload.Manifest{Tenant: record.DefaultTenant.String(), Queue: "orders", K: 2, End: end}
			text := m.Append(nil)
			w.s3.Put(key, append([]byte(`{"new":1,`), text[1:]...)) // an unknown field is ignored
		},
	} {
		withFixture(t, func(w *fixture) {
			w.crashAt("after_commit")
			restore := w.backupEntries()
			prepare(w)
			restore()

			before := w.objects()
			l := w.start(nil)
			defer l.stop()

			got := l.resume(false)
			elapse(90 * time.Second)
			if len(got) != 1 || !strings.Contains(got[0].Error, want) || l.report().OK ||
				!maps.Equal(before, w.objects()) {
				t.Errorf("want %q: %+v, objects %q", want, got, w.s3.Keys())
			}
		})
	}
}

func TestResumeOfAnUnknownQueueFails(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.All, c.Queues = true, nil })
		defer l.stop()
		for queue, failures := range map[string]int{"orders": 0, "ordres": 1} {
			resp, err := l.s.Resume(w.t.Context(), protocol.ResumeRequest{Queue: queue})
			if err != nil || len(resp.Queues) != failures ||
				(failures > 0 && !strings.Contains(resp.Queues[0].Error, "check the name")) {
				t.Errorf("%s: %+v, %v", queue, resp, err)
			}
		}
	})
}

// The search has a time limit, so this test needs the fixture's clock.
func TestResumeFindsTheLakesQueuesWithFewListings(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		root := strings.TrimSuffix(sinkapi.MetadataRoot("queen", record.DefaultTenant, ""), "/")
		for i := range 1500 {
			w.s3.Put(fmt.Sprintf("%sother%d/windows/0000000001.json", root, i), []byte("{}"))
		}
		w.s3.Put(root+"wanted/windows/0000000001.json", []byte("{}"))
		l := w.start(func(c *config.Sink) { c.Queues, c.Patterns = nil, []string{"wanted*"} })
		defer l.stop()

		resp, err := l.s.Resume(w.t.Context(), protocol.ResumeRequest{})
		if err != nil || resp.AbsentError != "" || !slices.Equal(resp.Absent, []string{"wanted"}) {
			t.Errorf("%+v, %v", resp, err)
		}
		if n := len(w.s3.Requests()); n > 100 {
			t.Errorf("%d requests", n)
		}
	})
}

func TestResumeRestartsAQueueWhoseUnfinishedWindowWasRemoved(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.crashAt("after_commit")
		restore := w.backupEntries()
		w.crashAt("mid_upload")
		restore()
		l := w.start(nil)
		w.waitFor(time.Second, "failed", hasState(l, "orders", "failed"))
		for _, key := range w.s3.Keys() {
			if strings.Contains(key, "/w-0000000002-") {
				w.s3.Delete(key)
			}
		}
		l.resume(false)
		w.waitFor(time.Second, "healthy", func() bool { return l.report().OK })
		w.drainAndAudit(l)
	})
}

// A sink was unregistered, and another name was then given to its lake. That name does not know which
// records the first name has lost, so it must not continue the lake.
func TestResumeRefusesTheLakeOfAnotherSink(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.crashAt("after_commit")
		w.broker.unregisterAll()
		l := w.start(func(c *config.Sink) { c.Name = "renamed" })
		defer l.stop()
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
		resp, err := l.s.Resume(w.t.Context(), protocol.ResumeRequest{AcceptLoss: true})
		if err != nil || len(resp.Queues) != 1 || !strings.Contains(resp.Queues[0].Error, `belongs to sink "default"`) {
			t.Errorf("%+v, %v", resp, err)
		}
	})
}

func TestLossBeforeAResumeIsCountedOnce(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.crashAt("after_commit")
		restore := w.backupEntries()
		w.crashAt("after_commit")
		restore()
		w.broker.queue("orders").appends = nil // the backup has no records of window 2

		l := w.start(nil)
		defer l.stop()
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))

		w.broker.push("orders", "p", 3)
		w.broker.trim("orders")
		before := l.queue("orders").RecordsLost

		l.resume(false)
		w.broker.push("orders", "p", 1)
		w.waitFor(5*time.Minute, "window 3", func() bool { return l.k("orders") == 3 })
		if after := l.queue("orders").RecordsLost; before != 3 || after != 3 {
			w.t.Errorf("%d records are lost before the resume and %d after it, want 3", before, after)
		}
	})
}
