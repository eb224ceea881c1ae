package infer_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/datadriven"

	"queen/encode/extract"
	"queen/encode/infer"
	"queen/encode/parquet"
	"queen/internal/base/jsontext"
	"queen/internal/testutil/heaptest"
	"queen/internal/testutil/rowstest"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// fakeLog has one append for each payload. Retention has removed the appends before start.
type fakeLog struct {
	payloads []string
	weight   int32                    // of each append
	onRead   func(position int) error // may be nil

	mu    sync.Mutex
	start int
}

func (l *fakeLog) window(workers int) infer.Window {
	return infer.Window{List: l.list, Read: l.read, Workers: workers}
}

func (l *fakeLog) list(context.Context) (list record.Listing, _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := l.start; i < len(l.payloads); i++ {
		list.Appends = append(list.Appends, record.Append{Seg: uint32(i / 7), Off: uint32(i), Weight: l.weight})
	}
	return list, nil
}

func (l *fakeLog) read(
	_ context.Context, _ *record.Listing, appends []record.Append, into func(int, record.Body) error,
) error {
	for i, a := range appends {
		if l.onRead != nil {
			if err := l.onRead(int(a.Off)); err != nil {
				return err
			}
		}
		if err := into(i, rowstest.Append{All: []record.Record{{Payload: []byte(l.payloads[a.Off])}}}); err != nil {
			return err
		}
	}
	return nil
}

func extend(t testing.TB, schema sinkapi.Schema, payloads ...string) sinkapi.Schema {
	t.Helper()
	next, err := infer.Extend(t.Context(), schema, (&fakeLog{payloads: payloads}).window(1))
	if err = errors.Join(err, sinkapi.CheckLakeColumns(next.Columns)); err != nil {
		t.Fatal(err)
	}
	if old := schema.Columns; len(old) > 0 && !reflect.DeepEqual(next.Columns[:len(old)], old) {
		t.Fatalf("the columns %v became %v", old, next.Columns)
	}
	return next
}

func names(schema sinkapi.Schema) (all []string) {
	for _, c := range schema.Columns {
		all = append(all, c.Name)
	}
	return all
}

// TestRules has these commands, which print the columns and the members that they add:
//
//	window [new]   scans one payload per line; new begins another queue
//	declare        sets the queue option `columns`
func TestRules(t *testing.T) {
	var schema sinkapi.Schema
	datadriven.RunTest(t, "testdata/rules", func(t *testing.T, d *datadriven.TestData) string {
		if d.HasArg("new") {
			schema = sinkapi.Schema{}
		}
		before := schema
		if d.Cmd == "declare" {
			wanted, err := sinkapi.ParseColumns([]byte(d.Input))
			if err != nil {
				t.Fatal(err)
			}
			schema.Columns = sinkapi.NextColumns(schema.Columns, wanted, 0)
		} else {
			schema = extend(t, schema, strings.Split(d.Input, "\n")...)
		}
		var out strings.Builder
		for _, c := range schema.Columns {
			if !slices.ContainsFunc(before.Columns, func(old sinkapi.LakeColumn) bool { return old.ID == c.ID }) {
				fmt.Fprintf(&out, "%s %s%s %q\n", c.Name, c.Type, c.Unit, c.Path)
			}
		}
		for _, m := range schema.LeftOut[:len(schema.LeftOut)-len(before.LeftOut)] {
			fmt.Fprintf(&out, "left out: %s %q\n", m.Reason, m.Path)
		}
		return out.String()
	})
}

// letters returns a name without digits for each number.
func letters(n int) string {
	return strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(n))
}

// object returns an object with the members prefix+letters(first) and so on.
func object(prefix string, first, count int) string {
	var members []string
	for n := range count {
		members = append(members, fmt.Sprintf(`"%s%s":1`, prefix, letters(first+n)))
	}
	return "{" + strings.Join(members, ",") + "}"
}

func TestNestedMembersLeaveRoomForLaterOnes(t *testing.T) {
	for _, format := range []string{"%s", record.EnvelopePrefix + `1,"value":%s}`} {
		var schema sinkapi.Schema
		for first := 0; first < 60; first += 20 {
			schema = extend(t, schema, fmt.Sprintf(format, `{"o":`+object("n", first, 20)+"}"))
		}
		nested := slices.DeleteFunc(names(schema), func(name string) bool { return !strings.HasPrefix(name, "o_") })
		if len(nested) != 32 || schema.LeftOut[0].Reason != sinkapi.LeftOutNestedLimit {
			t.Errorf("%d nested columns, and left out %v", len(nested), schema.LeftOut)
		}
		schema = extend(t, schema, fmt.Sprintf(format, object("top", 0, 60)))
		if len(schema.Columns) != sinkapi.MaxColumns || len(schema.LeftOut) != sinkapi.MaxLeftOut {
			t.Errorf("%d columns, and %d members left out", len(schema.Columns), len(schema.LeftOut))
		}
	}
}

func TestCommonMembersAtTheTopComeFirst(t *testing.T) {
	schema := extend(t, sinkapi.Schema{}, `{"o":{"x":1}}`, `{"o":{"x":1}}`, object("once", 0, 64), `{"a":1}`, `{"a":1}`)
	if all := names(schema); !slices.Contains(all, "a") || slices.Contains(all, "o_x") {
		t.Errorf("the columns are %v", all)
	}
}

func TestLargeObjectLeavesColumnsForTheNext(t *testing.T) {
	schema := extend(t, sinkapi.Schema{}, `{"large":`+object("m", 0, 40)+`,"payment":{"id":1,"total":2}}`)
	if all := names(schema); len(all) != 32 || !slices.Equal(all[30:], []string{"payment_id", "payment_total"}) {
		t.Errorf("the columns are %v", all)
	}
}

func TestDeclaredColumnDisplacesTheNewestAutomaticOne(t *testing.T) {
	schema := extend(t, sinkapi.Schema{}, object("m", 0, 64))
	first := schema.Columns[0].Column
	wanted := []sinkapi.Column{first, {Name: "mine", Type: sinkapi.Long, Path: []string{"mine"}}}
	next := sinkapi.NextColumns(schema.Columns, wanted, 0)
	if !reflect.DeepEqual(next[:63], schema.Columns[:63]) || next[63].Name != "mine" || next[63].ID != 70 {
		t.Errorf("the columns are %v", next)
	}
}

func TestKeysOfAMapGetNoColumns(t *testing.T) {
	var payloads []string
	for n := range 5000 {
		payloads = append(payloads, fmt.Sprintf(`{"scores":{"best":1,"%s":2},"at_%s":3}`, letters(n), letters(n%100)))
	}
	schema := extend(t, sinkapi.Schema{}, append(payloads, `{"late":{"x":1}}`)...)
	keys := []sinkapi.LeftOut{{Path: []string{"scores"}, Reason: sinkapi.LeftOutKeys}, {Reason: sinkapi.LeftOutKeys}}
	if !slices.Equal(names(schema), []string{"scores_best", "late_x"}) || !reflect.DeepEqual(schema.LeftOut, keys) {
		t.Errorf("the columns are %v, and left out are %v", names(schema), schema.LeftOut)
	}
}

func TestNamesThatLookLikeData(t *testing.T) {
	data := "17 2026-01-12 10.0.0.1 ada@example.com https://example.com user_123 user-4711 u12345 U02AB4C6D 3.5 " +
		"f47ac10b-58cc-4372-a567-0e02b2c3d479 2026-01-12T10:00:00Z"
	for want, list := range map[bool]string{true: data, false: "sha256 address_2 p999 iso8601 @type 2fa T x1y2"} {
		for name := range strings.FieldsSeq(list) {
			if infer.LooksLikeData([]byte(name)) != want {
				t.Errorf("LooksLikeData(%q) is not %v", name, want)
			}
		}
	}
}

func manyMembers() (payloads []string) {
	for n := range 300 {
		payloads = append(payloads, fmt.Sprintf(`{"m%s":%d,"o":{"n%s":"x"}}`, letters(n%50), n, letters(n*n%29)))
	}
	return payloads
}

func TestColumnsDoNotDependOnTheWorkers(t *testing.T) {
	log := &fakeLog{payloads: manyMembers(), weight: 300 << 10}
	want := extend(t, sinkapi.Schema{}, log.payloads...)
	for _, workers := range []int{1, 2, 7} {
		got, err := infer.Extend(t.Context(), sinkapi.Schema{}, log.window(workers))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%d workers found %v (%v), want %v", workers, names(got), err, names(want))
		}
	}
}

func TestRecordsThatRetentionRemovesAreSkipped(t *testing.T) {
	log := &fakeLog{weight: 512 << 10} // a task has four appends
	for n := range 12 {
		log.payloads = append(log.payloads, object("m", n, 1))
	}
	// Retention stays just ahead of the scan, and stops in the middle of a task.
	log.onRead = func(position int) error {
		if position >= 6 {
			return nil
		}
		log.start = max(log.start, position+1)
		return record.ErrStaleRef
	}
	got, err := infer.Extend(t.Context(), sinkapi.Schema{}, log.window(1))
	want := strings.Fields("mba mbb mg mh mi mj")
	if found := slices.Sorted(slices.Values(names(got))); err != nil || !slices.Equal(found, want) {
		t.Errorf("found %v (%v), want %v", found, err, want)
	}
}

func TestUnreadableRecordFailsTheScan(t *testing.T) {
	log := &fakeLog{payloads: manyMembers(), weight: 300 << 10, onRead: func(position int) error {
		if position == 100 {
			return record.ErrCorrupt
		}
		return nil
	}}
	if _, err := infer.Extend(t.Context(), sinkapi.Schema{}, log.window(2)); !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("got %v", err)
	}
}

// Each payload has more of the longest names than a survey tracks, and all names differ.
func TestScanStaysWithinOverhead(t *testing.T) {
	const workers = 2
	log := &fakeLog{weight: 2 << 20}
	long := strings.Repeat("x", 120)
	for n := range 8 {
		var members []string
		for i := range 1100 {
			members = append(members, fmt.Sprintf(`"%s%s":%s`, long, letters(n*10_000+i), object(long, n*100, 4)))
		}
		log.payloads = append(log.payloads, "{"+strings.Join(members, ",")+"}")
	}
	before := heaptest.Live()
	var mu sync.Mutex
	var peak int64
	log.onRead = func(int) error {
		mu.Lock()
		defer mu.Unlock()
		peak = max(peak, heaptest.Live()-before)
		return nil
	}
	if _, err := infer.Extend(t.Context(), sinkapi.Schema{}, log.window(workers)); err != nil {
		t.Fatal(err)
	}
	if peak < 1<<20 || peak > infer.Memory(workers) {
		t.Errorf("the scan took %d bytes, and the bound is %d", peak, infer.Memory(workers))
	}
	for _, format := range parquet.List() {
		for workers := 1; workers <= 64; workers++ {
			if infer.Memory(workers) > format.Memory(workers) {
				t.Fatalf("with %d workers, a scan needs more than the memory of the encoder", workers)
			}
		}
	}
}

// Whatever a payload has, the columns are valid, a second scan adds none, and each column gets a value.
func FuzzExtend(f *testing.F) {
	f.Add(`{"a":1,"A":"x","a":true,"o":{"id":9007199254740993,"":1.5},"ts":"2026-01-12T10:00:00Z"}`)
	f.Add(record.EnvelopePrefix + `1,"value":{"kafka_timestamp":1,"\u0000":2,"\ud800":3}}`)
	f.Fuzz(func(t *testing.T, payload string) {
		if _, err := jsontext.Scan([]byte(payload)); err != nil {
			return
		}
		schema := extend(t, sinkapi.Schema{}, payload)
		if again := extend(t, schema, payload); len(again.Columns) != len(schema.Columns) {
			t.Errorf("a second scan has made %v of %v", names(again), names(schema))
		}
		for i, v := range extract.New(schema.Columns).Extract([]byte(payload)) {
			if v.State == extract.Missing {
				t.Errorf("the payload has no value for %v", schema.Columns[i])
			}
		}
	})
}
