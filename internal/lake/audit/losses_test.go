package audit

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"time"

	"queen/internal/lake"
	"queen/stages/record"
)

// testWindow describes a window of the partition p: the offsets of its records, and the ranges of
// offsets that it lists as lost.
type testWindow struct {
	offsets []int64
	lost    [][2]int64
}

// second returns the time n seconds after the start of firstDay.
func second(n int) record.Micros { return firstDay + record.Micros(n)*1e6 }

func testRow(offset int64, ts record.Micros) lake.Row {
	return lake.Row{Partition: "p", Offset: offset, TxID: "tx", TS: ts, Payload: []byte("1")}
}

// addWindows writes the windows of a queue. Window k lasts from second 10k to second 10(k+1). All
// records of a window have the window's start as their timestamp.
func (m memStore) addWindows(t *testing.T, queue, format, layout string, windows ...testWindow) memStore {
	for i, w := range windows {
		manifest := lake.Manifest{
			Sink: "default", Tenant: tenant, Queue: queue, K: uint64(i + 1), Start: second(10 * (i + 1)),
			End: second(10 * (i + 2)), Format: format, Compression: "zstd", Layout: layout,
			CommittedAt: lake.FormatTime(firstDay),
		}
		manifest.Writer = writerOf(t, manifest)
		for _, l := range w.lost {
			manifest.Lost = append(manifest.Lost, lake.LostRange{Partition: "p", From: l[0], To: l[1]})
		}
		if len(w.offsets) > 0 {
			m.addObject(t, &manifest, w.offsets)
		}
		key := fmt.Sprintf("queen/_queen/%s/windows/%010d.json", lake.QueuePath(tenant, queue), manifest.K)
		m[key] = encodeManifest(manifest)
	}
	return m
}

func (m memStore) addObject(t *testing.T, manifest *lake.Manifest, offsets []int64) {
	var rows []lake.Row
	var lines []byte
	for _, offset := range offsets {
		rows = append(rows, testRow(offset, manifest.Start))
		lines = appendLine(lines, testRow(offset, manifest.Start))
	}
	data := packZstd(t, string(lines))
	if manifest.Format == "parquet" {
		data = packParquet(t, "zstd", manifest.Queue, rows)
	}

	o := lake.DataObject{Bytes: int64(len(data)), Records: int64(len(rows))}
	o.SHA256 = fmt.Sprintf("%x", sha256.Sum256(data))
	if manifest.Layout == "per-partition" {
		o.Partition = new("p")
		o.First = &offsets[0]
		o.Last = &offsets[len(offsets)-1]
	}
	o.Key = manifest.ObjectKey("queen", o, lake.Key{Hour: true})
	m[o.Key] = data

	manifest.Objects = []lake.DataObject{o}
	manifest.Records = o.Records
	manifest.Bytes = o.Bytes
	manifest.Partitions = 1
	manifest.MinTS = &manifest.Start
	manifest.MaxTS = &manifest.Start
}

func TestEveryCommandReadsWindowsWithoutObjects(t *testing.T) {
	first := testWindow{offsets: []int64{0, 1, 2}}
	for name, c := range map[string]struct {
		windows       []testWindow
		records, lost int64
	}{
		"the only window":  {[]testWindow{{lost: [][2]int64{{0, 4}}}}, 0, 5},
		"the first window": {[]testWindow{{lost: [][2]int64{{0, 4}}}, {offsets: []int64{5}}}, 1, 5},
		"not even losses":  {[]testWindow{{}, first, {}, {offsets: []int64{3}}, {}}, 4, 0},
		"several incarnations": {
			[]testWindow{first, {lost: [][2]int64{{3, 9}, {0, 4}, {0, 0}}}, {offsets: []int64{1, 2}}}, 5, 13,
		},
		"a new incarnation passes the old one": {
			[]testWindow{first, {lost: [][2]int64{{3, 9}, {0, 6}}}, {offsets: []int64{7}}}, 4, 14,
		},
		"an old tail and new records": {
			[]testWindow{first, {offsets: []int64{0, 1}, lost: [][2]int64{{3, 9}}}, {lost: [][2]int64{{2, 2}}}}, 5, 8,
		},
	} {
		for _, shape := range [][2]string{
			{"jsonl", "merged"}, {"jsonl", "per-partition"}, {"parquet", "merged"}, {"parquet", "per-partition"},
		} {
			m := memStore{}.addWindows(t, "orders", shape[0], shape[1], c.windows...)
			what := fmt.Sprint(name, shape)
			requireRecords(t, m, what, c.records)

			o := lake.Options{Prefix: "queen", Warn: func(p lake.Problem) { t.Errorf("%s: warning %s", what, p) }}
			verified, _ := verify(t, m, Options{Options: o})
			printed, _ := lake.Cat(t.Context(), m, o, lake.Filter{}, io.Discard)
			_, summed, _ := lake.Stats(t.Context(), m, o)
			if verified.Lost != c.lost || printed.Lost != c.lost || summed.Lost != c.lost {
				t.Errorf("%s: verify, cat and stats count %d, %d and %d lost",
					what, verified.Lost, printed.Lost, summed.Lost)
			}

			queues, _, err := lake.Windows(t.Context(), m, o, record.Beginning, math.MaxInt64)
			if err != nil || queues[0].Lost != c.lost || (len(queues[0].Windows) == 0) != (c.records == 0) {
				t.Errorf("%s: windows to replay: %+v, %v", what, queues, err)
			}
		}
	}
}

func TestListShowsWhatAWindowWithoutObjectsLost(t *testing.T) {
	m := memStore{}.addWindows(t, "orders", "jsonl", "merged", testWindow{lost: [][2]int64{{0, 4}, {0, 1}}})
	var out strings.Builder
	if _, err := printList(t.Context(), m, allQueues, &out); err != nil ||
		!strings.HasSuffix(out.String(), " 0 B  7 lost\n") {
		t.Errorf("%v\n%s", err, &out)
	}
}

func TestLossOfAnotherIncarnationExplainsNoGap(t *testing.T) {
	first := testWindow{offsets: []int64{0, 1, 2}}
	for want, windows := range map[string][]testWindow{
		"4 to 5 are missing": {first, {offsets: []int64{0, 1, 2, 3, 6}, lost: [][2]int64{{3, 9}}}},
		"3 to 9 are missing": {first, {lost: [][2]int64{{3, 9}}}, first, {offsets: []int64{10}}},
		"again (duplicate)":  {first, {lost: [][2]int64{{3, 9}}}, {offsets: []int64{1}}},
	} {
		_, problems := verify(t, memStore{}.addWindows(t, "orders", "jsonl", "merged", windows...), Options{})
		if len(problems) != 1 || !strings.Contains(problems[0], want) {
			t.Errorf("want %q: %q", want, problems)
		}
	}
}

// After a change of the prefix, the lake's first window is not window 1. That window may have no
// objects, and list only lost records.
func TestLakeMayBeginWithLaterWindowWithoutObjects(t *testing.T) {
	m := memStore{}.addWindows(t, "orders", "jsonl", "merged", testWindow{}, testWindow{lost: [][2]int64{{3, 9}}})
	delete(m, manifestDir+"0000000001.json")
	warn := func(p lake.Problem) { t.Error(p) }
	if _, problems := verify(t, m, Options{Options: lake.Options{Warn: warn}}); len(problems) > 0 {
		t.Error(problems)
	}
}

func TestTableTakesWindowsWithOnlyLosses(t *testing.T) {
	l := newTableLake(t)
	for _, records := range []bool{false, true, false, false, true} {
		l.commit()
		if k := len(l.windows); !records {
			delete(l.memStore, l.dataKey(k))
			m := &l.windows[k-1]
			*m = lake.Manifest{
				Sink: m.Sink, Tenant: m.Tenant, Queue: m.Queue, K: m.K, Start: m.Start, End: m.End, Format: m.Format,
				Compression: m.Compression, Layout: m.Layout, Writer: m.Writer, CommittedAt: m.CommittedAt,
				Lost: []lake.LostRange{{Partition: "p", From: int64(k - 1), To: int64(k - 1)}},
			}
			l.memStore[l.manifestKey(k)] = encodeManifest(*m)
		}

		l.now = l.now.Add(time.Minute)
		if done, err := l.publisher.Step(t.Context()); !done || err != nil {
			t.Fatalf("publish window %d: %v, %v", len(l.windows), done, err)
		}
		l.gc(0)
		if problems, warnings := l.audit(); problems+warnings != "" {
			t.Fatalf("after window %d: %s%s", len(l.windows), problems, warnings)
		}
	}
}
