package encode_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"queen/encode"
	"queen/encode/infer"
	"queen/internal/testutil/rowstest"
	"queen/stages/record"
	"queen/stages/typed"
)

// shopEvent is like the events of `make bench-peers`.
func shopEvent(r *rand.Rand, i int) string {
	pick := func(values ...string) string { return values[r.IntN(len(values))] }
	return fmt.Sprintf(`{"order_id":"o-%08d","at":%q,"event":%q,"customer":{"id":%d,"country":%q,"member":%t},`+
		`"sku":"A-%04d","quantity":%d,"cents":%d,"discount":0.%02d,"gift":%t,"currency":%q,"device":%q,`+
		`"page":"https://shop.example/%s/%d?from=%s"}`,
		i, time.UnixMilli(1772323200000+50*int64(i)).UTC().Format("2006-01-02T15:04:05.000Z"),
		pick("created", "paid", "packed", "shipped"), r.IntN(500_000), pick("DE", "FR", "GB", "US"), r.IntN(4) == 0,
		r.IntN(4000), 1+r.IntN(9), r.IntN(90_000), r.IntN(30), r.IntN(10) == 0, pick("EUR", "USD"),
		pick("android", "iphone", "desktop"), pick("garden", "kitchen"), r.IntN(4000), pick("search", "home"))
}

// mixedEvent has one of 25 types. Each type has seven fields of its own, so there are 178 columns.
func mixedEvent(r *rand.Rand, i int) string {
	return fmt.Sprintf(`{"id":%d,"at":%q,"type":"event_%[3]c","%[3]c_count":%[4]d,"%[3]c_price":%[5]d.%02[6]d,`+
		`"%[3]c_ok":%[7]t,"%[3]c_state":"state-%[8]d","%[3]c_ref":"r-%08[9]x","%[3]c_user_id":%[10]d,`+
		`"%[3]c_region":"region-%[11]d"}`,
		i, time.UnixMilli(1772323200000+50*int64(i)).UTC().Format("2006-01-02T15:04:05.000Z"), 'a'+r.IntN(25),
		r.IntN(1000), r.IntN(500), r.IntN(100), r.IntN(2) == 0, r.IntN(5), r.Uint32(), r.IntN(500_000), r.IntN(12))
}

// mapEvent has a map whose keys hardly ever repeat.
func mapEvent(r *rand.Rand, i int) string {
	event := fmt.Sprintf(`{"id":%d,"scores":{"all":1`, i)
	for range 10 {
		key := make([]byte, 6)
		for n := range key {
			key[n] = 'a' + byte(r.IntN(26))
		}
		event += fmt.Sprintf(`,"%s":%d`, key, r.IntN(100))
	}
	return event + "}}"
}

// rowsInMemory returns one partition with the payloads, in appends of 100 records.
func rowsInMemory(records int, payload func(i int) string) encode.Rows {
	list := &record.Listing{Partitions: []record.Partition{{ID: 1, Name: "p"}}, Records: int64(records)}
	var bodies []rowstest.Append
	for base := 0; base < records; base += 100 {
		a := rowstest.Append{H: record.Header{TS: record.Micros(base + 1), Partition: 1, Base: int64(base)}}
		for i := base; i < min(records, base+100); i++ {
			r := record.Record{Offset: int64(i), TxID: fmt.Appendf(nil, "%036d", i), Payload: []byte(payload(i))}
			a.All = append(a.All, r)
			a.H.Count++
			a.H.Weight += int32(record.Weight(len(r.TxID), 1, len(r.Payload)))
		}
		list.Appends = append(list.Appends, record.Append{Off: uint32(len(bodies)), Weight: a.H.Weight})
		list.Weight += int64(a.H.Weight)
		bodies = append(bodies, a)
	}
	return encode.Rows{Appends: list.Appends, List: list, Read: rowstest.Read(bodies), Workers: 1, Queue: "q"}
}

// scan returns the columns of r, and the automatic columns that r needs besides.
func scan(t testing.TB, r encode.Rows) typed.Schema {
	schema, err := infer.Extend(t.Context(), typed.Schema{Columns: r.Columns}, infer.Window{
		List: func(context.Context) (record.Listing, error) { return *r.List, nil },
		Read: func(ctx context.Context, _ *record.Listing, as []record.Append, f func(int, record.Body) error) error {
			return r.Read(ctx, as, f)
		},
		Now:     1,
		Workers: r.Workers,
	})
	if err != nil {
		t.Fatal(err)
	}
	return schema
}

// BenchmarkColumnTypes reports the CPU time for a decimal column beside a double, and for a date column beside a
// string. A record has ten such columns and nothing else. The two types take turns, and each time is the minimum.
func BenchmarkColumnTypes(b *testing.B) {
	const records, fields = 100_000, 10
	format, err := encode.NewRegistry().Lookup("parquet", "zstd", 0)
	if err != nil {
		b.Fatal(err)
	}

	random := rand.New(rand.NewPCG(1, 1))
	price := func() string { return fmt.Sprintf("%d.%02d", random.IntN(500), random.IntN(100)) }
	quotedPrice := func() string { return `"` + price() + `"` }
	date := func(days int) string {
		return time.Date(2026, 1, -random.IntN(days), 0, 0, 0, 0, time.UTC).Format(`"2006-01-02"`)
	}
	for _, c := range []struct {
		name  string
		types [2]typed.ColumnType
		value func() string
	}{
		{"prices", [2]typed.ColumnType{typed.Double, typed.Decimal(18, 2)}, price},
		{"small prices", [2]typed.ColumnType{typed.Double, typed.Decimal(9, 2)}, price},
		{"quoted prices", [2]typed.ColumnType{typed.Double, typed.Decimal(18, 2)}, quotedPrice},
		{"recent dates", [2]typed.ColumnType{typed.String, typed.Date}, func() string { return date(30) }},
		{"birthdays", [2]typed.ColumnType{typed.String, typed.Date}, func() string { return date(30_000) }},
	} {
		b.Run(c.name, func(b *testing.B) {
			r := rowsInMemory(records, func(int) string {
				var pairs []string
				for n := range fields {
					pairs = append(pairs, fmt.Sprintf(`"c%d":%s`, n, c.value()))
				}
				return "{" + strings.Join(pairs, ",") + "}"
			})

			encodeTime, bothTime := [2]time.Duration{time.Hour, time.Hour}, [2]time.Duration{time.Hour, time.Hour}
			for b.Loop() {
				for i, columnType := range c.types {
					r.Columns = nil
					for n := range fields {
						name := fmt.Sprint("c", n)
						column := typed.Column{Name: name, Type: columnType, Path: []string{name}}
						r.Columns = append(r.Columns, typed.NewLakeColumn(typed.FirstColumnID+n, column, 0))
					}

					start := cpuTime()
					scan(b, r)
					scanned := cpuTime()
					if _, err := format.Encode(b.Context(), io.Discard, r); err != nil {
						b.Fatal(err)
					}
					end := cpuTime()
					encodeTime[i] = min(encodeTime[i], end-scanned)
					bothTime[i] = min(bothTime[i], end-start)
				}
			}
			b.ReportMetric(float64(encodeTime[1].Nanoseconds())/records, "ns-encode/record")
			b.ReportMetric(float64(encodeTime[1])/float64(encodeTime[0]), "ratio-encode")
			b.ReportMetric(float64(bothTime[1])/float64(bothTime[0]), "ratio-with-scan")
		})
	}
}

// BenchmarkColumns reports the CPU time of the scan for automatic columns, of the Parquet encoder, and of
// both. Each is the minimum over all rounds.
func BenchmarkColumns(b *testing.B) {
	const records = 200_000
	format, err := encode.NewRegistry().Lookup("parquet", "zstd", 0)
	if err != nil {
		b.Fatal(err)
	}

	for i, event := range []func(*rand.Rand, int) string{shopEvent, mixedEvent, mapEvent} {
		b.Run([]string{"shop", "25 types", "endless keys"}[i], func(b *testing.B) {
			random := rand.New(rand.NewPCG(1, 1))
			r := rowsInMemory(records, func(i int) string { return event(random, i) })

			least := map[string]time.Duration{"scan": time.Hour, "encode": time.Hour, "both": time.Hour}
			for b.Loop() {
				r.Columns = nil
				start := cpuTime()
				r.Columns = scan(b, r).Columns
				scanned := cpuTime()
				if _, err := format.Encode(b.Context(), io.Discard, r); err != nil {
					b.Fatal(err)
				}

				end := cpuTime()
				least["scan"] = min(least["scan"], scanned-start)
				least["encode"] = min(least["encode"], end-scanned)
				least["both"] = min(least["both"], end-start)
			}

			for phase, d := range least {
				b.ReportMetric(float64(d.Nanoseconds())/records, "ns-"+phase+"/record")
			}
			b.ReportMetric(float64(len(r.Columns)), "columns")
		})
	}
}
