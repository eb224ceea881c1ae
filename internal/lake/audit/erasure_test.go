package audit

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/lake"
	"queen/stages/record"
)

// erasableLake is a lake of uncompressed JSONL, which the tests erase step by step. Each window has three records of
// each of the partitions a and b, with one timestamp. A record's name, such as "a4", is also its payload.
type erasableLake struct {
	memStore
	windows []lake.Manifest
}

func eachLayout(t *testing.T, test func(t *testing.T, layout string)) {
	for _, layout := range []string{"merged", "per-partition"} {
		t.Run(layout, func(t *testing.T) { test(t, layout) })
	}
}

func timestampOf(offset int64) record.Micros { return firstDay + record.Micros(offset/3)*hour + 1 }

func lineOf(partition string, offset int64) string {
	return fmt.Sprintf(`{"partition":"%s","offset":%d,"transactionId":"t","ts":"%s","payload":"%[1]s%[2]d"}`+"\n",
		partition, offset, lake.FormatTime(timestampOf(offset)))
}

func contentOf(data []byte) lake.Content {
	lines := int64(bytes.Count(data, []byte("\n")))
	return lake.Content{Bytes: int64(len(data)), Records: lines, SHA256: fmt.Sprintf("%x", sha256.Sum256(data))}
}

func newErasableLake(layout string, windows int64) *erasableLake {
	l := &erasableLake{memStore: memStore{}}
	for i := range windows {
		ts := timestampOf(3 * i)
		m := lake.Manifest{
			Sink: "default", Tenant: tenant, Queue: "orders", K: uint64(i + 1), Start: ts - 1, End: ts - 1 + hour,
			Format: "jsonl", Compression: "none", Layout: layout, Records: 6, Partitions: 2, MinTS: &ts, MaxTS: &ts,
			Writer: "queen-s3/2.0.0 jsonl", CommittedAt: lake.FormatTime(ts),
		}

		var text string
		for _, partition := range []string{"a", "b"} {
			text += lineOf(partition, 3*i) + lineOf(partition, 3*i+1) + lineOf(partition, 3*i+2)
			c := contentOf([]byte(text))
			o := lake.DataObject{Bytes: c.Bytes, Records: c.Records, SHA256: c.SHA256}
			if layout == "per-partition" {
				o.Partition, o.First, o.Last = &partition, new(3*i), new(3*i+2)
			} else if partition == "a" {
				continue
			}

			o.Key = m.ObjectKey("queen", o, lake.Key{Hour: true})
			l.memStore[o.Key] = []byte(text)
			m.Objects = append(m.Objects, o)
			m.Bytes += o.Bytes
			text = ""
		}
		l.windows = append(l.windows, m)
	}
	l.save()
	return l
}

func manifestKey(k uint64) string { return fmt.Sprintf("%s%010d.json", manifestDir, k) }

func (l *erasableLake) save() {
	for _, m := range l.windows {
		l.memStore[manifestKey(m.K)] = encodeManifest(m)
	}
}

// mark lists some records as erased.
func (l *erasableLake) mark(names string) {
	for _, name := range strings.Fields(names) {
		run := record.Run{Partition: name[:1]}
		_, _ = fmt.Sscan(name[1:], &run.From)
		run.To, run.TS = run.From, timestampOf(run.From)
		m := &l.windows[run.From/3]
		m.Erased = lake.Holes(record.Runs(m.Erased).Union(record.Runs{run}))
	}
	l.save()
}

// erase takes all steps of an erasure, and calls afterEach after each write.
func (l *erasableLake) erase(names string, afterEach func()) {
	l.mark(names)
	afterEach()
	for _, m := range l.windows {
		for i := range m.Objects {
			o := &m.Objects[i]
			kept := []byte{}
			for line := range bytes.Lines(l.memStore[o.Key]) {
				if row, _ := lake.ParseLine(bytes.TrimSpace(line)); !m.Erased.Has(row) {
					kept = append(kept, line...)
				}
			}
			next := contentOf(kept)
			if next == o.Current() {
				continue
			}

			o.Next = &next
			l.save()
			afterEach()
			l.memStore[o.Key] = kept
			afterEach()
			o.Earlier = append(o.Earlier, o.Current())
			o.Bytes, o.Records, o.SHA256, o.Next = next.Bytes, next.Records, next.SHA256, nil
			l.save()
			afterEach()
		}
	}
}

// auditOf returns the problems and the warnings of a lake, one per line.
func auditOf(t *testing.T, store lake.Store, o Options) (_ lake.Summary, problems, warnings string) {
	t.Helper()
	o.Warn = func(p lake.Problem) { warnings += p.String() + "\n" }
	s, found := verify(t, store, o)
	return s, strings.Join(found, "\n"), warnings
}

// catOf returns the names of the records that Cat prints.
func catOf(t *testing.T, store lake.Store) string {
	t.Helper()
	var text bytes.Buffer
	if s, err := lake.Cat(t.Context(), store, allQueues, lake.Filter{}, &text); err != nil || s.Problems > 0 {
		t.Fatalf("cat: %v, %s", err, s)
	}
	var names []string
	for line := range bytes.Lines(text.Bytes()) {
		row, _ := lake.ParseLine(bytes.TrimSpace(line))
		names = append(names, strings.Trim(string(row.Payload), `"`))
	}
	return strings.Join(names, " ")
}

// replayOf returns the records that a replay reads, each with its index in its window, such as "1:a4".
func replayOf(t *testing.T, store lake.Store) string {
	t.Helper()
	queues, _, err := lake.Windows(t.Context(), store, allQueues, record.Beginning, lake.Never)
	if err != nil || queues[0].Err != nil {
		t.Fatal(err, queues)
	}

	var names []string
	defer lake.Expect(store, queues[0].Plan())()
	for _, w := range queues[0].Windows {
		err := lake.ReadWindow(t.Context(), store, allQueues, w, func(index int64, row lake.Row) error {
			names = append(names, fmt.Sprintf("%d:%s", index, bytes.Trim(row.Payload, `"`)))
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return strings.Join(names, " ")
}

// expectCounts checks the summaries of the commands that read only manifests.
func expectCounts(t *testing.T, store lake.Store, records, erased int64, problems int) {
	t.Helper()
	listed, listErr := lake.List(t.Context(), store, allQueues, func(lake.Entry) {})
	_, counted, statsErr := lake.Stats(t.Context(), store, allQueues)
	for _, s := range []lake.Summary{listed, counted} {
		if listErr != nil || statsErr != nil || s.Records != records || s.Erased != erased || s.Problems != problems {
			t.Errorf("%d problems in %s: %v, %v", s.Problems, s, listErr, statsErr)
		}
	}
}

func TestReadersAreRightAfterEveryWriteOfAnErasure(t *testing.T) {
	eachLayout(t, func(t *testing.T, layout string) {
		l := newErasableLake(layout, 3)
		for _, erasure := range []struct{ names, cat, replay string }{
			{
				names:  "a0 b2 a3 a4 a5 b3 b4 b5 b7",
				cat:    "a1 a2 b0 b1 a6 a7 a8 b6 b8",
				replay: "1:a1 2:a2 3:b0 4:b1 0:a6 1:a7 2:a8 3:b6 5:b8",
			},
			{names: "a1 a2 b8", cat: "b0 b1 a6 a7 a8 b6", replay: "3:b0 4:b1 0:a6 1:a7 2:a8 3:b6"},
		} {
			var warnings []string
			l.erase(erasure.names, func() {
				left := int64(len(strings.Fields(erasure.cat)))
				s, problems, warning := auditOf(t, l, Options{})
				warnings = append(warnings, warning)
				if problems != "" || s.Records != left || s.Erased != 18-left {
					t.Fatalf("%s: %s", s, problems)
				}
				if cat, replay := catOf(t, l), replayOf(t, l); cat != erasure.cat || replay != erasure.replay {
					t.Fatalf("cat prints %s, and a replay reads %s", cat, replay)
				}
				expectCounts(t, l, left, 18-left, 0)
			})

			for i, warning := range warnings {
				if strings.Contains(warning, "an erasure is unfinished") != (i < len(warnings)-1) {
					t.Errorf("after write %d of %d: %q", i+1, len(warnings), warning)
				}
			}
		}
	})
}

// changingStore has the objects of before for some requests, and then those of its memStore.
type changingStore struct {
	memStore
	before   memStore
	mu       sync.Mutex
	requests int
}

func (s *changingStore) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests--
	if s.requests >= 0 {
		return s.before.Open(ctx, key)
	}
	return s.memStore.Open(ctx, key)
}

func TestErasureBetweenAnyTwoRequestsIsNoDamage(t *testing.T) {
	eachLayout(t, func(t *testing.T, layout string) {
		l := newErasableLake(layout, 2)
		before := maps.Clone(l.memStore)
		l.erase("a1 b1 a4 b4", func() {})

		for requests := range 16 {
			for _, wrap := range []func(lake.Store) lake.Store{
				func(s lake.Store) lake.Store { return s },
				func(s lake.Store) lake.Store { return lake.NewReadAhead(s) },
			} {
				store := func() lake.Store {
					return wrap(&changingStore{memStore: l.memStore, before: before, requests: requests})
				}
				if _, problems, _ := auditOf(t, store(), Options{}); problems != "" {
					t.Fatalf("after %d requests: %s", requests, problems)
				}

				erased := strings.NewReplacer("1:a1 ", "", "4:b1 ", "", "1:a4 ", "", "4:b4 ", "",
					"a1 ", "", "b1 ", "", "a4 ", "", "b4 ", "")
				cat, replay := catOf(t, store()), replayOf(t, store())
				if erased.Replace(cat) != catOf(t, l) || erased.Replace(replay) != replayOf(t, l) {
					t.Fatalf("after %d requests, cat prints %s, and a replay reads %s", requests, cat, replay)
				}
			}
		}
	})
}

func TestWrongErasureIsReported(t *testing.T) {
	eachLayout(t, func(t *testing.T, layout string) {
		for want, damage := range map[string]func(l *erasableLake, m *lake.Manifest, committed []byte){
			"an upload has arrived late": func(l *erasableLake, m *lake.Manifest, committed []byte) {
				l.memStore[m.Objects[0].Key] = committed
			},
			"its manifest says": func(l *erasableLake, m *lake.Manifest, _ []byte) {
				l.memStore[m.Objects[0].Key] = []byte(lineOf("a", 4))
			},
			"4 to 4 are missing":      func(_ *erasableLake, m *lake.Manifest, _ []byte) { m.Erased[0].From = 5 },
			"but was committed with":  func(_ *erasableLake, m *lake.Manifest, _ []byte) { m.Erased[0].To = 4 },
			"but no erased record":    func(_ *erasableLake, m *lake.Manifest, _ []byte) { m.Erased = nil },
			"outside minTs and maxTs": func(_ *erasableLake, m *lake.Manifest, _ []byte) { m.Erased[0].TS++ },
			"overlaps, adjoins": func(_ *erasableLake, m *lake.Manifest, _ []byte) {
				m.Erased = append(m.Erased, m.Erased...)
			},
			"sums are": func(_ *erasableLake, m *lake.Manifest, _ []byte) { m.Records -= 2 },
		} {
			l := newErasableLake(layout, 2)
			committed := l.memStore[l.windows[1].Objects[0].Key]
			l.erase("a4 a5", func() {})
			damage(l, &l.windows[1], committed)
			l.save()
			if _, problems, _ := auditOf(t, l, Options{}); !strings.Contains(problems, want) {
				t.Errorf("want %q, got %q", want, problems)
			}
			if strings.Contains(want, "late") && strings.Contains(catOf(t, l)+replayOf(t, l), "a4") {
				t.Error("a late upload has brought a record back")
			}
		}
	})
}

func TestErasedRecordInTheLogIsOneWarning(t *testing.T) {
	l := newErasableLake("merged", 2)
	l.erase("a1 a4 b5", func() {})
	lines := broker{}
	for _, partition := range []string{"a", "b"} {
		for offset := range int64(6) {
			lines[partition] = append(lines[partition], strings.TrimSpace(lineOf(partition, offset)))
		}
	}
	log := lines.log()
	log.createdAt = lake.FormatTime(firstDay)

	s, problems, warnings := auditOf(t, l, Options{Log: log})
	if problems != "" || s.Compared != 9 || strings.Count(warnings, "log has erased records") != 1 {
		t.Errorf("%s: %s\n%s", s, problems, warnings)
	}
	log.removedBefore = timestampOf(5) + 1
	_, problems, warnings = auditOf(t, l, Options{Log: log})
	if problems != "" || strings.Contains(warnings, "erased") {
		t.Error(problems, warnings)
	}
}

// expire deletes what was last written with the windows up to last.
func (l *erasableLake) expire(last int, withManifests bool) {
	for _, m := range l.windows[:last] {
		for _, o := range m.Objects {
			if !o.IsRewritten() {
				delete(l.memStore, o.Key)
			}
		}
		if withManifests && len(m.Erased) == 0 {
			delete(l.memStore, manifestKey(m.K))
		}
	}
}

func TestRewrittenWindowExpiresWithItsSuccessors(t *testing.T) {
	eachLayout(t, func(t *testing.T, layout string) {
		for _, withManifests := range []bool{false, true} {
			for _, names := range []string{"a0 b0", "a3", "a3 b3", "a3 b3 a6 b6", "a0 b0 a6 b6"} {
				l := newErasableLake(layout, 6)
				l.erase(names, func() {})
				l.expire(4, withManifests)
				s, problems, _ := auditOf(t, l, Options{})
				if problems != "" || s.Expired != 4 || s.Records != 12 {
					t.Errorf("%s erased, manifests expire: %t: %s: %s", names, withManifests, s, problems)
				}
				if cat, replay := catOf(t, l), replayOf(t, l); cat[:3] != "a12" || replay[:5] != "0:a12" {
					t.Errorf("cat prints %s, and a replay reads %s", cat, replay)
				}
				expectCounts(t, l, 12, 0, 0)
			}
		}

		l := newErasableLake(layout, 4)
		l.erase("a0 b0", func() {})
		delete(l.memStore, l.windows[2].Objects[0].Key)
		if s, problems, _ := auditOf(t, l, Options{}); s.Expired != 0 || !strings.Contains(problems, "does not exist") {
			t.Errorf("with a deleted object after an ordinary window: %s: %s", s, problems)
		}
	})
}

func TestRewrittenWindowMayOutliveTheLastWindow(t *testing.T) {
	l := newErasableLake("merged", 2)
	l.erase("a0", func() {})
	l.expire(2, true)
	for now, want := range map[string]string{
		"2026-10-05T00:00:00.000000Z": "",
		"2026-10-03T08:00:00.000000Z": "too recently to have expired",
	} {
		log := &pointerLog{
			lineLog:  lineLog{createdAt: lake.FormatTime(firstDay), safeTime: now},
			pointers: map[string]string{"orders": manifestKey(2)},
		}
		if _, problems, _ := auditOf(t, l, Options{Log: log}); (problems == "") != (want == "") ||
			!strings.Contains(problems, want) {
			t.Errorf("at %s: %q", now, problems)
		}
	}
}

func TestVerifyFromReadsOnlyTheRewrittenOldWindows(t *testing.T) {
	l := newErasableLake("merged", 5)
	committed := l.memStore[l.windows[1].Objects[0].Key]
	l.erase("a4", func() {})
	store := &tableLake{memStore: l.memStore, modified: map[string]time.Time{}}
	for _, k := range []uint64{1, 3, 4} {
		store.modified[manifestKey(k)] = firstDay.Time()
	}

	o := Options{From: firstDay + hour}
	if s, problems, _ := auditOf(t, store, o); problems != "" || s.Skipped != 3 || s.Records != 11 {
		t.Errorf("%s: %s", s, problems)
	}
	l.memStore[l.windows[1].Objects[0].Key] = committed
	if _, problems, _ := auditOf(t, store, o); !strings.Contains(problems, "arrived late") {
		t.Errorf("after a late upload: %q", problems)
	}
}

func TestMissingRewrittenWindowHidesOnlyYoungerOnes(t *testing.T) {
	eachLayout(t, func(t *testing.T, layout string) {
		l := newErasableLake(layout, 4)
		l.erase("a0 b0 a3 b3 a6 b6", func() {})
		for _, o := range l.windows[2].Objects {
			delete(l.memStore, o.Key)
		}

		for age, wantExpired := range map[time.Duration]int64{0: 0, time.Hour: 0, 24 * time.Hour: 3} {
			noon := firstDay.Time().Truncate(24 * time.Hour).Add(12 * time.Hour)
			store := &tableLake{memStore: l.memStore, modified: map[string]time.Time{
				manifestKey(1): noon, manifestKey(2): noon, manifestKey(3): noon.Add(-age),
			}}
			s, problems, _ := auditOf(t, store, Options{})
			if s.Expired != wantExpired || strings.Contains(problems, "does not exist") != (wantExpired == 0) {
				t.Errorf("if the missing window was rewritten %s earlier: %s: %s", age, s, problems)
			}
		}
	})
}
