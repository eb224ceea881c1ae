package sinkapi_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// The parsers accept valid entries and reject broken entries. Package commit and the broker both
// use these parsers, so they agree on every entry.
func TestParseEntries(t *testing.T) {
	pointer := func(text string) (string, error) {
		p, err := sinkapi.ParsePointer([]byte(text))
		return fmt.Sprintf("k=%d end=%d", p.K, p.End), err
	}
	start := func(text string) (string, error) {
		at, err := sinkapi.ParseStart([]byte(text))
		if at == record.Beginning {
			return "beginning", err
		}
		return fmt.Sprint(at), err
	}
	intent := func(text string) (string, error) {
		in, err := sinkapi.ParseIntent([]byte(text))
		return strings.TrimSpace(fmt.Sprintf("k=%d [%d, %d) %s", in.K, in.Start, in.End, in.Unknown)), err
	}

	const iso = `"2026-11-29T10:00:00.000005Z"`
	for _, c := range []struct {
		read  func(string) (string, error)
		entry string
		want  string // the result, if the entry is accepted
		err   string // part of the error, if the entry is rejected
	}{
		{pointer, `{"k":7,"tEnd":` + iso + `,"manifest":"m","records":1,"bytes":2,"committedAtMs":3}`,
			"k=7 end=1795946400000005", ""},
		{pointer, `{"k":7,"tEnd":-900,"newer":[1]}`, "k=7 end=-900", ""},
		{pointer, `{"k":7,"tEnd":null}`, "", "tEnd is missing"},
		{pointer, `{"k":7}`, "", "tEnd is missing"},
		{pointer, `{"tEnd":1}`, "", "k is missing"},
		{pointer, `{"K":7,"tEnd":1}`, "", "k is missing"},
		{pointer, `{"k":0,"tEnd":1}`, "", "counted from 1"},
		{pointer, `{"k":-1,"tEnd":1}`, "", "k: "},
		{pointer, `{"k":7,"tEnd":"2026-11-29T10:00:00Z"}`, "", "want YYYY"},
		{pointer, `{"k":7,"tEnd":"2026-11-29T10:00:00.000005+01:00"}`, "", "want YYYY"},
		{pointer, `{"k":7,"tEnd":"soon"}`, "", "want YYYY"},
		{pointer, `{"k":7,"tEnd":1.5}`, "", "tEnd: "},
		{pointer, `{"k":7,"tEnd":1,"records":"many"}`, "", "records: "},
		{pointer, `null`, "", "not a JSON object"},
		{pointer, `nonsense`, "", "not a JSON object"},

		{start, `{"start":"earliest"}`, "beginning", ""},
		{start, `{"start":"latest","t":17}`, "17", ""},
		{start, `{"start":"latest"}`, "", "t is missing"},
		{start, `{"start":"latest","t":null}`, "", "t is missing"},
		{start, `{"start":"earliest","t":17}`, "", "neither"},
		{start, `{"start":"somewhere","t":17}`, "", "neither"},
		{start, `{"t":17}`, "", "start is missing"},
		{start, `[]`, "", "not a JSON object"},

		{intent, `{"k":1,"tStart":2,"tEnd":3,"from":2,"at":"x","format":"jsonl","compression":"zstd","level":3,"layout":"merged","align":"hour",` +
			`"prefix":"p","bucket":"b","endpoint":"e","writer":"w","encoder":"c","key":"f","notBefore":4}`,
			"k=1 [2, 3)", ""},
		{intent, `{"k":1,"tStart":2,"tEnd":3}`, "k=1 [2, 3)", ""},
		{intent, `{"k":1,"tStart":2,"tEnd":3,"dictionary":"d"}`, `k=1 [2, 3) field "dictionary"`, ""},
		{intent, `{"k":1,"tStart":2,"tEnd":3,"Format":"jsonl"}`, `k=1 [2, 3) field "Format"`, ""},
		{intent, `{"k":1,"tStart":2,"tEnd":3,"format":["a","b"]}`, `k=1 [2, 3) the value of field "format"`, ""},
		{intent, `{"k":1,"tStart":2,"tEnd":3,"from":"the beginning"}`, `k=1 [2, 3) the value of field "from"`, ""},
		{intent, `{"k":1,"tStart":null,"tEnd":3}`, "", "tStart is missing"},
		{intent, `{"k":1,"tStart":2}`, "", "tEnd is missing"},
		{intent, `{"k":"one","tStart":2,"tEnd":3}`, "", "k: "},
		{intent, `{"k":1,"tStart":2,"tEnd":3`, "", "not a JSON object"},
		{intent, `17`, "", "not a JSON object"},
	} {
		got, err := c.read(c.entry)
		switch {
		case c.err == "" && (err != nil || got != c.want):
			t.Errorf("%s: %s, %v, want %s", c.entry, got, err, c.want)
		case c.err != "" && (err == nil || !strings.Contains(err.Error(), c.err)):
			t.Errorf("%s: %s, %v, want an error with %q", c.entry, got, err, c.err)
		}
	}
}

// Entries are read back as they were written.
func TestEntriesRoundTrip(t *testing.T) {
	from := record.Micros(5)
	p := sinkapi.Pointer{K: 9, End: 1795946400000005, Manifest: "a&b/9.json", Records: 3, Bytes: 4, CommittedAtMs: 5}
	text, err := p.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if want := `{"k":9,"tEnd":"2026-11-29T10:00:00.000005Z","manifest":"a&b/9.json","records":3,"bytes":4,"committedAtMs":5}`; string(text) != want {
		t.Errorf("%s, want %s", text, want)
	}
	if got, err := sinkapi.ParsePointer(text); err != nil || !reflect.DeepEqual(got, p) {
		t.Errorf("%+v, %v", got, err)
	}

	in := sinkapi.Intent{
		K: 9, Start: 5, End: 7, From: &from, At: "at", Format: "f", Compression: "c", Level: 3, Layout: "l", Align: "a",
		Prefix: "p", Bucket: "b", Endpoint: "e", Writer: "w", Encoder: "n", NotBefore: 8,
	}
	if text, err = sinkapi.MarshalEntry(in); err != nil {
		t.Fatal(err)
	}
	got, err := sinkapi.ParseIntent(text)
	if err != nil || got.From == nil || *got.From != from {
		t.Fatalf("%+v, %v", got, err)
	}
	got.From = in.From
	if !reflect.DeepEqual(got, in) {
		t.Errorf("%+v, want %+v", got, in)
	}

	for _, at := range []record.Micros{record.Beginning, 0, 17} {
		if text, err = sinkapi.MarshalEntry(sinkapi.StartAt(at, 7)); err != nil {
			t.Fatal(err)
		}
		if got, err := sinkapi.ParseStart(text); err != nil || got != at {
			t.Errorf("%s: %d, %v", text, got, err)
		}
	}
}

func TestOnlyTheColumnsOfAnEntryAreSkipped(t *testing.T) {
	const marker = `,"columns":[`
	columns := []typed.LakeColumn{{ID: 6, Column: typed.Column{Name: "a", Path: []string{marker}}}}
	in := sinkapi.Intent{K: 9, End: 7, Prefix: marker, Key: "k", OmitEmpty: true, NotBefore: 8, Columns: columns}
	text, _ := sinkapi.MarshalEntry(in)
	in.Columns = nil
	if got, err := sinkapi.ParseIntentWithoutColumns(text); err != nil || !reflect.DeepEqual(got, in) {
		t.Errorf("%s: %+v, %v", text, got, err)
	}

	p := sinkapi.Pointer{K: 9, End: 7, Manifest: marker, CommittedAtMs: 5, Columns: columns}
	text, _ = p.Encode()
	p.Columns = nil
	if got, err := sinkapi.ParsePointerWithoutColumns(text); err != nil || !reflect.DeepEqual(got, p) {
		t.Errorf("%s: %+v, %v", text, got, err)
	}

	text = []byte(`{"newer":{"a":1,"columns":[]},"k":9,"tEnd":7}`)
	if got, err := sinkapi.ParsePointerWithoutColumns(text); err != nil || got.End != 7 {
		t.Errorf("%s: %+v, %v", text, got, err)
	}
}

// FuzzEntries checks that reading an entry gives a value or an error, never a panic. A pointer or
// an intent keeps its meaning when its bounds are written as numbers.
func FuzzEntries(f *testing.F) {
	f.Add([]byte(`{"k":7,"tEnd":"2026-10-03T06:37:37.501942Z","manifest":"m","records":3,"bytes":9,"committedAtMs":1}`))
	f.Add([]byte(`{"k":7,"tEnd":1791009458377855}`))
	f.Add([]byte(`{"k":-1,"tEnd":null}`))
	f.Add([]byte(`{"k":1,"tStart":2,"tEnd":3,"from":1,"format":"jsonl","notBefore":9,"new":{}}`))
	f.Add([]byte(`{"start":"latest","t":17}`))

	f.Fuzz(func(t *testing.T, text []byte) {
		if p, err := sinkapi.ParsePointer(text); err == nil {
			again, err := sinkapi.ParsePointer(fmt.Appendf(nil, `{"k":%d,"tEnd":%d}`, p.K, p.End))
			if err != nil || again.K != p.K || again.End != p.End {
				t.Errorf("%+v and %+v: %v", p, again, err)
			}
		}

		if in, err := sinkapi.ParseIntent(text); err == nil {
			again, err := sinkapi.ParseIntent(fmt.Appendf(nil, `{"k":%d,"tStart":%d,"tEnd":%d}`,
				in.K, in.Start, in.End))
			if err != nil || again.K != in.K || again.Start != in.Start || again.End != in.End || again.Unknown != "" {
				t.Errorf("%+v and %+v: %v", in, again, err)
			}
		}

		if at, err := sinkapi.ParseStart(text); err == nil {
			entry, err := sinkapi.MarshalEntry(sinkapi.StartAt(at, 7))
			if err != nil {
				t.Fatal(err)
			}
			if again, err := sinkapi.ParseStart(entry); err != nil || (again != at && at != record.Beginning) {
				t.Errorf("%d and %d: %v", at, again, err)
			}
		}
	})
}

func TestColumnNoticesLeaveTheOtherFieldsOfAPointerAlone(t *testing.T) {
	p := sinkapi.Pointer{
		K:             1,
		Columns:       []typed.LakeColumn{{ID: 6}},
		ColumnNotices: []typed.ColumnNotice{{Column: 6, Reason: typed.NoticeMismatch, K: 1, At: 7, Count: 2}},
	}
	value, _ := p.Encode()
	whole, _ := sinkapi.ParsePointer(value)
	short, _ := sinkapi.ParsePointerWithoutColumns(value)
	if !reflect.DeepEqual(whole.ColumnNotices, p.ColumnNotices) || short.WarnedAt != 7 || short.ColumnNotices != nil ||
		strings.Contains(string(value), "warnedAt") {
		t.Errorf("%s gives %+v and %+v", value, whole, short)
	}

	invalid, err := sinkapi.ParsePointer([]byte(`{"k":1,"tEnd":5,"columnNoticeAt":"","columnNotices":[{"id":""}]}`))
	if err != nil || invalid.ColumnNotices != nil {
		t.Errorf("invalid notices give %+v, %v", invalid, err)
	}
}
