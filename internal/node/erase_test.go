package node

import (
	"crypto/rand"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/broker"
	"queen/broker/protocol"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload"
)

func TestErasureRemovesOnlyTheNamedRecords(t *testing.T) {
	const asJSONL = "QUEEN_S3_FORMAT=jsonl"
	for name, settings := range map[string][]string{
		"table":                {icebergOn},
		"table, per partition": {icebergOn, perPartition, "QUEEN_S3_PARQUET_CODEC=snappy"},
		"parquet":              nil,
		"zstd":                 {asJSONL},
		"gzip, per partition":  {asJSONL, perPartition, "QUEEN_S3_COMPRESSION=gzip"},
		"plain":                {asJSONL, "QUEEN_S3_COMPRESSION=none"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newEraseFixture(t, settings...)
			f.windows("a1 a2 a3 b1 c1", "a4 b2", "a5 b3")
			totals := func() (text string) {
				for _, m := range f.manifests() {
					text += fmt.Sprintln(m.Records, m.Bytes, m.Partitions, *m.MinTS, *m.MaxTS, m.CommittedAt)
				}
				return text
			}
			before := totals()

			if found := f.erase("a2 c1 a5 b3"); found.Records != 4 || found.Windows != 2 {
				t.Errorf("found %+v", found)
			}
			f.expectErased()
			if found := f.erase("a1 a2"); found.Records != 1 || found.AlreadyErased != 1 {
				t.Errorf("the second erasure found %+v", found)
			}
			f.expectErased()
			if after := totals(); after != before {
				t.Errorf("the totals of the windows were\n%sand are\n%s", before, after)
			}

			f.windows("a6")
			f.expectErased()
		})
	}
}

func TestErasureLeavesNoBoundOfItsWindow(t *testing.T) {
	f := newEraseFixture(t, icebergOn, perPartition)
	f.windows("a1 zSecret", "a2")
	f.erase("zSecret")

	isTyped := func(b lake.Bound) bool { return b.Column >= typed.FirstColumnID }
	current, entries := f.tableEntries()
	for label, want := range map[string]bool{"a1": false, "a2": true} {
		if got := slices.ContainsFunc(entries[f.committed[label].key].File.Upper, isTyped); got != want {
			t.Errorf("the entry of %s has bounds: %t, want %t", label, got, want)
		}
	}
	if current.Summary["operation"] != "overwrite" || current.Number("deleted-records") != 1 {
		t.Errorf("the snapshot is %v", current.Summary)
	}
	if m := f.manifests(); m[0].Columns[0].Stats != nil || m[1].Columns[0].Stats == nil {
		t.Errorf("the manifests have the columns %+v and %+v", m[0].Columns, m[1].Columns)
	}
}

func TestRefusedErasureChangesNothing(t *testing.T) {
	f := newEraseFixture(t)
	f.windows("a1 a2", "a3")
	expectRefusal := func(named record.Runs, trimLog bool, want string) {
		t.Helper()
		before := f.bucket()
		e := f.request(named, trimLog)
		if e.State == sinkstate.ErasureChecked {
			f.confirmErasure(e, "")
			e = f.awaitErasure("it is refused", func(e sinkstate.Erasure) bool { return !e.NeedsOwner() })
		}
		if e.State != sinkstate.ErasureRefused || !strings.Contains(e.Refusal, want) {
			t.Errorf("the erasure is %s: %q, want %q", e.State, e.Refusal, want)
		}
		fetched := f.call(200, "POST", "/api/v1/fetch", `{"entries":[{"queue":"orders","partition":"a","offset":0}]}`)
		if !maps.Equal(f.bucket(), before) || !strings.Contains(fetched, `"a1"`) {
			t.Errorf("the bucket has changed, or the log: %s", fetched)
		}
	}

	for _, change := range []func(*record.Run){
		func(r *record.Run) { r.TS++ },
		func(r *record.Run) { r.TS = 1 },
		func(r *record.Run) { r.TS += 3600e6 },
		func(r *record.Run) { r.To++ },
		func(r *record.Run) { r.Partition = "b" },
	} {
		wrong := f.committed["a2"].Run
		change(&wrong)
		expectRefusal(f.names("a1").Union(record.Runs{wrong}), true, "the lake has no record with partition")
	}
	expectRefusal(f.names("a1"), false, "--trim-log")

	f.store.Script(fakes3.Rule{Op: "put", Key: "0*.json", Status: 403, Code: "AccessDenied"})
	expectRefusal(f.names("a1"), true, "windows/0000000001.json: the store refuses")
	f.store.ClearRules()

	// The object still decodes, so only its hash shows that it is another one.
	key := f.committed["a1"].key
	other, _ := f.store.Object(f.committed["a3"].key)
	f.store.Put(key, other)
	expectRefusal(f.names("a1"), true, key+": it is damaged")
}

func TestErasureFinishesAfterACrashAtAnyWrite(t *testing.T) {
	rounds.Slow(t)
	for name, hasArrived := range map[string]bool{"lost request": false, "lost response": true} {
		t.Run(name, func(t *testing.T) {
			f := newEraseFixture(t, icebergOn, perPartition)
			for n := 0; ; n++ {
				erased := fmt.Sprintf("a%d-1 b%[1]d-0", n)
				f.windows(fmt.Sprintf("a%d-0 %s c%[1]d-0", n, erased))
				checked := f.request(f.names(erased), true)

				// From write n on, the store fails. A failure is as good as a crash, because nothing else is stored.
				first := len(f.store.Requests())
				f.store.Script(
					fakes3.Rule{Op: "put", Key: "probe*"},
					fakes3.Rule{Op: "put", Skip: n, Times: 1, Status: 500, Apply: hasArrived},
					fakes3.Rule{Op: "put", Skip: n, Status: 500})
				f.confirmErasure(checked, erased)
				hasFailed := func(r fakes3.Request) bool { return r.Status == 500 }
				e := f.awaitErasure("a write fails", func(e sinkstate.Erasure) bool {
					return !e.NeedsOwner() || slices.ContainsFunc(f.store.Requests()[first:], hasFailed)
				})
				if e.State == sinkstate.ErasureDone {
					if n < 10 {
						t.Errorf("the erasure took only %d writes", n)
					}
					return
				}

				f.crash()
				f.expectReadable()
				f.store.ClearRules()
				f.restart(f.settings...)
				f.finish()
				f.expectErased()
			}
		})
	}
}

func TestErasureWaitsForALateUpload(t *testing.T) {
	f := newEraseFixture(t)
	f.store.Script(fakes3.Rule{Op: "put", Key: "w-*", Times: 1, Status: 504}) // as from a proxy, which may go on
	f.windows("a1 a2")
	key := f.committed["a1"].key
	original, _ := f.store.Object(key)

	f.begin("a1")
	waitUntil(t, "the erasure waits", func() bool { return f.erasure().Waiting != "" || !f.erasure().NeedsOwner() })
	f.store.Put(key, original) // the first upload arrives
	f.finish()
	f.expectErased()
}

func TestRepeatedErasureRepairsAVeryLateUpload(t *testing.T) {
	f := newEraseFixture(t, icebergOn)
	f.windows("a1 a2")
	key := f.committed["a1"].key
	original, _ := f.store.Object(key)
	f.erase("a1")

	f.store.Put(key, original)
	if found := f.erase("a1"); found.Records != 1 || found.Files != 1 {
		t.Errorf("found %+v", found)
	}
	f.expectErased()
}

func TestErasureGoesOnPastAFileThatItCannotChange(t *testing.T) {
	f := newEraseFixture(t, icebergOn)
	f.windows("a1 a2", "a3 a4")
	f.store.Script(fakes3.Rule{Op: "put", Key: "w-0000000001-*", Status: 403, Code: "AccessDenied"})
	f.begin("a1 a3")

	e := f.awaitErasure("it fails", func(e sinkstate.Erasure) bool { return e.Failure != nil || !e.NeedsOwner() })
	_, hasLater := f.objectRows()["a3"]
	if e.Failure == nil || e.Failure.Key != f.committed["a1"].key || hasLater {
		t.Fatalf("the erasure is %s with %v, and the later window has its record: %t", e.State, e.Failure, hasLater)
	}
	f.await(0, "erasure_unfinished default[orders]")
	f.expectReadable()
	_, err := f.node.sink.Erase(t.Context(), record.DefaultTenant, "orders", f.names("a2"), true)
	if err == nil || !strings.Contains(err.Error(), "another erasure") {
		t.Errorf("another erasure: %v", err)
	}

	// The manifest has two hashes, and a new table lists the object again.
	f.rebuildTable("a5")
	f.expectReadable()

	f.store.ClearRules()
	f.request(f.names("a1 a3"), true)
	f.finish()
	f.expectErased()
	f.await(0, "")
}

func TestErasedRecordsStayOutOfANewTable(t *testing.T) {
	rounds.Slow(t)
	f := newEraseFixture(t, icebergOn, "QUEEN_S3_ICEBERG_COMPACT=true")
	f.windows("a1 a2", "a3", "a4 b1")
	f.erase("a1 a3")

	f.rebuildTable("a5")
	f.expectErased()
	f.compact()
	f.expectErased()
}

func TestErasureReachesRowsThatOnlyACompactedFileHas(t *testing.T) {
	rounds.Slow(t)
	f := newEraseFixture(t, icebergOn, "QUEEN_S3_ICEBERG_COMPACT=true")
	f.windows("a1 a2", "a3", "a4 a5", "a6 a7")
	f.compact()
	f.deleteObjects("w-0000000001-")
	f.deleteObjects("windows/0000000001.json")
	f.deleteObjects("w-0000000002-")
	f.deleteObjects("w-0000000003-")

	wrong := f.committed["a5"].Run
	wrong.To++
	if e := f.request(record.Runs{wrong}, true); e.Unknown == nil || e.Unknown.From != wrong.To {
		t.Errorf("a record that the compacted file lacks: %s, %v", e.State, e.Unknown)
	}
	if found := f.erase("a1 a3 a5 a6"); found.Records != 4 || found.Files != 2 {
		t.Errorf("found %+v", found)
	}
	f.expectKept("table", f.tableRows(), true)
	if rows := f.objectRows(); len(rows) != 1 || rows["a7"] != f.committed["a7"] {
		t.Errorf("the objects have %v", rows)
	}
}

func TestErasureKeepsRecordsOfAnySize(t *testing.T) {
	rounds.Slow(t)
	for _, format := range []string{icebergOn, "QUEEN_S3_FORMAT=jsonl"} {
		t.Run(format, func(t *testing.T) {
			f := newEraseFixture(t, format)
			var noise strings.Builder // does not compress to one part of an upload
			for noise.Len() < 10<<20 {
				noise.WriteString(rand.Text())
			}
			f.window("a1 a2", `,"noise":"`+noise.String()+`"`)
			f.erase("a1")
			f.expectErased()
		})
	}
}

func TestErasureOutlivesItsQueue(t *testing.T) {
	rounds.Slow(t)
	for _, settings := range [][]string{nil, {icebergOn}} {
		t.Run(fmt.Sprint(settings), func(t *testing.T) {
			f := newEraseFixture(t, settings...)
			f.windows("a1 a2")
			f.store.Script(fakes3.Rule{Op: "put", Key: "w-*", Status: 403, Code: "AccessDenied"})
			f.begin("a1")
			f.awaitErasure("it fails", func(e sinkstate.Erasure) bool { return e.Failure != nil })

			f.call(200, "DELETE", "/api/v1/resources/queues/orders", "")
			f.crash()
			f.store.ClearRules()
			f.restart(f.settings...)
			f.awaitErasure("it is done", func(e sinkstate.Erasure) bool { return e.State == sinkstate.ErasureDone })
			f.expectErased()
		})
	}
}

func TestErasureIsRefusedForATableThatIsNotPublished(t *testing.T) {
	f := newEraseFixture(t, icebergOn)
	f.windows("a1 a2")
	f.restart(slices.DeleteFunc(f.settings, func(s string) bool { return s == icebergOn })...)
	if e := f.request(f.names("a1"), true); !strings.Contains(e.Refusal, "QUEEN_S3_ICEBERG=true") {
		t.Errorf("the erasure is %s: %q", e.State, e.Refusal)
	}
}

// restoreFrom replaces the data directory by a backup, and confirms the restored cluster.
func (f *eraseFixture) restoreFrom(backup string) {
	f.t.Helper()
	closeNode(f.t, f.node)
	f.dir = f.t.TempDir()
	_, err := broker.Restore(f.t.Context(), f.dir, strings.NewReader(backup))
	must(f.t, err)
	f.restart(f.settings...)
	f.confirm(200, protocol.AnswerOriginalStopped)
}

func TestRedoAfterARestoreBringsNoErasedRecordBack(t *testing.T) {
	rounds.Slow(t)
	f := newEraseFixture(t)
	hold := make(chan struct{})
	f.store.Script(fakes3.Rule{Op: "put", Key: "w-*", Times: 1, Hold: hold})
	f.call(201, "POST", "/api/v1/push", `{"items":[{"queue":"orders","transactionId":"a1","payload":1},
		{"queue":"orders","transactionId":"a2","payload":2}]}`)
	waitUntil(t, "the window has its intent", func() bool {
		isUpload := func(r fakes3.Request) bool { return upload.WindowOf(r.Key) == 1 }
		return slices.ContainsFunc(f.store.Requests(), isUpload)
	})
	backup := f.call(200, "GET", "/api/v1/system/backup", "")
	close(hold)
	f.awaitComplete("orders")
	f.committed = f.objectRows()
	f.erase("a1")

	f.restoreFrom(backup)
	f.awaitComplete("orders")
	f.expectErased()

	f.begin("a1")
	if e := f.finish(); e.Found.AlreadyErased != 1 || e.Log.Named != 1 {
		t.Errorf("the repeated erasure found %+v and %+v", e.Found, e.Log)
	}
}

func TestResumeAfterARestoreFindsErasedRecords(t *testing.T) {
	rounds.Slow(t)
	f := newEraseFixture(t, "QUEEN_S3_MAX_WINDOW_MS=3600000")
	f.call(201, "POST", "/api/v1/push", `{"items":[{"queue":"orders","partition":"a","transactionId":"a1","payload":1},
		{"queue":"orders","partition":"a","transactionId":"a2","payload":2}]}`)
	backup := f.call(200, "GET", "/api/v1/system/backup", "")
	f.windows("a3", "a4")
	f.committed = f.objectRows()
	f.erase("a1")

	f.restoreFrom(backup)
	awaitStatusText(t, f.node, "queen lake resume")
	if text := f.call(200, "POST", protocol.ResumePath, `{}`); strings.Contains(text, `"error"`) {
		t.Errorf("the resume fails: %s", text)
	}
	if found := f.erase("a1"); found.AlreadyErased != 1 { // before the queue's next window
		t.Errorf("the repeated erasure found %+v", found)
	}
	f.windows("a5")
	f.expectErased()
}

// The first erasure is interrupted after it has marked its manifest, and a restore forgets it. The second one
// rewrites the same window.
func TestErasureFinishesTheWindowsOfAForgottenOne(t *testing.T) {
	rounds.Slow(t)
	f := newEraseFixture(t, icebergOn, perPartition)
	f.windows("a1 a2 b1 b2")
	backup := f.call(200, "GET", "/api/v1/system/backup", "")
	f.store.Script(fakes3.Rule{Op: "put", Key: "*.pq", Status: 403, Code: "AccessDenied"})
	f.begin("a1")
	f.awaitErasure("it fails", func(e sinkstate.Erasure) bool { return e.Failure != nil })

	f.restoreFrom(backup)
	f.store.ClearRules()
	f.erase("b1")
	f.expectErased()
}

func TestErasureWaitsUntilGlueHasTheNewVersion(t *testing.T) {
	rounds.Slow(t)
	var isDown atomic.Bool
	glue := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case isDown.Load():
			http.Error(w, `{"__type":"AccessDeniedException"}`, http.StatusBadRequest)
		case r.Header.Get("X-Amz-Target") == "AWSGlue.GetTable":
			http.Error(w, `{"__type":"EntityNotFoundException"}`, http.StatusBadRequest)
		}
	}))
	t.Cleanup(glue.Close)
	f := newEraseFixture(t, icebergOn, "QUEEN_S3_GLUE_DATABASE=db", "QUEEN_S3_GLUE_ENDPOINT="+glue.URL)
	f.windows("a1 a2")

	isDown.Store(true)
	f.begin("a1")
	f.awaitErasure("it waits for Glue", func(e sinkstate.Erasure) bool { return strings.Contains(e.Waiting, "Glue") })
	if f.objectRows()["a1"] != f.committed["a1"] {
		t.Error("the object has changed, although Glue's version lists it")
	}
	isDown.Store(false)
	f.finish()
	f.expectErased()
}

func TestRewrittenObjectOfADroppedDayIsOverdue(t *testing.T) {
	rounds.Slow(t)
	f := newEraseFixture(t, icebergOn)
	f.windows("a1 a2")
	f.erase("a1")
	f.restartAfter(24*time.Hour, f.settings...)
	f.windows("a3")
	f.call(200, "POST", protocol.DropPath, fmt.Sprintf(`{"before":%q}`, f.now().UTC().Format(time.DateOnly)))
	f.deleteObjects("/orders/data/") // as gc does without the permission for objects

	f.restartAfter(5*24*time.Hour, f.settings...)
	if p := f.await(0, "gc_overdue [orders]").Problems[0]; !strings.Contains(p.Detail, f.committed["a2"].key) {
		t.Errorf("the problem is %q", p.Detail)
	}
}
