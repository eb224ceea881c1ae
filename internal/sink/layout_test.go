package sink

import (
	"fmt"
	"maps"
	"runtime"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// perPartition writes one object per partition.
func perPartition(c *config.Sink) { c.Layout, c.Compression = "per-partition", "none" }

// pushToPartitions pushes records into each of n partitions.
func (w *fixture) pushToPartitions(partitions, records int) {
	for i := range partitions {
		w.broker.push("orders", fmt.Sprintf("p%05d", i), records)
	}
}

// A window of 16 partitions becomes 16 objects, each with its offsets in the key, and one manifest
// that names them.
func TestPerPartition(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.pushToPartitions(16, 4)
		l := w.start(perPartition)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")

		text, _ := w.s3.Object(upload.ManifestKey("queen", record.DefaultTenant, "orders", 1))
		m, err := upload.ParseManifest(text)
		if err != nil || len(m.Objects) != 16 || len(w.s3.Keys()) != 17 || m.Layout != "per-partition" ||
			m.Partitions != 16 {
			t.Fatalf("%v, %d objects", err, len(w.s3.Keys()))
		}
		for i, o := range m.Objects {
			if !strings.HasSuffix(o.Key, fmt.Sprintf("-p-p%05d-000000000000-000000000003.jsonl", i)) ||
				o.Range.Partition != fmt.Sprintf("p%05d", i) || o.Range.Last != 3 || o.Records != 4 {
				t.Errorf("object %d is %+v of %+v", i, o, o.Range)
			}
		}
		if st := l.report(); st.Layout != "per-partition" {
			t.Errorf("status says %v", st.Layout)
		}

		w.pushToPartitions(3, 2)
		w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") == 2 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// A redone window keeps the settings of its intent, however the sink's settings have changed. So
// each record is in the bucket once, and each key has one content. Later windows use the new
// settings.
func TestRedoAcrossSettings(t *testing.T) {
	set := func(format, compression, layout, align string) func(*config.Sink) {
		return func(c *config.Sink) {
			c.Format, c.Layout, c.Align = format, layout, align
			c.ParquetCodec = "zstd"
			if format == "jsonl" {
				c.Compression = compression
			}
		}
	}

	for i, c := range []struct {
		point    string
		from, to func(*config.Sink)
	}{
		{"mid_upload", set("jsonl", "zstd", "merged", "hour"),
			set("jsonl", "zstd", "per-partition", "hour")},
		{"mid_upload", set("jsonl", "zstd", "per-partition", "hour"),
			set("jsonl", "zstd", "merged", "hour")},
		{"mid_upload", set("jsonl", "none", "per-partition", "day"),
			set("jsonl", "gzip", "per-partition", "day")},
		{"mid_upload", set("jsonl", "gzip", "per-partition", "none"),
			set("jsonl", "gzip", "per-partition", "day")},
		{"mid_upload", set("jsonl", "none", "merged", "day"),
			set("jsonl", "zstd", "per-partition", "none")},
		{"mid_upload", set("jsonl", "zstd", "per-partition", "hour"),
			set("jsonl", "gzip", "merged", "day")},
		{"mid_upload", set("jsonl", "zstd", "per-partition", "hour"),
			set("parquet", "zstd", "per-partition", "hour")},
		{"mid_upload", set("parquet", "zstd", "per-partition", "day"),
			set("jsonl", "none", "merged", "hour")},
		{"after_intent", set("jsonl", "gzip", "per-partition", "day"),
			set("jsonl", "none", "merged", "hour")},
		{"after_upload", set("jsonl", "zstd", "per-partition", "hour"),
			set("jsonl", "none", "merged", "day")},
		{"before_commit", set("jsonl", "none", "merged", "none"),
			set("jsonl", "gzip", "per-partition", "hour")},
	} {
		t.Run(fmt.Sprint(i, " ", c.point), func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.pushToPartitions(8, 3)
				l := w.start(func(s *config.Sink) { c.from(s); s.CrashAt = c.point })
				<-l.ended
				first, err := sinkapi.ParseIntent(w.broker.kv.Get(intentKey).Value)
				if err != nil {
					t.Fatal(err)
				}

				w.pushToPartitions(8, 3)
				elapse(time.Minute)
				l = w.start(c.to)
				w.drainAndAudit(l)

				now := *settings("")
				c.to(&now)
				var old, fresh int
				for _, key := range w.s3.Keys() {
					if !isData(key, "orders") {
						continue
					}
					if strings.Contains(key, "/w-0000000001-") {
						old++
						if pattern, err := upload.DataPattern(first, record.DefaultTenant, "orders"); err != nil ||
							!strings.HasPrefix(key, strings.TrimRight(pattern, "*.")) {
							t.Errorf("%v: %s is not as the intent says: %s", err, key, pattern)
						}
						continue
					}

					fresh++
					if !strings.HasPrefix(key, now.Prefix+"/") ||
						strings.Contains(key, "-p-") != (now.Layout == "per-partition") ||
						strings.Contains(key, "/hour=") == (now.Align == "day") {
						t.Errorf("%s is not as the settings say", key)
					}
				}

				count := map[string]int{"merged": 1, "per-partition": 8}
				if old != count[first.Layout] || fresh != count[now.Layout] {
					t.Errorf("%d objects of the redone window, %d of the next", old, fresh)
				}
			})
		})
	}
}

// After a crash during the upload of any object of a window, the next process puts the same bytes
// under the same keys, even with different cores, workers and memory.
func TestCrashBetweenObjects(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, n := range []int{0, 1, 17, 38, 39, 40} {
		withFixture(t, func(w *fixture) {
			w.pushToPartitions(40, 2)
			w.s3.Script(fakes3.Rule{Op: "put", Skip: n, Hold: make(chan struct{})})

			runtime.GOMAXPROCS(8)
			l := w.start(perPartition)
			w.waitFor(time.Minute, "the object", func() bool { return w.requests("put") > n })
			l.killAndWait()
			w.s3.ClearRules()
			elapse(time.Minute)

			runtime.GOMAXPROCS(1)
			l = w.start(func(c *config.Sink) {
				perPartition(c)
				c.FetchConcurrency, c.Threads, c.MemoryBytes = 1, 1, 512<<20
			})
			w.drainAndAudit(l)
		})
	}
}

// The objects depend only on the log and the settings in the intent, not on the node's cores,
// memory or fetch concurrency.
func TestObjectsDoNotDependOnTheNode(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, layout := range []string{"merged", "per-partition"} {
		run := func(cores int, memory int64, readers int) map[string]string {
			data := map[string]string{}
			withFixture(t, func(w *fixture) {
				runtime.GOMAXPROCS(cores)
				w.broker.pad = 20_000
				for range 5 {
					w.pushToPartitions(30, 4)
				}

				l := w.start(func(c *config.Sink) {
					c.Layout, c.TargetBytes, c.MemoryBytes, c.FetchConcurrency = layout, 64<<20, memory, readers
				})
				w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.checkExactlyOnce("orders")
				l.stop()

				for key, sum := range w.objects() {
					if isData(key, "orders") {
						data[key] = sum
					}
				}
			})
			return data
		}

		want := run(1, 32<<20, 1)
		if got := run(8, 512<<20, 8); len(got) == 0 || !maps.Equal(got, want) {
			t.Errorf("%s: %d objects here, %d there, not the same", layout, len(want), len(got))
		}
	}
}

// A window with very many partitions is written within the memory limit, and its encoded chunks
// take no more memory than is reserved for them.
func TestManyPartitionsInAWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		partitions := rounds.Of(3000, 500)
		w.pushToPartitions(partitions, 1)
		w.shared = NewShared(SharedOptions{Memory: 64 << 20, Threads: 1})
		l := w.start(func(c *config.Sink) { perPartition(c); c.TargetBytes = 64 << 20 })

		var used, out int64
		w.waitFor(10*time.Minute, "window 1", func() bool {
			used, out = max(used, w.shared.budget.Used()), max(out, w.shared.chunks.InUse())
			return l.k("orders") == 1
		})
		w.checkExactlyOnce("orders")

		l.stop()
		if used > 64<<20 || out > l.s.output.plan.fixedBytes("per-partition") || w.shared.budget.Used() != 0 ||
			w.shared.chunks.InUse() != 0 {
			t.Errorf("%d bytes charged, %d bytes of chunks; at the end %d and %d",
				used, out, w.shared.budget.Used(), w.shared.chunks.InUse())
		}
		if n := len(w.s3.Keys()); n != partitions+1 {
			t.Errorf("%d objects", n)
		}
	})
}

// Partition names that are too long or unsafe for a key do not stop their queue: the keys stay
// within the limits of object stores.
func TestLongPartitionNames(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for _, name := range []string{
			strings.Repeat("ж", 200), strings.Repeat("ж", 199) + "я", strings.Repeat("x", 411), "a/b", "..",
		} {
			w.broker.push("orders", name, 2)
		}
		l := w.start(perPartition)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		for _, key := range w.s3.Keys() {
			if last := key[strings.LastIndexByte(key, '/')+1:]; len(key) > 1024 || len(last) > 255 {
				t.Errorf("%d bytes, %d of them in the last segment: %s", len(key), len(last), key)
			}
		}
		l.stop()
	})
}

// Retention removes all records of a window after its intent is written. The window is still
// committed, and its manifest names the lost ranges. The window has one empty object in the merged
// layout, and no object in the per-partition layout.
func TestWindowEmptiedByRetentionIsCommitted(t *testing.T) {
	for _, layout := range []string{"merged", "per-partition"} {
		for _, codec := range []string{"zstd", "gzip", "none"} {
			withFixture(t, func(w *fixture) {
				w.pushToPartitions(3, 4)
				l := w.start(func(c *config.Sink) {
					c.Layout, c.Compression, c.CrashAt = layout, codec, "after_intent"
				})
				<-l.ended

				w.broker.trim("orders")
				l = w.start(nil)
				w.waitFor(2*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

				text, _ := w.s3.Object(upload.ManifestKey("queen", record.DefaultTenant, "orders", 1))
				m, err := upload.ParseManifest(text)
				if err != nil || len(m.Lost) != 3 || m.Records != 0 || m.Partitions != 0 || m.MinTS != nil ||
					len(m.Objects) != map[string]int{"merged": 1}[layout] {
					t.Errorf("%s, %s: %v\n%s", layout, codec, err, text)
				}
				if n := w.audit("orders"); n != 0 || len(w.s3.Keys()) != 1+len(m.Objects) {
					t.Errorf("%s, %s: %d records, keys %s", layout, codec, n, w.s3.Keys())
				}
				l.stop()
			})
		}
	}
}
