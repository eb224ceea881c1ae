package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/internal/lake/parquetfile"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/typed"
)

// cellOf converts a value in the browser back to the cell of a Parquet file.
func cellOf(t *testing.T, v protocol.ColumnValue, columnType typed.ColumnType) parquetfile.Cell {
	t.Helper()
	if v.Text == nil {
		return parquetfile.Cell{}
	}

	text := string(*v.Text)
	cell := parquetfile.Cell{Present: true}
	var err error
	switch columnType {
	case typed.String:
		cell.Text = []byte(text)
	case typed.Long:
		var n int64
		n, err = strconv.ParseInt(text, 10, 64)
		cell.Bits = uint64(n)
	case typed.Double:
		var f float64
		f, err = strconv.ParseFloat(text, 64)
		cell.Bits = math.Float64bits(f)
	case typed.Boolean:
		cell.Bits = map[string]uint64{"true": 1}[text]
	case typed.Timestamp:
		var ts record.Micros
		ts, err = record.ParseISO(text)
		cell.Bits = uint64(ts)
	}
	if err != nil {
		t.Fatal(err)
	}
	return cell
}

func TestBrowserShowsTheValuesOfTheParquetFile(t *testing.T) {
	f := newHealthFixture(t)
	f.restart(f.sink("QUEEN_ENCRYPTION_KEY=" + strings.Repeat("ab", 32))...)
	f.call(200, "POST", "/api/v1/configure", `{"queue":"orders","options":{"encryptionEnabled":true,"columns":[
		{"name":"l","type":"long"},{"name":"d","type":"double"},{"name":"s","type":"string","path":["o","s"]},
		{"name":"b","type":"boolean"},{"name":"t","type":"timestamptz","unit":"ms"}]}}`)

	payloads := []string{
		`{"l":9223372036854775807,"d":0.30000000000000004,"o":{"s":"K\u00f6ln\n"},"b":true,"t":1768208400123}`,
		`{"l":-9007199254740993,"l":1,"d":-0,"o":{"s":""},"b":false,"t":"2026-01-12 10:00:00.5+01"}`,
		`{"pad":"` + strings.Repeat("x", 20_000) + `","l":null,"d":9007199254740993,"t":-1}`,
		`{"l":5.5,"d":1e999,"o":{"s":"cut \ud83d"},"b":1,"t":"2026-01-12"}`,
		`[1]`,
	}
	const item = `{"queue":"orders","payload":`
	f.call(201, "POST", "/api/v1/push", `{"items":[`+item+strings.Join(payloads, "},"+item)+`}]}`)

	browse := func() (page protocol.BrowseResponse) {
		t.Helper()
		text := f.call(200, "GET", protocol.ConsolePath+"messages?queue=orders&order=oldest", "")
		if err := json.Unmarshal([]byte(text), &page); err != nil {
			t.Fatal(err)
		}
		return page
	}
	page := browse()

	waitUntil(t, "the window is committed", func() bool {
		return strings.Contains(f.call(200, "GET", protocol.ConsolePath+"queue?queue=orders", ""), `"state":"filled"`)
	})
	keys := f.store.Keys()
	i := slices.IndexFunc(keys, func(key string) bool { return strings.HasSuffix(key, ".parquet") })
	object, _ := f.store.Object(keys[i])
	file, err := parquetfile.Open(bytes.NewReader(object), int64(len(object)), "zstd")
	if err != nil || int(file.Records) != len(payloads) || len(file.Columns) != 5 {
		t.Fatalf("%+v, %v", file, err)
	}

	for row, err := range file.RowsWithCells() {
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range row.Cells {
			value := page.Messages[row.Offset].Values[i]
			got := cellOf(t, value, page.Columns[i].Type)
			if got.Present != want.Present || got.Bits != want.Bits || !bytes.Equal(got.Text, want.Text) ||
				value.Mismatch != (row.Offset == 3) {
				t.Errorf("offset %d, column %s: got %+v (%+v), want %+v",
					row.Offset, page.Columns[i].Name, got, value, want)
			}
		}
	}

	// The sink keeps filling the columns of a deleted queue, so the browser keeps showing them.
	f.call(200, "DELETE", "/api/v1/resources/queues/orders", "")
	f.call(201, "POST", "/api/v1/push", `{"items":[`+item+`{"o":{"s":"`+strings.Repeat("é", 1000)+`"}}}]}`)
	page = browse()
	if len(page.Columns) != 5 || string(*page.Messages[0].Values[2].Text) != strings.Repeat("é", 128)+"…" {
		t.Errorf("%+v", page)
	}
}

func TestBrowserShowsDecimalsWithTheirScaleAndDates(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart()
	f.call(200, "POST", "/api/v1/configure", `{"queue":"orders","options":{"columns":[
		{"name":"a","type":"decimal(18, 2)"},{"name":"b","type":"decimal(18,18)"},{"name":"c","type":"decimal(3,0)"},
		{"name":"d","type":"date"}]}}`)
	f.call(201, "POST", "/api/v1/push",
		`{"items":[{"queue":"orders","payload":{"a":17.5,"b":-1e-18,"c":999.4,"d":"0001-01-01"}}]}`)

	page := getJSON[protocol.BrowseResponse](t, f.node, protocol.ConsolePath+"messages?queue=orders")
	for i, want := range []string{
		"decimal(18,2) 17.50", "decimal(18,18) -0.000000000000000001", "decimal(3,0) 999", "date 0001-01-01",
	} {
		if got := fmt.Sprint(page.Columns[i].Type, " ", *page.Messages[0].Values[i].Text); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestWideQueueHasASmallPageAndAWarningThatSurvivesARestart(t *testing.T) {
	rounds.Slow(t)
	f := newHealthFixture(t)
	settings := f.sink("QUEEN_S3_AUTO_COLUMNS=true", "QUEEN_S3_QUEUES=orders")
	f.restart(settings...)
	var fields []string
	for i := range typed.MaxColumns + 1 {
		fields = append(fields, fmt.Sprintf(`"цена%d":"%0300d"`, i, i))
	}
	items := strings.Repeat(`,{"queue":"orders","payload":{`+strings.Join(fields, ",")+`}}`, 25)
	f.call(201, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":{"цена0":"\ud800"}}`+items+`]}`)
	f.expectMetrics(`queen_s3_column_mismatches_total{column="цена0",queue="orders"} 1`)

	f.restart(settings...)
	detail := f.await(0, "column_notice default[orders]").Problems[0].Detail
	page := f.call(200, "GET", protocol.ConsolePath+"messages?queue=orders", "")
	if !strings.Contains(detail, "цена256 has no room") || len(page) > 1<<20 {
		t.Errorf("the page has %d bytes, and the status says: %s", len(page), detail)
	}
}
