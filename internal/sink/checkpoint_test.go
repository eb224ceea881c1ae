package sink

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// checkpointEvery makes the sink write a checkpoint after every n windows.
func checkpointEvery(n int) func(*config.Sink) { return func(c *config.Sink) { c.CheckpointEvery = n } }

// checkpoint returns the checkpoint of a window, or "" if there is none.
func (w *fixture) checkpoint(queue string, k uint64) string {
	w.t.Helper()
	data, ok := w.s3.Object(upload.CheckpointKey("queen", record.DefaultTenant, queue, k))
	if !ok {
		return ""
	}
	z, err := lake.Decompress(bytes.NewReader(data), "zstd")
	if err != nil {
		w.t.Fatal(err)
	}
	defer z.Close()
	text, err := io.ReadAll(z)
	if err != nil {
		w.t.Fatal(err)
	}
	return string(text)
}

// windows pushes one record at a time and waits for its window, until window k is committed.
func (w *fixture) windows(l *process, k uint64) {
	w.t.Helper()
	for l.k("orders") < k {
		before := l.k("orders")
		w.broker.push("orders", "p", 1)
		w.waitFor(10*time.Minute, fmt.Sprint("window ", before+1), func() bool { return l.k("orders") > before })
	}
}

func (w *fixture) age(l *process) string {
	w.t.Helper()
	for line := range strings.Lines(metricsText(w.t, l.s)) {
		if age, ok := strings.CutPrefix(line, `queen_s3_checkpoint_age_windows{queue="orders"} `); ok {
			return strings.TrimSpace(age)
		}
	}
	return ""
}

// With CheckpointEvery at 2, windows 2 and 4 have checkpoints. Each checkpoint holds the end of its
// window and the positions of all partitions. After a restart, the sink logs that the new process
// has written no checkpoint yet.
func TestCheckpoints(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "q", 3)
		l := w.start(checkpointEvery(2))
		w.windows(l, 5)
		pointer, err := sinkapi.ParsePointer(w.broker.kv.Get("s3:default:orders:committed").Value)
		if err != nil {
			t.Fatal(err)
		}
		if w.age(l) != "1" {
			t.Errorf("age %s", w.age(l))
		}
		l.stop()

		for k := uint64(1); k <= pointer.K; k++ {
			text := w.checkpoint("orders", k)
			if k%2 == 1 {
				if text != "" {
					t.Errorf("window %d has a checkpoint", k)
				}
				continue
			}

			manifest, _ := w.s3.Object(upload.ManifestKey("queen", record.DefaultTenant, "orders", k))
			m, err := upload.ParseManifest(manifest)
			if err != nil {
				t.Fatal(err)
			}

			var doc struct {
				K, TEnd   int64
				Positions [][]any
			}
			if err := json.Unmarshal([]byte(text), &doc); err != nil {
				t.Fatalf("%v: %s", err, text)
			}
			if doc.K != int64(k) || doc.TEnd != int64(m.End) || len(doc.Positions) != 2 ||
				fmt.Sprint(doc.Positions[1][:2]) != "[q 3]" || len(doc.Positions[0]) != 3 {
				t.Errorf("window %d: %s", k, text)
			}
		}

		if n := w.audit("orders"); n < 8 {
			t.Errorf("%d records", n)
		}
		for _, r := range w.s3.Requests() {
			if strings.Contains(r.Key, "/checkpoint/") &&
				(r.Op != "put" || r.Header.Get("Content-Type") != "application/zstd") {
				t.Errorf("%s %s as %s", r.Op, r.Key, r.Header.Get("Content-Type"))
			}
		}

		l = w.start(checkpointEvery(2))
		w.waitFor(time.Minute, "restored", func() bool {
			return w.logged(
				`"committed_k":5,"redo":false,"checkpoint_k":"none","positions":0,"message":"queue restored"`) == 1
		})
		if w.age(l) != "1" {
			t.Errorf("age after a restart %s", w.age(l))
		}
		l.stop()
	})
}

// A checkpoint that the bucket rejects is tried three times, and causes one warning. Its window
// stays committed, and queen_s3_checkpoint_age_windows shows that the checkpoint is missing.
func TestCheckpointNotWritten(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		w.s3.Script(fakes3.Rule{Key: "0000000002.json.zst", Op: "put", Status: 403, Code: "AccessDenied"})
		l := w.start(checkpointEvery(2))
		w.windows(l, 3)

		puts := 0
		for _, r := range w.s3.Requests() {
			if r.Op == "put" && strings.Contains(r.Key, "/checkpoint/") {
				puts++
			}
		}
		if puts != checkpointAttempts || w.logged(`"message":"checkpoint not written; `) != 1 || w.age(l) != "3" {
			t.Errorf("%d requests, %d warnings, age %s\n%s",
				puts, w.logged("checkpoint not written; "), w.age(l), w.logs.String())
		}
		if st := l.queue("orders"); st.State == "failed" || st.LastError != nil {
			t.Errorf("the queue failed for it: %v", st)
		}

		w.windows(l, 4)
		if w.checkpoint("orders", 4) == "" || w.age(l) != "0" {
			t.Errorf("the next one: %q, age %s", w.checkpoint("orders", 4), w.age(l))
		}

		l.stop()
		if used := l.s.shared.budget.Used(); used != 0 {
			t.Errorf("%d bytes are still held", used)
		}
		w.audit("orders")
	})
}

// A foreign object under the key of a checkpoint does no harm: the sink overwrites the object
// without reading it.
func TestForeignCheckpoint(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for k := range uint64(3) {
			w.s3.Put(upload.CheckpointKey("queen", record.DefaultTenant, "orders", k), []byte("\x28\xb5\x2f\xfdjunk"))
		}

		w.broker.push("orders", "p", 1)
		l := w.start(checkpointEvery(2))
		w.windows(l, 3)
		if text := w.checkpoint("orders", 2); !strings.HasPrefix(text, `{"k":2,`) {
			t.Errorf("checkpoint %q", text)
		}

		for _, r := range w.s3.Requests() {
			if strings.Contains(r.Key, "/checkpoint/") && r.Op != "put" {
				t.Errorf("%s of %s", r.Op, r.Key)
			}
		}
		l.stop()
		w.audit("orders")
	})
}

// A window that is redone after a crash gets the same checkpoint, byte for byte. If the crash comes
// between the commit and the checkpoint, the window gets no checkpoint.
func TestCheckpointOfARedo(t *testing.T) {
	content := map[string]bool{}
	for _, crash := range []string{"never", "before_commit", "after_commit"} {
		withFixture(t, func(w *fixture) {
			w.broker.push("orders", "p", 2)
			w.broker.push("orders", "q", 1)
			l := w.start(func(c *config.Sink) { c.CheckpointEvery, c.CrashAt = 1, crash })
			if crash != "never" {
				<-l.ended
				if w.checkpoint("orders", 1) != "" {
					t.Errorf("%s: a checkpoint was written before it", crash)
				}
				w.broker.push("orders", "p", 5)
				elapse(time.Minute)
				l = w.start(checkpointEvery(1))
			}

			w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") >= 1 })
			l.stop()

			text := w.checkpoint("orders", 1)
			if (text == "") != (crash == "after_commit") {
				t.Errorf("%s: checkpoint %q", crash, text)
			}
			if text != "" {
				content[text] = true
			}
		})
	}

	if len(content) != 1 {
		t.Errorf("%d contents: %v", len(content), content)
	}
}

func TestQueueWithHistoryGetsACheckpointAfterEveryWindow(t *testing.T) {
	for partitions, want := range map[int]string{1024: "[1 2 3 4]", 1025: "[3]"} {
		withFixture(t, func(w *fixture) {
			w.broker.options.Store("orders", sinkstate.QueueOptions{HistoryDays: 1})
			w.broker.push("orders", "p", 1)
			for i := 1; i < partitions; i++ {
				w.broker.push("orders", fmt.Sprint(i), 1)
			}
			l := w.start(checkpointEvery(3))
			w.windows(l, 5)
			l.stop()

			var got []uint64
			for k := uint64(1); k <= 4; k++ {
				if w.checkpoint("orders", k) != "" {
					got = append(got, k)
				}
			}
			if fmt.Sprint(got) != want {
				t.Errorf("with %d partitions, the windows %v have checkpoints, want %s", partitions, got, want)
			}
		})
	}
}

func overlapWithCheckpoints(c *config.Sink) {
	overlapSettings(c)
	c.CheckpointEvery = 1
}

func TestCheckpointFollowsItsCommitAndDoesNotDelayTheNextWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.pushMultipartBacklog()
		manifest, checkpoint := make(chan struct{}), make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Times: 1, Hold: manifest})
		w.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json.zst", Times: 1, Hold: checkpoint})
		l := w.start(overlapWithCheckpoints)

		w.waitFor(time.Minute, "the parts of window 2", func() bool { return w.sent("multipart_part", 2) == 2 })
		if text := fakes3.Transcript(w.s3.Requests()); strings.Contains(text, "/checkpoint/") {
			t.Errorf("a checkpoint was sent before the commit:\n%s", text)
		}

		close(manifest)
		w.waitFor(time.Minute, "the manifest of window 2", func() bool {
			_, exists := w.s3.Object(upload.ManifestKey("queen", record.DefaultTenant, "orders", 2))
			return exists
		})
		if w.checkpoint("orders", 1) != "" {
			t.Error("window 2 has waited for the checkpoint")
		}

		close(checkpoint)
		w.finishOverlap(l)
		w.checkBacklogCheckpoints()
	})
}

func (w *fixture) checkBacklogCheckpoints() {
	w.t.Helper()
	for k := uint64(1); k <= 3; k++ {
		if text := w.checkpoint("orders", k); !strings.Contains(text, fmt.Sprintf(`["p",%d,`, k*recordsInTwoParts)) {
			w.t.Errorf("checkpoint %d: %q", k, text)
		}
	}
}

func TestCheckpointKeepsItsAttemptsWhenTheNextWindowFails(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.pushMultipartBacklog()
		denied := fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"}
		denied.Key, denied.Times = "0000000001.json.zst", checkpointAttempts-1
		w.s3.Script(denied)
		denied.Key, denied.Times = "0000000002.json", 1
		w.s3.Script(denied)

		w.finishOverlap(w.start(overlapWithCheckpoints))
		w.checkBacklogCheckpoints()
	})
}

// No two windows fit into this budget, and a window does not fit next to a checkpoint.
func TestCheckpointsWithTheSmallestBudget(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.pushMultipartBacklog()
		w.finishOverlap(w.start(func(c *config.Sink) {
			overlapWithCheckpoints(c)
			c.MemoryBytes = 16 << 20
		}))
		w.checkBacklogCheckpoints()
	})
}
