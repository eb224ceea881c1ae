package sinkapi_test

import (
	"strings"
	"testing"

	"queen/stages/sinkapi"
)

func TestTotalsSayFromWhichWindowTheyCount(t *testing.T) {
	const here, elsewhere = `"endpoint":"e","lake":"s3://b/p"`, `"endpoint":"e","lake":"s3://old/p"`
	for name, c := range map[string]struct {
		series string
		want   sinkapi.Totals
	}{
		"the whole lake": {`{` + here + `,"first":1,"records":50,"bytes":900,"bytesFirst":1}`,
			sinkapi.Totals{Records: 50, Bytes: 900}},
		"a build that did not count bytes": {`{` + here + `,"first":1,"records":50}`,
			sinkapi.Totals{Records: 50, Bytes: 70, BytesSince: 9}},
		"windows since such a build": {`{` + here + `,"first":1,"records":50,"bytes":200,"bytesFirst":7}`,
			sinkapi.Totals{Records: 50, Bytes: 200, BytesSince: 7}},
		"no series": {`{}`, sinkapi.Totals{RecordsSince: 10, BytesSince: 10}},
		"moved": {`{` + elsewhere + `,"first":1,"records":50,"bytes":900,"bytesFirst":1}`,
			sinkapi.Totals{RecordsSince: 10, BytesSince: 10}},
		"resumed": {`{` + here + `,"first":8,"records":6,"bytes":140,"bytesFirst":8,"origin":"resume"}`,
			sinkapi.Totals{Records: 6, Bytes: 140, RecordsSince: 8, BytesSince: 8}},
		"waiting for an empty lake": {`{` + here + `,"first":10,"origin":"remirror"},"paused":true`,
			sinkapi.Totals{RecordsSince: 10, BytesSince: 10}},
		"emptied": {`{` + here + `,"first":10,"origin":"remirror"}`, sinkapi.Totals{}},
		"mirrored again": {`{` + here + `,"first":8,"records":6,"bytes":140,"bytesFirst":8,"origin":"remirror"}`,
			sinkapi.Totals{Records: 6, Bytes: 140}},
	} {
		p, err := sinkapi.ParsePointer([]byte(`{"k":9,"tEnd":1,"records":3,"bytes":70,"series":` + c.series + `}`))
		if got := p.TotalsIn(sinkapi.NewLocation("e", "b", "p")); err != nil || got != c.want {
			t.Errorf("%s: %+v, %v; want %+v", name, got, err, c.want)
		}
	}
}

// Apply writes such a series, so its encoding must not differ between the builds of one cluster.
func TestSeriesWithoutWindowsKeepsItsEncoding(t *testing.T) {
	p := sinkapi.Pointer{K: 9, End: 1}
	p.Series = p.NextSeries(sinkapi.NewLocation("e", "b", "p"), sinkapi.OriginRemirror)
	const want = `"series":{"endpoint":"e","lake":"s3://b/p","first":10,"from":1,"records":0,"origin":"remirror"}`
	if text, err := p.Encode(); err != nil || !strings.Contains(string(text), want) {
		t.Errorf("%s, %v", text, err)
	}
}
