package queue

import (
	"context"
	"fmt"
	"math"
	"math/big"
	"slices"
	"time"

	"queen/broker/client"
	"queen/encode/extract"
	"queen/internal/adminclient"
	"queen/stages/typed"
)

// One amount that does not fit makes a sum wrong, and a sample of recent records would usually miss it. So a new
// decimal or date column is tried on all records of the broker, as far as time allows.

// exactTrialTime limits that trial.
const exactTrialTime = 10 * time.Second

// exactTrial tries a decimal or date column on any number of payloads.
type exactTrial struct {
	column    typed.Column
	extractor *extract.Extractor

	filled, mismatches, rounded int
	rejected                    string // the first mismatch
	neededScale                 int
	rounding                    string // the value that needs this scale, and what the column stores
	largest                     int64  // the largest absolute value, rounded
}

// Besides the tried column, an exactTrial extracts the text of each value, and its digits before the point.
const triedColumn, textColumn, wholeColumn = 0, 1, 2

func newExactTrial(c typed.Column, payloads ...[]byte) *exactTrial {
	var columns []typed.LakeColumn
	for i, t := range []typed.ColumnType{c.Type, typed.String, typed.Decimal(typed.MaxPrecision, 0)} {
		column := typed.Column{Type: t, From: c.From, Path: c.Path}
		columns = append(columns, typed.NewLakeColumn(typed.FirstColumnID+i, column, 0))
	}

	t := &exactTrial{column: c, extractor: extract.New(columns)}
	for _, payload := range payloads {
		t.add(payload)
	}
	return t
}

func (t *exactTrial) add(payload []byte) {
	var values [3]extract.Value
	for _, v := range t.extractor.Extract(payload) {
		values[v.Column] = v
	}

	v, text, whole := values[triedColumn], values[textColumn], int64(values[wholeColumn].Bits)
	t.largest = max(t.largest, whole, -whole)
	switch {
	case v.State == extract.Present:
		t.filled++
	case text.State == extract.Present:
		t.mismatches++
		if t.mismatches == 1 {
			t.rejected = fmt.Sprintf("%.60q", text.Text)
		}
	}

	if v.NeededScale > 0 {
		t.rounded++
	}
	if int(v.NeededScale) > t.neededScale {
		t.neededScale = int(v.NeededScale)
		_, scale := t.column.Type.Digits()
		stored := big.NewRat(int64(v.Bits), int64(math.Pow10(scale))).FloatString(scale)
		t.rounding = fmt.Sprintf("%.60s to %s", text.Text, stored)
	}
}

// roundingWarning returns a warning if the column would round values, or else "".
func (t *exactTrial) roundingWarning() string {
	if t.rounded == 0 {
		return ""
	}

	room := typed.MaxPrecision
	for n := t.largest; n > 0; n /= 10 {
		room--
	}

	warning := fmt.Sprintf("%d of %d values would be rounded, such as %s: ", t.rounded, t.filled, t.rounding)
	switch _, scale := t.column.Type.Digits(); {
	case t.neededScale <= room:
		return warning + fmt.Sprintf("use %s to keep their digits", typed.Decimal(typed.MaxPrecision, t.neededScale))
	case room > scale:
		return warning + fmt.Sprintf("use %s to round less, or string to keep their digits",
			typed.Decimal(typed.MaxPrecision, room))
	}
	return warning + "no decimal has room for all of them, so use string to keep their digits"
}

// exactScan is the result of scanExactly.
type exactScan struct {
	trials  map[string]*exactTrial // by the name of the column
	records int64
	// unread names a record at which the time ran out. It is empty if all records of the broker were read.
	unread string
	// hasRemoved means that the broker has removed some of the queue's records.
	hasRemoved bool
}

// scanExactly tries the decimal and date columns on the records of a queue, oldest first, for at most limit. If the
// time runs out, it adds the sample of recent payloads. The result has no trials if there is no such column.
func scanExactly(
	ctx context.Context, broker *adminclient.Client, queue string, columns []typed.Column, sample [][]byte,
	limit time.Duration,
) (exactScan, error) {
	s := exactScan{trials: map[string]*exactTrial{}}
	for _, c := range columns {
		if c.Type.IsDecimalOrDate() {
			s.trials[c.Name] = newExactTrial(c)
		}
	}
	if len(s.trials) == 0 {
		return s, nil
	}

	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := s.scan(limited, broker, queue)
	switch {
	case err == nil:
		s.unread = ""
	case limited.Err() != nil && ctx.Err() == nil:
		for _, payload := range sample {
			s.add(payload)
		}
		return s, nil
	}
	return s, err
}

func (s *exactScan) scan(ctx context.Context, broker *adminclient.Client, queue string) error {
	s.unread = "the first one"
	for page, err := range broker.Partitions(ctx, queue, "") {
		if err != nil {
			return err
		}
		for partitions := range slices.Chunk(page.Partitions, samplePartitions) {
			if err := s.scanPartitions(ctx, broker, queue, partitions); err != nil {
				return err
			}
		}
	}
	return nil
}

// scanPartitions reads partitions up to the end that they had when they were listed, and changes their LogStart.
func (s *exactScan) scanPartitions(
	ctx context.Context, broker *adminclient.Client, queue string, partitions []adminclient.Partition,
) error {
	for _, p := range partitions {
		s.hasRemoved = s.hasRemoved || p.LogStart > 0
	}

	isRead := func(p adminclient.Partition) bool { return p.LogStart > p.LastOffset }
	for {
		partitions = slices.DeleteFunc(partitions, isRead)
		if len(partitions) == 0 {
			return nil
		}
		s.unread = fmt.Sprintf("offset %d of partition %q", partitions[0].LogStart, partitions[0].Name)

		request := client.FetchRequest{MaxBytes: sampleBytes}
		for _, p := range partitions {
			request.Entries = append(request.Entries, client.FetchEntry{
				Queue: queue, Partition: p.Name, Offset: p.LogStart, MaxBytes: sampleBytes / int64(len(partitions)),
			})
		}
		results, err := broker.Fetch(ctx, request)
		if err != nil {
			return err
		}
		for i, result := range results {
			s.addResult(&partitions[i], result)
		}
	}
}

// addResult tries the records of a result, and moves p.LogStart past them.
func (s *exactScan) addResult(p *adminclient.Partition, result client.FetchResult) {
	if p.LogStart >= result.High { // the partition was removed
		p.LogStart = p.LastOffset + 1
	}
	s.hasRemoved = s.hasRemoved || result.Low > p.LogStart
	p.LogStart = max(p.LogStart, result.Low, result.SkippedTo)

	for _, row := range result.Records {
		s.add(row.Payload)
		p.LogStart = row.Offset + 1
	}
}

func (s *exactScan) add(payload []byte) {
	for _, t := range s.trials {
		t.add(payload)
	}
	s.records++
}
