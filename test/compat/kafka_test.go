package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// kafkaValues returns values for every field of an envelope. A value that starts with {"n":2, after
// any white space or byte-order mark, has a field n that is 2.
func kafkaValues() [][]byte {
	values := [][]byte{nil}
	for _, text := range []string{
		`{"n":2}`, "{\"n\":2}\n", "{\"n\":2, \"é😀\":42.00} \t\r\n", ` {"n":2}`, "{\"n\":2,\r\n\t\"value\": 1\n}\n",
		`{"n":2,"value":1e2,"text":"\u00e9\/","suffix":" ","valueBase64":"AA=="}`,
		`{"n":2,"gap":NaN,"s":"NaN"}`, "\ufeff{\"n\":2}\r\n",
		"\x00\x00\x00\x00\x01\x7e", "\x00\x00\x00\x00\x01\x80\x01", // 63 and 64 in Avro
		"", "null", `"null"`, `"\ud83d"`, "[\"\\ud83d\",\n1e400]", "\n", "\xff", "\x1b[0m\"\\ é\u2028😀\r\n",
		`,"value":1}`, strings.Repeat("[", 9000) + "\n" + strings.Repeat("]", 9000),
		strings.Repeat("\"😀\\\n", 50_000), strings.Repeat("\x00\xff", 100_000),
	} {
		values = append(values, []byte(text))
	}
	return values
}

// fillTopic produces kafkaValues with and without a key and headers, and then pushes further payloads over
// HTTP. For each record, it returns the offset, the value in hexadecimal and the field n of the value.
func (l *typedLake) fillTopic(t *testing.T, topic string) (rows [][]string) {
	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:"+l.env["QUEEN_KAFKA_PORT"]),
		kgo.DefaultProduceTopic(topic), kgo.AllowAutoTopicCreation())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	expect := func(value []byte, n string) {
		hex := null
		if value != nil {
			hex = fmt.Sprintf("%X", value)
		}
		rows = append(rows, []string{fmt.Sprint(len(rows)), hex, n})
	}

	const decoy = `"}],"text":"a","value":1,\`
	headers := slices.Repeat([]kgo.RecordHeader{
		{Key: decoy, Value: []byte(decoy)}, {Key: "\xff", Value: []byte{0}}, {Key: "text"},
	}, 300)

	var records []*kgo.Record
	for _, value := range kafkaValues() {
		n := null
		if strings.HasPrefix(strings.TrimLeft(string(value), " \ufeff"), `{"n":2`) {
			n = "2"
		}
		for _, r := range []*kgo.Record{{}, {Key: []byte(decoy), Headers: headers}, {Key: []byte{0}}} {
			r.Value = value
			records = append(records, r)
			expect(value, n)
		}
	}
	if err := client.ProduceSync(t.Context(), records...).FirstErr(); err != nil {
		t.Fatal(err)
	}

	const start = `{"kafka":1,"timestamp":-1`
	for _, c := range []struct {
		payload string
		value   []byte
	}{
		{payload: start + `,"text":"\u0000~"}`, value: []byte("\x00~")}, // as earlier builds have stored it
		{payload: `{"text":"a","value":1}`},
		{payload: `5`},
		{payload: start + `,"valueBase64":"?"}`},
		{payload: start + `,"valueBase64":"????"}`},
		{payload: start + `,"valueBase64":"éé"}`},
		{payload: start + `,"valueBase64":"AAAAA"}`},
		{payload: start + `,"valueBase64":"A==="}`},
		{payload: start + `,"valueBase64":"=AAA"}`},
		{payload: start + `,"valueBase64":"+/8="}`, value: []byte("\xfb\xff")},
		{payload: start + `,"text":5,"headers":[[]]}`},
		{payload: start + `.5,"value":1}`},
	} {
		item := harness.Item{Queue: topic, Partition: "0", TxID: fmt.Sprint(len(rows)), Payload: c.payload}
		if err := l.broker.Push(item); err != nil {
			t.Fatal(err)
		}
		expect(c.value, null)
	}

	harness.Eventually(t, time.Minute, func() (bool, string) {
		s, err := l.broker.QueueStatus(topic)
		return s.Records == int64(len(rows)), fmt.Sprintf("%+v %v", s, err)
	})
	return rows
}

// TestViewsShowTheValuesOfKafkaRecords compares the column _kafka_value, and a typed column, with what a
// producer has sent. The queue named lines has JSONL, and the queue named plain has Parquet. Neither has
// a typed column.
func TestViewsShowTheValuesOfKafkaRecords(t *testing.T) {
	l, today := newTypedLake(t), time.Now()
	l.env = l.env.With("QUEEN_KAFKA_PORT", fmt.Sprint(freeport.Reserve(t)), "QUEEN_S3_ICEBERG_COMPACT", "false")
	l.restart(t, daysAgo(today, 1, "08:00:00"), "QUEEN_S3_FORMAT", "jsonl", "QUEEN_S3_ICEBERG", "false")
	withoutColumn := func(topic string) (rows [][]string) {
		for _, row := range l.fillTopic(t, topic) {
			rows = append(rows, row[:2])
		}
		return rows
	}
	lines := withoutColumn("lines")
	l.restart(t, daysAgo(today, 1, "09:00:00"))
	plain := withoutColumn("plain")
	l.addColumns(t, "events", column{name: "n", kind: "long", path: "value.n"})
	events := l.fillTopic(t, "events")
	harness.Eventually(t, time.Minute, func() (bool, string) {
		s, err := l.broker.QueueStatus("events")
		return s.Iceberg.Records == int64(len(events)), fmt.Sprintf("%+v %v", s, err)
	})

	// No window has these columns, so the views compute them. One payload with a text "a" is no envelope.
	option := writeFile(t, []byte(`[{"name":"text","type":"string","from":"envelope"},
		{"name":"sent","type":"timestamptz","unit":"ms","from":"envelope","path":["timestamp"]}]`))
	l.queen(t, "queue", "columns", "add", "events", "--file", option, "--no-fill", "--yes", "--broker", l.broker.URL)

	// Of the pushed payloads, nine have the timestamp -1, and two are no envelopes. Some engines cannot parse all
	// of the produced ones, whose ids are longer.
	withoutTime := wantCells("SELECT count(*) FROM events WHERE sent IS NULL AND length(transaction_id) = 2",
		[][]string{{"11"}})

	for _, engine := range []struct{ name, version, columns string }{
		{name: "duckdb", columns: `"offset", hex(_kafka_value)`},
		{name: "clickhouse", columns: `"offset", hex(_kafka_value)`},
		{name: "clickhouse", version: oldest, columns: `"offset", hex(_kafka_value)`},
		{name: "spark", columns: "`offset`, hex(_kafka_value)"},
		{name: "trino", columns: `"offset", to_hex(_kafka_value)`},
	} {
		t.Run(engine.name+engine.version, func(t *testing.T) {
			r := &typedReader{name: engine.name, version: engine.version}
			target := r.start(t, l)
			selectAll := "SELECT " + engine.columns
			r.execute(t, l.ddl(t, engine.name, target), "")
			r.check(t, wantCells(selectAll+" FROM lines", lines), wantCells(selectAll+", n FROM events", events))

			r.execute(t, l.ddl(t, engine.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
			r.check(t, wantCells(selectAll+", n FROM events", events), withoutTime,
				wantCells("SELECT text FROM events WHERE text IN ('a', '5')", [][]string{{"5"}}))
		})
	}

	t.Run("duckdb"+oldest, func(t *testing.T) {
		s := startSession(t, l.bins, "duckdb"+oldest)
		s.execute(t, l.ddl(t, "duckdb", l.lake), "")
		s.check(t, wantCells(`SELECT "offset", hex(_kafka_value) FROM lines`, lines),
			wantCells(`SELECT "offset", hex(_kafka_value), n FROM events`, events))
	})

	t.Run("spark"+oldest, func(t *testing.T) { // a view with typed columns needs Spark 4
		s := startSession(t, l.bins, "spark"+oldest)
		s.execute(t, l.ddl(t, "spark", l.lake, "--queue", "plain"), "")
		s.check(t, wantCells("SELECT `offset`, hex(_kafka_value) FROM plain", plain))
	})
}
