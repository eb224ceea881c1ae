package main

import (
	"context"
	"encoding/csv"
	"io"
	"strconv"

	"queen/encode"
	"queen/stages"
	"queen/stages/record"
)

// csvFormat is an encode.Format that writes one CSV row for each record.
type csvFormat struct{}

func (csvFormat) Name() string        { return "csv" }
func (csvFormat) Compression() string { return "none" }
func (csvFormat) Level() int          { return 0 }
func (csvFormat) Ext() string         { return "csv" }
func (csvFormat) ContentType() string { return "text/csv" }
func (csvFormat) Writer() string      { return "example csv" }
func (csvFormat) Memory(int) int64    { return 4096 } // the buffer of a csv.Writer

// Encoder identifies the bytes that Encode writes. Change the id whenever those bytes change.
func (csvFormat) Encoder() string { return "csv/1" }

// Encode writes one object. The same rows must always give the same bytes, because a window that
// was interrupted is written again under the same key.
func (csvFormat) Encode(ctx context.Context, w io.Writer, rows encode.Rows) (stages.Stats, error) {
	stats, err := rows.Check()
	if err != nil {
		return stages.Stats{}, err
	}

	table := csv.NewWriter(w)
	if err := table.Write([]string{"partition", "offset", "ts", "payload"}); err != nil {
		return stages.Stats{}, err
	}

	// An append is the records that one push put into one partition.
	err = rows.Read(ctx, rows.Appends, func(i int, body record.Body) error {
		partition := rows.List.Partitions[rows.Appends[i].Partition].Name
		ts := body.Header().TS.ISO()
		for rec, err := range body.Records() {
			if err != nil {
				return err
			}
			row := []string{partition, strconv.FormatInt(rec.Offset, 10), ts, string(rec.Payload)}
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
