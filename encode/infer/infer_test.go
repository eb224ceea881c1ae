package infer_test

import (
	"context"
	"encoding/json"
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
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/rowstest"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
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
	return infer.Window{List: l.list, Read: l.read, Now: 1, Workers: workers}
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

func extend(t testing.TB, schema typed.Schema, payloads ...string) typed.Schema {
	t.Helper()
	next, err := infer.Extend(t.Context(), schema, (&fakeLog{payloads: payloads}).window(1))
	if err = errors.Join(err, typed.CheckLakeColumns(next.Columns)); err != nil {
		t.Fatal(err)
	}
	if old := schema.Columns; len(old) > 0 && !reflect.DeepEqual(next.Columns[:len(old)], old) {
		t.Fatalf("the columns %v became %v", old, next.Columns)
	}
	return next
}

func names(schema typed.Schema) (all []string) {
	for _, c := range schema.Columns {
		all = append(all, c.Name)
	}
	return all
}

func TestNameIsNotMistakenForAnEarlierEscapedName(t *testing.T) {
	got := names(extend(t, typed.Schema{}, `{"a\\u006e":1}`, `{"a\u006e":1}`))
	if !slices.Contains(got, "an") {
		t.Errorf("got the columns %q", got)
	}
}

// TestRules has these commands, which print the columns and the notices that they add:
//
//	window [new]   scans one payload per line; new begins another queue
//	declare [new]  sets the queue option `columns`
//	older          begins a queue with the columns that an earlier build has left
func TestRules(t *testing.T) {
	var schema typed.Schema
	datadriven.RunTest(t, "testdata/rules", func(t *testing.T, d *datadriven.TestData) string {
		if d.HasArg("new") {
			schema = typed.Schema{}
		}

		before := schema
		switch d.Cmd {
		case "declare":
			wanted, err := typed.ParseColumns([]byte(d.Input))
			if err != nil {
				t.Fatal(err)
			}
			schema.Columns = typed.NextColumns(schema.Columns, wanted, 0)
		case "older":
			schema = typed.Schema{}
			return fmt.Sprint(json.Unmarshal([]byte(d.Input), &schema.Columns))
		default:
			schema = extend(t, schema, strings.Split(d.Input, "\n")...)
		}

		var out strings.Builder
		for _, c := range schema.Columns {
			if !slices.ContainsFunc(before.Columns, func(old typed.LakeColumn) bool { return old.ID == c.ID }) {
				fmt.Fprintf(&out, "%s %s%s %s%q\n", c.Name, c.Type, c.Unit, c.From, c.Path)
			}
		}
		for _, n := range schema.Notices {
			isSame := func(old typed.Notice) bool { return reflect.DeepEqual(old, n) }
			if !slices.ContainsFunc(before.Notices, isSame) {
				fmt.Fprintf(&out, "%s: %q %s\n", n.Reason, n.Path, n.Columns)
			}
		}
		return out.String()
	})
}

// letters returns a name without digits for each number.
func letters(n int) string {
	return strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(n))
}

// object returns an object with the fields prefix+letters(first) and so on.
func object(prefix string, first, count int) string {
	var fields []string
	for n := range count {
		fields = append(fields, fmt.Sprintf(`"%s%s":1`, prefix, letters(first+n)))
	}
	return "{" + strings.Join(fields, ",") + "}"
}

func TestFullListsFitAndAnnounceNothingTwice(t *testing.T) {
	rounds.Slow(t)
	for _, prefix := range []string{"m", strings.Repeat("я", 60)} {
		schema := extend(t, typed.Schema{}, object(prefix, 0, 900))
		columns, _ := sinkapi.MarshalEntry(schema.Columns)
		notices, _ := sinkapi.MarshalEntry(schema.Notices)
		if len(columns) > typed.MaxColumnBytes || len(notices) > typed.MaxNoticeBytes+1 ||
			len(schema.Columns) < 100 || schema.Notices[len(schema.Notices)-1].Reason != typed.NoticeMore {
			t.Errorf("%d columns have %d bytes, and the notices are %s", len(schema.Columns), len(columns), notices)
		}

		later := (&fakeLog{payloads: []string{object(prefix, 0, 1000), `{"` + prefix + `a":"x"}`}}).window(1)
		later.Now = 2
		schema, err := infer.Extend(t.Context(), schema, later)
		fresh := slices.DeleteFunc(schema.Notices, func(n typed.Notice) bool { return n.At == 1 })
		if err != nil || len(fresh) != 1 || fresh[0].Path[0] != prefix+"a" {
			t.Errorf("the new notices are %v (%v), want only the field that has changed its type", fresh, err)
		}
	}
}

func TestNewSplitIsAnnouncedEvenIfTheNoticesAreFull(t *testing.T) {
	schema := extend(t, typed.Schema{}, object("m", 0, 120), `{"total":1}`)
	schema = extend(t, schema, strings.ReplaceAll(object("m", 0, 120), "1", `""`))
	if first := extend(t, schema, `{"total":"n/a"}`).Notices[0]; first.Path[0] != "total" {
		t.Errorf("the first notice is %v", first)
	}
}

func TestNumbersAfterAPlaceholderGetTheirOwnColumn(t *testing.T) {
	schema := extend(t, typed.Schema{}, `{"total":"n/a","id":"a","title":"Alien"}`)
	schema = extend(t, schema, append(slices.Repeat([]string{`{"total":9,"id":1}`}, 10), `{"title":300}`)...)
	if got := fmt.Sprint(names(schema), len(schema.Notices)); got != "[total id title total_double] 1" {
		t.Errorf("got %s", got)
	}

	schema = extend(t, typed.Schema{}, slices.Repeat([]string{`{"tip":"","zip":"SW1A"}`, `{"zip":7}`}, 10)...)
	if got := fmt.Sprint(names(schema)); got != "[tip zip zip_double]" {
		t.Errorf("got %s", got)
	}

	schema = extend(t, typed.Schema{}, append(slices.Repeat([]string{`{"tip":""}`}, 200), `{"tip":9}`)...)
	if got := fmt.Sprint(names(schema)); got != "[tip tip_string]" {
		t.Errorf("got %s", got)
	}
}

func TestTimesWithACommaGetAColumnThatHoldsThem(t *testing.T) {
	const point, comma = `{"at":"2026-01-12T09:00:00.5Z"}`, `{"at":"2026-01-12T09:00:00,123456789+00:00"}`
	limited := typed.Schema{MaxRules: typed.HoldsJSON}
	older := extend(t, limited, point)
	older.MaxRules = typed.LatestRules

	for name, c := range map[string]struct {
		schema   typed.Schema
		payloads []string
		want     string // the name, the type and the rules of each column, and then the notices
	}{
		"a new field":   {payloads: []string{comma}, want: "at timestamptz 4"},
		"both signs":    {payloads: []string{point, comma}, want: "at timestamptz 4"},
		"also text":     {payloads: []string{comma, `{"at":"soon"}`}, want: "at string 3"},
		"no offset":     {payloads: []string{`{"at":"2026-01-12 09:00:00,123"}`}, want: "at string 3"},
		"limited rules": {schema: limited, payloads: []string{point, comma}, want: "at string 3"},
		"a new column": {
			schema: extend(t, typed.Schema{}, point), payloads: []string{comma}, want: "at timestamptz 4",
		},
		"an older column": {
			schema: older, payloads: []string{comma, point}, want: "at timestamptz 3, at_string string 3, split",
		},
	} {
		schema := extend(t, c.schema, c.payloads...)
		var got []string
		for _, column := range schema.Columns {
			got = append(got, fmt.Sprintf("%s %s %d", column.Name, column.Type, column.Rules()))
		}
		for _, n := range schema.Notices {
			got = append(got, string(n.Reason))
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s: got %q, want %s", name, got, c.want)
		}
	}
}

func TestCommonFieldsAtTheTopComeFirst(t *testing.T) {
	schema := extend(t, typed.Schema{}, `{"o":{"x":1}}`, `{"o":{"x":1}}`, object("once", 0, 256), `{"a":1}`, `{"a":1}`)
	if all := names(schema); len(all) != 256 || !slices.Contains(all, "a") || slices.Contains(all, "o__x") {
		t.Errorf("the columns are %v", all)
	}
}

func TestJSONColumnsGetRoomLast(t *testing.T) {
	const common = `{"items":[1],"m":{"17":1}}`
	schema := extend(t, typed.Schema{}, common, common, object("once", 0, 254), `{"o":{"x":1}}`)
	if all := names(schema); !slices.Contains(all, "o__x") || !slices.Contains(all, "items") || len(all) != 256 {
		t.Errorf("the columns are %v", all)
	}
	if got := fmt.Sprint(schema.Notices); got != "[{[m] names []  1 262} {[m] limit [] string 1 0}]" {
		t.Errorf("the notices are %s", got)
	}
}

// Without a notice, sum("Limit") would add up the other field.
func TestFieldWithoutRoomWhoseNameIsTakenIsNamedFirst(t *testing.T) {
	schema := extend(t, typed.Schema{}, `{"limit":1}`, object("m", 0, 900))
	schema = extend(t, schema, `{"Limit":2,"hour":3}`)
	if got := fmt.Sprint(schema.Notices[:2]); got != "[{[Limit] hidden [] double 1 0} {[hour] hidden [] double 1 0}]" {
		t.Fatalf("the first notices are %s", got)
	}

	advised := infer.ColumnFor(schema.Notices[0], schema.Columns)
	schema.Columns = typed.NextColumns(schema.Columns, []typed.Column{advised}, 0)
	if first := extend(t, schema, `{"Limit":2}`).Notices[0]; first.Path[0] != "hour" {
		t.Errorf("after adding %v, the first notice is %v", advised, first)
	}

	texts := strings.ReplaceAll(object("t", 0, 127), "1", `"a"`) // so that the payload is no map
	schema = extend(t, typed.Schema{}, `{"limit":1}`, object("m", 0, 127), texts)
	schema = extend(t, schema, `{"a":1,"Limit":2}`, `{"a":1}`)
	if last := schema.Columns[255].Name; last != "Limit_2" {
		t.Errorf("the last room went to %s", last)
	}
}

func TestArraysFromBeforeAnUpgradeAreAnnouncedWithTheirColumn(t *testing.T) {
	old := typed.Schema{Notices: []typed.Notice{{Path: []string{"items"}, Reason: "array", At: 5}}}
	schema := extend(t, old, `{"total":1}`)
	if len(schema.Warnings()) > 0 {
		t.Errorf("without a column, the warnings are %v", schema.Warnings())
	}

	schema = extend(t, schema, `{"items":[1]}`)
	if got := fmt.Sprint(schema.Notices); got != "[{[items] split [items]  1 0}]" {
		t.Errorf("the notices are %s", got)
	}
}

func TestDeclaredColumnDisplacesTheNewestAutomaticOneAndSettlesItsNotice(t *testing.T) {
	schema := extend(t, extend(t, typed.Schema{}, object("m", 0, 256)), `{"mine":"x"}`)
	wanted := []typed.Column{schema.Columns[0].Column, {Name: "mine", Type: typed.String, Path: []string{"mine"}}}
	next := typed.NextColumns(schema.Columns, wanted, 0)
	if !reflect.DeepEqual(next[:255], schema.Columns[:255]) || next[255].Name != "mine" || next[255].ID != 262 {
		t.Errorf("the columns are %v", next)
	}

	after := extend(t, typed.Schema{Columns: next, Notices: schema.Notices}, `{}`)
	if len(schema.Notices) != 1 || len(after.Notices) != 0 {
		t.Errorf("the notices %v became %v", schema.Notices, after.Notices)
	}
}

func TestKeysOfAMapGetNoColumnsNowOrLater(t *testing.T) {
	var payloads []string
	for n := range 5000 {
		payloads = append(payloads, fmt.Sprintf(`{"scores":{"best":1,"k%s":2},"at%s":3}`, letters(n), letters(n%200)))
	}
	schema := extend(t, typed.Schema{}, append(payloads, `{"late":{"x":1}}`)...)
	all := names(schema)
	if !slices.Equal(all, []string{"scores", "scores__best", "late__x"}) {
		t.Errorf("the columns are %v", all)
	}

	if later := extend(t, schema, `{"scores":`+object("k", 100, 2)+`}`); len(later.Columns) > len(all) {
		t.Errorf("these columns lack earlier values: %v", names(later)[len(all):])
	}
}

func TestEventsWithAnObjectForEachKindAreNoMap(t *testing.T) {
	var schema typed.Schema
	for kind := range 10 {
		schema = extend(t, schema, fmt.Sprintf(`{"%s":%s}`, letters(kind), object("f", 15*kind, 20)))
	}
	if len(schema.Columns) != 200 {
		t.Errorf("%d columns, and the notices %v", len(schema.Columns), schema.Notices)
	}
}

func TestCommonNestedFieldsComeFirstAtAnyLevel(t *testing.T) {
	const common = `{"a":{"b":{"c":1}}}`
	all := names(extend(t, typed.Schema{}, object("m", 0, 255), `{"o":{"x":1}}`, common, common))
	if !slices.Contains(all, "a__b__c") {
		t.Errorf("the columns are %v", all)
	}
}

func TestOneMapDoesNotUseUpTheColumnsOverManyWindows(t *testing.T) {
	rounds.Slow(t)
	for name, c := range map[string]struct {
		most    int
		payload func(window int) string
	}{
		"one key":    {64, func(n int) string { return `{"m":` + object("k", n, 1) + `}` }},
		"many keys":  {192, func(n int) string { return `{"m":` + object("k", 100*n, 100) + `}` }},
		"growing":    {192, func(n int) string { return `{"m":` + object("k", 0, 5*n) + `}` }},
		"objects":    {64, func(n int) string { return fmt.Sprintf(`{"m":{"k%s":%s}}`, letters(n), object("f", 0, 5)) }},
		"arrays":     {64, func(n int) string { return fmt.Sprintf(`{"m":{"k%s":[1]}}`, letters(n)) }},
		"at the top": {128, func(n int) string { return object("k", 5*n, 5) }},
		"mixed": {192, func(n int) string {
			return fmt.Sprintf(`{"m":{"a%[1]s":1,"b%[1]s":"x","c%[1]s":true,"d%[1]s":2,"e%[1]s":"y"}}`, letters(n))
		}},
	} {
		var schema typed.Schema
		for window := range 70 {
			schema = extend(t, schema, c.payload(window))
		}
		keys := slices.DeleteFunc(names(schema), func(name string) bool { return name == "m" })
		if hasMap := len(keys) < len(schema.Columns); hasMap == (name == "at the top") {
			t.Errorf("%s: a nested map must have a column, and the payload none: %v", name, names(schema))
		}
		if len(keys) > c.most || len(schema.Notices) != 1 || schema.Notices[0].Reason != typed.NoticeKeys {
			t.Errorf("%s: %d columns, and the notices %v", name, len(schema.Columns), schema.Notices)
		}
		if !slices.Contains(names(extend(t, schema, `{"status":"paid"}`)), "status") {
			t.Errorf("%s: a later field got no column", name)
		}
	}
}

func TestNamesThatLookLikeDataGetNoColumn(t *testing.T) {
	data := "17 2026-01-12 10.0.0.1 ada@example.com https://example.com u123456 U02AB4C6D 3.5 " +
		"f47ac10b-58cc-4372-a567-0e02b2c3d479 2026-01-12T10:00:00Z"
	fields := "sha256 status_200 sales_2026 ec2_x86_64 iso27001 customfield_10001 @type 2fa T T1 x1y2"
	for want, list := range []string{data, fields} {
		for name := range strings.FieldsSeq(list) {
			if got := names(extend(t, typed.Schema{}, `{"`+name+`":1}`)); len(got) != want {
				t.Errorf("%s got the columns %v", name, got)
			}
		}
	}
}

func manyFields() (payloads []string) {
	for n := range 300 {
		payloads = append(payloads, fmt.Sprintf(`{"m%s":%d,"o":{"n%s":"x"}}`, letters(n%50), n, letters(n*n%29)))
	}
	return payloads
}

func TestColumnsDoNotDependOnTheWorkers(t *testing.T) {
	log := &fakeLog{payloads: manyFields(), weight: 300 << 10}
	want := extend(t, typed.Schema{}, log.payloads...)
	for _, workers := range []int{1, 2, 7} {
		got, err := infer.Extend(t.Context(), typed.Schema{}, log.window(workers))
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
	got, err := infer.Extend(t.Context(), typed.Schema{}, log.window(1))
	want := strings.Fields("mba mbb mg mh mi mj")
	if found := slices.Sorted(slices.Values(names(got))); err != nil || !slices.Equal(found, want) {
		t.Errorf("found %v (%v), want %v", found, err, want)
	}
}

func TestUnreadableRecordFailsTheScan(t *testing.T) {
	log := &fakeLog{payloads: manyFields(), weight: 300 << 10, onRead: func(position int) error {
		if position == 100 {
			return record.ErrCorrupt
		}
		return nil
	}}
	if _, err := infer.Extend(t.Context(), typed.Schema{}, log.window(2)); !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("got %v", err)
	}
}

// Each payload has more of the longest names than a survey tracks, and all names differ.
func TestScanStaysWithinOverhead(t *testing.T) {
	rounds.Slow(t)
	const workers = 2
	log := &fakeLog{weight: 2 << 20}
	long := strings.Repeat("x", 120)
	for n := range 8 {
		var fields []string
		nested := strings.ReplaceAll(object(long, n*100, 3), "1", object(long, 0, 1))
		for i := range 1100 {
			fields = append(fields, fmt.Sprintf(`"%s%s":%s`, long, letters(n*10_000+i), nested))
		}
		log.payloads = append(log.payloads, "{"+strings.Join(fields, ",")+"}")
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

	if _, err := infer.Extend(t.Context(), typed.Schema{}, log.window(workers)); err != nil {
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

// Whatever two windows have, the columns are valid, and a further scan adds none.
func FuzzExtend(f *testing.F) {
	f.Add(`{"a":1,"A":"x","a":true,"o":{"id":9007199254740993,"":1.5},"ts":"2026-01-12T10:00:00Z"}`, `{"a":"7"}`)
	f.Add(record.EnvelopePrefix+`1,"value":{"kafka_timestamp":1,"\u0000":2,"\ud800":3}}`, `{"value":1}`)
	f.Add(`{"a":[],"m":{"17":1,"k":[1]},"o":{"p":{"q":{"r":1}}}}`, `{"a":1,"m":2,"o":[{}]}`)
	f.Fuzz(func(t *testing.T, first, second string) {
		_, err1 := jsontext.Scan([]byte(first))
		_, err2 := jsontext.Scan([]byte(second))
		if err1 != nil || err2 != nil {
			return
		}

		schema := extend(t, extend(t, typed.Schema{}, first), first, second)
		if again := extend(t, schema, first, second); len(again.Columns) != len(schema.Columns) {
			t.Errorf("a further scan has made %v of %v", names(again), names(schema))
		}
	})
}

// The last column of a field holds each of its values, in whatever windows they come. The exception is the
// long beside a double, which is there only for the integers that the double rounds.
func TestOneColumnHoldsAllValuesOfAField(t *testing.T) {
	rounds.Slow(t)
	values := strings.Fields(`true "true" 7 "7" 7.0 0.5 9007199254740993 18446744073709551615 1e400 "a" ` +
		`"2026-01-12T10:00:00Z" "2026-01-12T10:00:00,5Z" [1]`)
	n := len(values)
	for i := range 4 * n * n * n {
		name, cut := []string{"total", "id"}[i%2], 1+i/2%2
		var payloads []string
		for _, at := range []int{i / 4, i / 4 / n, i / 4 / n / n} {
			payloads = append(payloads, fmt.Sprintf(`{%q:%s}`, name, values[at%n]))
		}

		schema := extend(t, extend(t, typed.Schema{}, payloads[:cut]...), payloads[cut:]...)
		last := schema.Columns[len(schema.Columns)-1:]
		if len(schema.Notices) == 0 || last[0].Type == typed.Long {
			last = schema.Columns[:1]
		}
		for _, payload := range payloads {
			if extract.New(last).Extract([]byte(payload))[0].State != extract.Present {
				t.Fatalf("%v, cut at %d: %s of %v lacks %s", payloads, cut, last[0].Name, names(schema), payload)
			}
		}
	}
}
