package main

import (
	"context"
	"encoding/csv"
	"io"

	"github.com/apache/arrow-go/v18/arrow"

	"queen/encode"
	"queen/encode/batches"
	"queen/stages"
	"queen/stages/typed"
)

// columns are the fields of the payloads that get a column of their own.
func columns() []typed.Column {
	return []typed.Column{
		{Name: "customer", Type: typed.String, Path: []string{"customer"}},
		{Name: "total", Type: typed.Double, Path: []string{"total"}},
	}
}

// csvFormat is an encode.Format that writes one CSV row for each record, from Arrow record batches.
type csvFormat struct{}

func (csvFormat) Name() string        { return "csv" }
func (csvFormat) Compression() string { return "none" }
func (csvFormat) Level() int          { return 0 }
func (csvFormat) Ext() string         { return "csv" }
func (csvFormat) ContentType() string { return "text/csv" }
func (csvFormat) Writer() string      { return "example csv" }
func (csvFormat) Memory(int) int64    { return 4096 } // the buffer of a csv.Writer

// Encoder identifies the bytes that Encode writes. Change the id whenever those bytes change.
// The Arrow library formats the values, so its version is a part of the id.
func (csvFormat) Encoder() string { return "csv/1 arrow-go " + arrow.PkgVersion }

// Encode writes one object. The same rows must always give the same bytes, because a window that
// was interrupted is written again under the same key.
func (csvFormat) Encode(ctx context.Context, w io.Writer, rows encode.Rows) (stages.Stats, error) {
	table := csv.NewWriter(w)
	var row []string
	for _, field := range batches.Schema(rows.Columns).Fields() {
		row = append(row, field.Name)
	}
	if err := table.Write(row); err != nil {
		return stages.Stats{}, err
	}

	stats, err := batches.Read(ctx, rows, func(batch arrow.RecordBatch) error {
		for i := range int(batch.NumRows()) {
			for n, column := range batch.Columns() {
				row[n] = ""
				if column.IsValid(i) {
					row[n] = column.ValueStr(i)
				}
			}
			if err := table.Write(row); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return stages.Stats{}, err
	}

	table.Flush()
	return stats, table.Error()
}
