package sink

import (
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
)

func withPacedTables(c *config.Sink) {
	withIceberg(c)
	c.MaxWindow = time.Second
	c.IcebergInterval = time.Minute
	c.IcebergSnapshotAge = 24 * time.Hour
}

// pushEvery5s pushes a record to the queue "orders" every 5 s, and returns how many it has pushed.
func (w *fixture) pushEvery5s(length time.Duration) (records int64) {
	for range length / (5 * time.Second) {
		w.broker.push("orders", "p", 1)
		records++
		elapse(5 * time.Second)
	}
	return records
}

// tableBytes returns how many bytes were sent to the files of tables.
func (w *fixture) tableBytes() (bytes int64) {
	for _, r := range w.s3.Requests() {
		if r.Op == "put" && strings.Contains(r.Key, "/_queen/iceberg/") {
			bytes += r.Bytes
		}
	}
	return bytes
}

func TestPacingWritesUnderATenthOfTheMetadata(t *testing.T) {
	rounds.Slow(t)
	length := rounds.Of(time.Hour, 15*time.Minute)
	written := map[time.Duration]int64{}
	for _, interval := range []time.Duration{time.Second, time.Minute} {
		withFixture(t, func(w *fixture) {
			l := w.start(func(c *config.Sink) { withPacedTables(c); c.IcebergInterval = interval })
			defer l.stop()
			for range length / (5 * time.Second) {
				w.pushEvery5s(5 * time.Second)
				if table := l.table(); table.LagSeconds > interval.Seconds() {
					t.Fatalf("the table waits for more than an interval: %+v", table)
				}
			}

			written[interval] = w.tableBytes()
			t.Logf("a version every %v: %d windows, %d versions, %d bytes",
				interval, l.k("orders"), l.table().Version, written[interval])
		})
	}

	if written[time.Minute] >= written[time.Second]/10 {
		t.Errorf("the bytes by interval are %v", written)
	}
}

func TestWindowsThatWaitForTheirVersionArePublished(t *testing.T) {
	for name, c := range map[string]struct {
		event  func(w *fixture, l *process) (next *process)
		within time.Duration
	}{
		"when the queue is idle": {within: time.Minute, event: func(_ *fixture, l *process) *process { return l }},
		"at shutdown": {event: func(w *fixture, l *process) *process {
			l.stop()
			return nil
		}},
		"by the next owner": {within: 40 * time.Second, event: func(w *fixture, l *process) *process {
			l.killAndWait()
			return w.start(func(c *config.Sink) { withPacedTables(c); c.Instance = "node-2@h" })
		}},
		"after a delete": {within: time.Minute, event: func(w *fixture, l *process) *process {
			w.broker.drop("orders")
			return l
		}},
		"after a pause": {within: time.Minute, event: func(w *fixture, l *process) *process {
			w.broker.configure("orders", sinkstate.QueueOptions{Enabled: new(false)})
			return l
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				l := w.start(withPacedTables)
				records := w.pushEvery5s(80 * time.Second)
				if table := l.table(); table.LagWindows < 2 {
					t.Fatalf("no windows are waiting: %+v", table)
				}

				if next := c.event(w, l); next != nil {
					defer next.stop()
				}
				elapse(c.within)
				w.checkTable(records)
			})
		})
	}
}

func TestTableIsPromptAfterAQuietTime(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(withPacedTables)
		defer l.stop()
		records := w.pushEvery5s(2 * time.Minute)
		elapse(5 * time.Minute)
		for range 3 {
			records += w.pushEvery5s(5 * time.Second)
			w.checkTable(records)
		}
	})
}

// A version takes 64 windows, and a minute has 300.
func TestPacedTableKeepsUpWithManyWindows(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) {
			withPacedTables(c)
			c.MaxWindow = 100 * time.Millisecond
			c.DiscoveryInterval = 100 * time.Millisecond
		})
		defer l.stop()
		var most uint64
		for range rounds.Of(900, 450) {
			w.broker.push("orders", "p", 1)
			elapse(200 * time.Millisecond)
			most = max(most, l.table().LagWindows)
		}
		if most <= 2*64 || most > 301 {
			t.Errorf("up to %d windows were waiting, and a minute has 300", most)
		}
	})
}
