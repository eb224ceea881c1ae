package sink

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/sink/reread"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/tabletest"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// Package table is tested here, in a whole sink. These are the limits that the tests expect of it.
const (
	idleCheckInterval       = time.Hour
	tableDrainTimeout       = 2 * time.Second
	maxTableHold            = 10 * time.Second
	dropInterval            = time.Minute
	glueCheckInterval       = time.Hour
	compactionCheckInterval = 20 * time.Millisecond
	compactionTimeout       = time.Minute
	maxMergeTime            = 20 * time.Second
	maxDownloads            = 16
)

var hintKey = sinkstate.TableRoot("queen", record.DefaultTenant, "orders") + "/metadata/version-hint.text"

func withIceberg(c *config.Sink) {
	c.Format, c.ParquetCodec, c.Align, c.Iceberg = "parquet", "snappy", "hour", true
}

// table returns the status of the Iceberg table of the queue "orders".
func (l *process) table() status.TableReport {
	if table := l.queue("orders").Iceberg; table != nil {
		return *table
	}
	return status.TableReport{}
}

// mirror pushes records to the queue "orders", and waits until one more window is committed.
func (l *process) mirror(records int) {
	l.w.t.Helper()
	windows := l.queue("orders").WindowsCommitted
	l.w.broker.push("orders", "p", records)
	l.w.waitFor(time.Minute, "a window", func() bool { return l.queue("orders").WindowsCommitted > windows })
}

// waitForTable waits until the status shows this many records in the table, and checks the bucket.
func (l *process) waitForTable(records int64) {
	l.w.t.Helper()
	l.w.waitFor(5*time.Minute, fmt.Sprint(records, " records in the table"), func() bool {
		return l.table().Records == records && l.table().K == l.k("orders") && l.table().LastError == ""
	})
	l.w.checkTable(records)
}

func (w *fixture) checkTable(records int64) {
	w.t.Helper()
	if heads, err := tabletest.Check(w.s3); err != nil || heads["orders"].Records != records {
		w.t.Errorf("the table is %+v, want %d records; %v", heads["orders"], records, err)
	}
}

func TestTableCatchesUpWithAnExistingLake(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		l.mirror(1)
		l.mirror(2)
		if l.queue("orders").Iceberg != nil {
			t.Error("the status shows a table")
		}
		l.stop()
		l = w.start(func(c *config.Sink) { withIceberg(c); c.Iceberg = false })
		l.mirror(4)
		l.stop()
		w.s3.Delete(upload.ManifestKey("queen", record.DefaultTenant, "orders", 1))

		l = w.start(withIceberg)
		defer l.stop()
		l.waitForTable(4)
		want := status.TableReport{Table: "orders", Version: 1, K: 3, Records: 4, ExcludedRecords: 2, MissingWindows: 1}
		if got := l.table(); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		for _, series := range []string{"excluded_records{queue=\"orders\"} 2", "missing_windows{queue=\"orders\"} 1"} {
			if !strings.Contains(metricsText(t, l.s), "queen_s3_iceberg_"+series+"\n") {
				t.Errorf("no %s", series)
			}
		}
	})
}

func TestThe404OfAProxyLeavesNoWindowOutOfTheTable(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) { withIceberg(c); c.Iceberg = false })
		l.mirror(1)
		l.mirror(2)
		l.stop()
		first := upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
		w.s3.Script(fakes3.Rule{Op: "get", Key: first, Times: 2, Status: 404, Body: "404 page not found"})

		l = w.start(withIceberg)
		defer l.stop()
		l.waitForTable(3)
		if got := l.table(); got.MissingWindows != 0 {
			t.Errorf("%+v", got)
		}
	})
}

func TestWindowWithThousandsOfObjectsIsPublishedWithinTheBudget(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) { withIceberg(c); c.Iceberg, c.Layout = false, "per-partition" })
		l.mirror(1)
		l.stop()
		key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
		text, _ := w.s3.Object(key)
		m, err := upload.ParseManifest(text)
		if err != nil {
			t.Fatal(err)
		}
		for m.Records < 10_000 { // the objects need not exist, because publishing does not read them
			object := m.Objects[0]
			object.Key += fmt.Sprint(m.Records)
			m.Objects = append(m.Objects, object)
			m.Records++
		}
		w.s3.Put(key, m.Append(nil))

		var peak int64
		w.shared = NewShared(SharedOptions{Memory: 64 << 20, Held: func(bytes int64) { peak = max(peak, bytes) }})
		l = w.start(withIceberg)
		l.waitForTable(10_000)
		l.stop()
		if peak != 8<<20 {
			t.Errorf("%d bytes were reserved", peak)
		}
	})
}

func TestPublishingNeverBlocksMirroring(t *testing.T) {
	for name, rule := range map[string]fakes3.Rule{
		"denied":    {Op: "put", Key: "*.avro", Status: 403, Code: "AccessDenied"},
		"hung":      {Op: "put", Key: "*.avro", Delay: time.Hour},
		"no access": {Op: "get", Key: "version-hint.text", Status: 403, Code: "AccessDenied"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.s3.Script(rule)

				// A window needs all the memory, so it has to wait while the table's publisher
				// holds any.
				l := w.start(func(c *config.Sink) { withIceberg(c); c.MemoryBytes = 16 << 20 })
				defer l.stop()

				began := time.Now()
				for range 4 {
					l.mirror(1)
				}
				took := time.Since(began)
				table := l.table()
				if took > 4*12*time.Second || !l.report().OK || l.queue("orders").LastError != nil {
					t.Errorf("four windows took %v: %+v", took, l.report())
				}
				if table.LagWindows != 4 || table.LagSeconds < 25 || table.LastError == "" || table.Version != 0 {
					t.Errorf("%+v", table)
				}
				for _, series := range []string{"failing{queue=\"orders\"} 1", "lag_windows{queue=\"orders\"} 4"} {
					if !strings.Contains(metricsText(t, l.s), "queen_s3_iceberg_"+series+"\n") {
						t.Errorf("no %s", series)
					}
				}

				w.s3.ClearRules()
				l.waitForTable(4)
				if table := l.table(); table.LagSeconds != 0 || l.report().Memory.BufferedBytes != 0 {
					t.Errorf("%+v, %+v", table, l.report().Memory)
				}
			})
		})
	}
}

func TestNextOwnerFinishesAVersion(t *testing.T) {
	for _, point := range []string{"manifest", "list", "metadata", "hint"} {
		t.Run(point, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.push("orders", "p", 5)
				<-w.start(func(c *config.Sink) { withIceberg(c); c.CrashAt = "after_iceberg_" + point }).ended
				w.checkTable(map[string]int64{"hint": 5}[point])

				l := w.start(func(c *config.Sink) { withIceberg(c); c.Instance = "node-2@h" })
				defer l.stop()
				_, _, err := l.s.tables.LoadTable(w.t.Context(), "orders", nil)
				if !errors.Is(err, sinkstate.ErrNoTable) {
					t.Errorf("the catalog before the takeover: %v", err)
				}
				l.waitForTable(5)
				table, metadata, err := l.s.tables.LoadTable(w.t.Context(), "orders", nil)
				stored, _ := w.s3.Object(strings.TrimPrefix(table.MetadataLocation(), "s3://lake/"))
				added := `"write.data.path":"s3://lake/queen/tenant=` + l.s.cfg.Tenant.String() + `/queue=orders",`
				before, after, found := strings.Cut(string(metadata), added)
				if err != nil || !found || before+after != string(stored) || table.Published.Version != 1 {
					t.Errorf("the catalog has %+v: %v\n%s", table, err, metadata)
				}
				w.report(w.uploadProblems())
			})
		})
	}
}

func TestLastWindowsArePublished(t *testing.T) {
	t.Run("at shutdown", func(t *testing.T) {
		withFixture(t, func(w *fixture) {
			l := w.start(func(c *config.Sink) { withIceberg(c); c.MaxWindow = time.Minute })
			w.broker.push("orders", "p", 3)
			elapse(30 * time.Second)
			l.stop()
			w.checkTable(3)
		})
	})

	t.Run("of a deleted queue", func(t *testing.T) {
		withFixture(t, func(w *fixture) {
			w.s3.Script(fakes3.Rule{Op: "put", Key: "*.avro", Status: 403, Code: "AccessDenied"})
			l := w.start(func(c *config.Sink) { withIceberg(c); c.All, c.Queues = true, nil })
			defer l.stop()
			l.mirror(3)

			w.broker.drop("orders")
			elapse(time.Minute)
			w.s3.ClearRules()
			w.waitFor(5*time.Minute, "removed", func() bool { return len(l.report().Queues) == 0 })
			w.checkTable(3)

			l.mirror(1) // a new queue with that name continues the table
			l.waitForTable(4)
		})
	})
}

// checkTableClosed waits until nothing is left of the deleted queue "orders" but its complete table
// and its position.
func (w *fixture) checkTableClosed(records int64) {
	w.t.Helper()
	elapse(time.Minute + sinkapi.RequestDeadline)
	w.checkTable(records)
	keys := strings.Join(w.broker.kv.Keys(), " ")
	if strings.Contains(keys, ":lease") || strings.Contains(keys, "open") {
		w.t.Errorf("left behind: %s", keys)
	}
}

func TestTableOfADeletedQueueOutlivesItsOwner(t *testing.T) {
	rounds.Slow(t)
	for name, c := range map[string]struct {
		deniedOp, deniedKey string // by default, the PUTs of Avro files
		stop                func(*process)
		listed              bool // the queue is named in the settings
		otherIsUp           bool // otherwise, all nodes restart
		deleteLater         bool // the queue is deleted while no node runs
	}{
		"restart":                {stop: (*process).stop},
		"crash of all nodes":     {stop: (*process).killAndWait},
		"takeover":               {stop: (*process).killAndWait, otherIsUp: true},
		"listed queue":           {stop: (*process).killAndWait, listed: true},
		"deleted without owner":  {stop: (*process).killAndWait, deleteLater: true},
		"table without an entry": {stop: (*process).killAndWait, deniedOp: "get", deniedKey: hintKey},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				configure := func(cfg *config.Sink) { withIceberg(cfg); cfg.All = !c.listed }
				var queues []string
				if c.listed {
					queues = []string{"orders"}
				}

				w.s3.Script(fakes3.Rule{
					Op: cmp.Or(c.deniedOp, "put"), Key: cmp.Or(c.deniedKey, "*.avro"),
					Status: 403, Code: "AccessDenied",
				})
				former := w.node(1, queues, configure)
				former.mirror(1)
				former.mirror(2)

				if c.otherIsUp {
					defer w.node(2, queues, configure).stop()
				}
				if !c.deleteLater {
					w.broker.drop("orders")
				}
				elapse(20 * time.Second)
				c.stop(former)
				if c.deleteLater {
					w.broker.drop("orders")
				}

				w.s3.ClearRules()
				if !c.otherIsUp {
					defer w.node(2, queues, configure).stop()
				}
				w.checkTableClosed(3)
			})
		})
	}
}

func TestQueueThatWasDeletedWithoutTablesGetsItsTable(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.node(1, nil, func(c *config.Sink) { withIceberg(c); c.All, c.Iceberg = true, false })
		l.mirror(3)
		w.broker.drop("orders")
		l.stop()
		configure := func(c *config.Sink) { withIceberg(c); c.All = true }
		l = w.node(1, nil, configure)
		w.checkTableClosed(3)
		l.stop()

		l = w.node(1, nil, configure)
		defer l.stop()
		elapse(time.Minute)
		if queues := l.report().Queues; len(queues) > 0 {
			t.Errorf("the complete table was opened again: %+v", queues)
		}
	})
}

func TestHintOfADeletedQueueIsRepaired(t *testing.T) {
	for name, restart := range map[string]bool{"by its owner": false, "after a crash": true} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				configure := func(c *config.Sink) { withIceberg(c); c.All = true }
				l := w.node(1, nil, configure)
				defer func() { l.stop() }()

				l.mirror(1)
				l.waitForTable(1)
				l.mirror(1)
				l.waitForTable(2)

				w.broker.drop("orders")
				elapse(20 * time.Second)
				if restart {
					l.killAndWait()
					l = w.node(2, nil, configure)
				}

				elapse(90 * time.Second)
				w.s3.Put(hintKey, []byte("1")) // a delayed PUT sets the hint back to version 1
				w.checkTableClosed(2)
			})
		})
	}
}

func TestHungPublisherHardlyDelaysShutdown(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Script(fakes3.Rule{Op: "put", Key: "*.avro", Delay: time.Hour})
		l := w.start(withIceberg)
		l.mirror(1)
		began := time.Now()
		l.stop()
		if time.Since(began) > tableDrainTimeout {
			t.Errorf("the drain took %v", time.Since(began))
		}
	})
}

func TestIdleTableHasNoGoroutineAndRepairsItsHint(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) {
			withIceberg(c)
			c.LeaseTTL, c.DiscoveryInterval = time.Hour, 10*time.Second
		})
		defer l.stop()
		l.mirror(1)
		l.waitForTable(1)
		l.mirror(1)
		l.waitForTable(2)

		for _, wait := range []time.Duration{sinkapi.RequestDeadline + time.Second, idleCheckInterval} {
			w.s3.Put(hintKey, []byte("1")) // a delayed PUT sets the hint back to version 1
			elapse(wait)
			w.checkTable(2)
		}

		stacks := make([]byte, 1<<20)
		if strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "table.(*Runner)") {
			t.Error("the table has a goroutine")
		}
	})
}

// takeOverDuringHintPut pauses the owner of the queue "orders" while it uploads the table's first
// version hint. rule applies to that PUT. The function returns when another node has taken over and
// has published a second version.
func (w *fixture) takeOverDuringHintPut(rule fakes3.Rule) (former, owner *process) {
	w.t.Helper()
	rule.Op = "put"
	rule.Key = hintKey
	rule.Times = 1
	w.s3.Script(rule)

	former = w.start(func(c *config.Sink) { withIceberg(c); c.LeaseTTL = 10 * time.Second })
	w.broker.push("orders", "p", 1)
	w.waitFor(time.Minute, "the PUT of the hint", func() bool {
		return slices.ContainsFunc(w.s3.Requests(), func(r fakes3.Request) bool {
			return r.Op == "put" && r.Key == hintKey
		})
	})

	former.stall.begin(false)
	owner = w.start(func(c *config.Sink) { withIceberg(c); c.Instance = "node-2@h" })
	owner.waitForTable(1)
	owner.mirror(1)
	owner.waitForTable(2)
	return former, owner
}

func TestHintIsRepairedAfterALatePutOfTheFormerOwner(t *testing.T) {
	withFixture(t, func(w *fixture) {
		former, owner := w.takeOverDuringHintPut(fakes3.Rule{Delay: 50 * time.Second})
		defer owner.stop()
		defer former.stop()
		defer former.stall.end()
		elapse(50 * time.Second)
		w.checkTable(1)
		elapse(sinkapi.RequestDeadline - 49*time.Second)
		w.checkTable(2)
	})
}

func TestFormerOwnerDoesNotRetryAnOldHint(t *testing.T) {
	withFixture(t, func(w *fixture) {
		former, owner := w.takeOverDuringHintPut(fakes3.Rule{Delay: 5 * time.Second, Status: 503, Code: "SlowDown"})
		defer owner.stop()
		defer former.stop()
		elapse(sinkapi.RequestDeadline + time.Second) // the owner's next check is half an hour away, or more
		former.stall.end()
		elapse(time.Minute)
		w.checkTable(2)
	})
}

func TestStatusShowsTheLagThatAFormerOwnerHasLeft(t *testing.T) {
	for name, c := range map[string]struct {
		rule  fakes3.Rule
		owned bool
	}{
		"no node claims the queue":        {rule: fakes3.Rule{Status: 503, Code: "SlowDown"}},
		"the owner cannot check the lake": {rule: fakes3.Rule{Op: "list", Delay: time.Hour}, owned: true},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.s3.Script(fakes3.Rule{Op: "put", Key: "*.avro", Status: 403, Code: "AccessDenied"})
				former := w.start(withIceberg)
				former.mirror(1)
				former.mirror(1)
				former.stop()

				w.s3.Script(c.rule)
				l := w.start(func(c *config.Sink) { withIceberg(c); c.Instance = "node-2@h" })
				defer l.stop()
				elapse(20 * time.Second)

				table := l.table()
				if table.LagWindows != 2 || table.LagSeconds < 20 {
					t.Errorf("the status shows %+v", table)
				}
				if l.queue("orders").OwnedHere != c.owned {
					t.Errorf("the queue is %+v", l.queue("orders"))
				}
				if !strings.Contains(metricsText(t, l.s), "queen_s3_iceberg_lag_windows{queue=\"orders\"} 2\n") {
					t.Error("the metrics show no lag")
				}

				w.s3.ClearRules()
				l.waitForTable(2)
			})
		})
	}
}

func TestTableDoesNotLagIfNothingIsLeftToMirrorAgain(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		elapse(time.Second)
		rewound := sinkapi.Pointer{K: 3, End: w.broker.SafeTime()}
		rewound.Series = rewound.NextSeries(settings(w.s3.Endpoint()).Spec().Location(), sinkapi.OriginRemirror)
		value, _ := rewound.Encode()
		w.broker.kv.Put("s3:default:orders:committed", string(value), 0)
		l := w.start(withIceberg)
		defer l.stop()
		elapse(time.Minute)
		if q := l.queue("orders"); !q.OwnedHere || l.table().LagWindows != 0 {
			t.Errorf("the queue is %+v, and its table is %+v", q, l.table())
		}
	})
}

func TestDaysAreDroppedThroughAnyNode(t *testing.T) {
	withFixture(t, func(w *fixture) {
		owner := w.start(withIceberg)
		defer owner.stop()
		owner.mirror(3)
		w.broker.advanceClock(24 * time.Hour)
		w.broker.push("orders", "p", 2)
		w.broker.advanceClock(time.Minute)
		owner.waitForTable(5)
		other := w.start(func(c *config.Sink) { withIceberg(c); c.Instance = "node-2@h" })
		defer other.stop()

		req := protocol.DropRequest{Before: "2000-01-02"}
		want := protocol.DroppedTable{Queue: "orders", Table: "orders", Records: 3}
		resp, err := other.s.tables.DropDays(w.t.Context(), req)
		if err != nil || len(resp.Tables) != 1 || resp.Tables[0] != want {
			t.Errorf("%+v, %v", resp, err)
		}
		w.checkTable(2)
		if table := owner.table(); table.Records != 2 || table.DroppedBefore != "2000-01-02" {
			t.Errorf("the owner shows %+v", table)
		}
		req.Queue = "Orders"
		if _, err := other.s.tables.DropDays(w.t.Context(), req); !errors.Is(err, sinkstate.ErrNoTable) {
			t.Error(err)
		}
	})
}

func TestNewPrefixGetsANewTable(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for i, c := range []struct {
			prefix           string
			records, missing int64
		}{{"queen", 1, 0}, {"other", 2, 1}, {"queen", 1 + 3, 1}} {
			l := w.start(func(cfg *config.Sink) { withIceberg(cfg); cfg.Prefix = c.prefix })
			l.mirror(i + 1)
			elapse(2*time.Second + reread.Delay)
			tables, err := l.s.tables.Tables(w.t.Context())
			if err != nil || len(tables) != 1 || !strings.HasPrefix(tables[0].Location, "s3://lake/"+c.prefix) ||
				tables[0].Published.Records != c.records || tables[0].Published.MissingWindows != c.missing {
				t.Errorf("%s: %+v, %v", c.prefix, tables, err)
			}
			l.stop()
		}
		w.checkTable(4)
	})
}

func TestResumedLakeContinuesItsTable(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(withIceberg)
		l.mirror(1)
		l.waitForTable(1)
		restore, entry := w.backupEntries(), w.broker.kv.Get("iceberg:default:orders")
		l.mirror(2)
		l.mirror(4)
		l.stop()
		restore()
		w.broker.kv.Put(entry.Key, string(entry.Value), 0)
		puts := w.requests("put")

		l = w.start(withIceberg)
		defer l.stop()
		elapse(5 * time.Minute)
		if w.requests("put") != puts {
			t.Error("a stopped queue has written to the bucket")
		}
		l.resume(false)
		l.mirror(8)
		l.waitForTable(15)
	})
}

// Publishing a version takes a minute, although no single request is slow enough to count as
// stalled.
func TestSlowVersionGivesItsMemoryToAWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) { withIceberg(c); c.Iceberg = false })
		for range 40 {
			l.mirror(1)
		}
		l.stop()
		w.s3.Script(fakes3.Rule{Op: "get", Key: "*.json", Delay: stallTimeout * 3 / 4})
		l = w.start(func(c *config.Sink) { withIceberg(c); c.MemoryBytes = 16 << 20 })
		defer l.stop()
		began := time.Now()
		l.mirror(1)
		if time.Since(began) > 3*maxTableHold {
			t.Errorf("a window took %v", time.Since(began))
		}
		l.waitForTable(41)
	})
}
