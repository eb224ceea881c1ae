package sink

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/testutil/fakes3"
)

func withCompaction(c *config.Sink) {
	withIceberg(c)
	c.IcebergCompact, c.MemoryBytes = true, 256<<20
}

// finishDay mirrors windows of one record, and then one more window on the next day.
func (l *process) finishDay(windows int) {
	l.w.t.Helper()
	for range windows {
		l.mirror(1)
	}
	l.w.broker.advanceClock(24 * time.Hour)
	l.w.broker.push("orders", "p", 1)
	l.w.broker.advanceClock(time.Minute)
	l.w.waitFor(time.Minute, "the next day", func() bool { return l.k("orders") > uint64(windows) })
}

func (l *process) waitForCompaction() {
	l.w.t.Helper()
	l.w.waitFor(5*time.Minute, "a compacted file", func() bool { return l.table().Compactions == 1 })
	elapse(2 * time.Second)
	if table := l.table(); table.CompactionError != "" || l.report().Memory.BufferedBytes != 0 {
		l.w.t.Errorf("%+v, %+v", table, l.report().Memory)
	}
	isHint := func(problem string) bool { return strings.HasPrefix(problem, hintKey) }
	l.w.report(slices.DeleteFunc(l.w.uploadProblems(), isHint))
}

func TestCompactionSkipsBadObjectsAndSurvivesACrash(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) { withIceberg(c); c.ParquetCodec = "zstd" })
		l.finishDay(4)
		l.stop()
		objects := w.dataObjects()
		missing, _ := w.s3.Object(objects[0])
		intact, _ := w.s3.Object(objects[2])
		damaged := slices.Clone(intact)
		clear(damaged[4:40])
		w.s3.Delete(objects[0])
		w.s3.Put(objects[2], damaged)

		<-w.start(func(c *config.Sink) { withCompaction(c); c.CrashAt = "after_iceberg_copy" }).ended
		l = w.start(withCompaction)
		defer l.stop()
		l.waitForCompaction()
		w.checkTable(5)
		if skips := l.table().CompactionSkips; skips != 2 {
			w.t.Errorf("%d objects were skipped", skips)
		}

		w.s3.Put(objects[0], missing)
		w.s3.Put(objects[2], intact)
		l.verifyLake()
	})
}

func TestCompactionGivesWayToWindowsAndToShutdown(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Script(fakes3.Rule{Op: "put", Key: "*.pq", Delay: time.Hour})
		l := w.start(withCompaction)
		compacting := func() bool { return l.s.shared.budget.Used() > 64<<20 }
		l.finishDay(2)
		w.waitFor(time.Minute, "a compaction", compacting)

		request := protocol.DropRequest{Before: "2000-01-01", DryRun: true}
		if response, err := l.s.tables.DropDays(w.t.Context(), request); err != nil || !response.Tables[0].Compacted {
			w.t.Errorf("a drop does not mention the compacted file that is being written: %+v, %v", response, err)
		}

		began := time.Now()
		other := l.s.shared.budget.NewAccount()
		granted, err := other.Acquire(w.t.Context(), 256<<20)
		if took := time.Since(began); err != nil || took > compactionCheckInterval {
			w.t.Errorf("waited %v for memory: %v", took, err)
		}
		other.Release(granted)
		w.waitFor(time.Second, "the error", func() bool {
			return strings.Contains(string(l.table().CompactionError), "other work needed the memory")
		})
		if compacting() {
			w.t.Error("the compaction was retried at once")
		}

		w.waitFor(time.Minute, "a retry", compacting)
		began = time.Now()
		l.stop()
		if took := time.Since(began); took > time.Second {
			w.t.Errorf("the shutdown took %v", took)
		}
		w.s3.ClearRules()
		l = w.start(withCompaction)
		defer l.stop()
		l.waitForCompaction()
		w.checkTable(3)
	})
}

func TestSlowBucketGetsSmallerCompactedFiles(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(withCompaction)
		defer l.stop()
		w.s3.Script(fakes3.Rule{Op: "get", Key: "*.parquet", Delay: maxMergeTime})
		l.finishDay(maxDownloads + 1)
		l.waitForCompaction()
		entry, _, err := l.s.tables.LoadTable(w.t.Context(), "orders", nil)
		if err != nil || entry.Published.Files != 3 {
			w.t.Errorf("want a compacted file, the last object of its day, and one of the next day: %+v, %v",
				entry, err)
		}
	})
}

// The last manifest before the compaction is slow, which leaves the queue one upload at a time.
func TestHungCompactionTakesNoSlotFromItsQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Script(fakes3.Rule{Op: "put", Key: "*.pq", Hold: make(chan struct{})})
		w.s3.Script(fakes3.Rule{ // succeeds after 70 s
			Op: "put", Key: "0000000003.json", Apply: true, Status: 200, Header: http.Header{"Etag": {`"x"`}},
			Body: strings.Repeat(" ", 7), Trickle: 10 * time.Second,
		})
		l := w.start(withCompaction)
		defer l.killAndWait()
		l.mirror(1)
		l.mirror(1)

		w.broker.advanceClock(24 * time.Hour)
		w.broker.push("orders", "p", 1)
		w.broker.advanceClock(time.Minute)
		w.waitFor(5*time.Minute, "the upload of a compacted file", func() bool {
			isCompacted := func(r fakes3.Request) bool { return r.Op == "put" && strings.HasSuffix(r.Key, ".pq") }
			return slices.ContainsFunc(w.s3.Requests(), isCompacted)
		})

		w.broker.push("orders", "p", 1)
		w.broker.advanceClock(time.Minute)
		w.waitFor(compactionTimeout/2, "window 4", func() bool { return l.k("orders") == 4 })
	})
}
