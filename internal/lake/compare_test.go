package lake

import (
	"context"
	"strings"
	"testing"
)

// longLog is a log whose partitions all have the same length. It counts the records that it
// returns.
type longLog struct {
	Log      // only Fetch is used
	rows     int64
	low      int64 // retention has removed the offsets below low
	returned int64
	pages    int
}

const longPayload = 100

func (l *longLog) Fetch(
	_ context.Context, _, partition string, offset, maxBytes int64,
) (page []Row, low, high int64, err error) {
	for size := int64(0); offset >= l.low && offset < l.rows && (size == 0 || size+longPayload <= maxBytes); offset++ {
		page = append(page, longRow(partition, offset))
		size += longPayload
	}
	l.returned += int64(len(page))
	l.pages++
	return page, l.low, l.rows, nil
}

func longRow(partition string, offset int64) Row {
	return Row{Partition: partition, Offset: offset, Payload: []byte(strings.Repeat("1", longPayload))}
}

// TestCompareReadsInProportion checks that the comparison fetches pages and records in proportion
// to the size of the lake. The work must not grow with the number of windows times the length of a
// partition. The test covers many small windows, and a few large windows.
func TestCompareReadsInProportion(t *testing.T) {
	const partitions = 4
	for _, c := range []struct{ windows, each int64 }{{500, 100}, {2, 25_000}} {
		log := &longLog{rows: c.windows * c.each}
		cmp := &comparison{log: log, queue: "q"}
		a := &audit{}
		r := &objectChecker{audit: a, manifest: &Manifest{Format: "jsonl"}, limit: 10}

		for w := range c.windows {
			for p := range partitions {
				for i := range c.each {
					if err := cmp.compareRow(t.Context(), r, i, longRow(string(rune('a'+p)), w*c.each+i)); err != nil {
						t.Fatal(err)
					}
				}
			}
		}

		all := partitions * log.rows
		if a.summary.Compared != all || r.limit != 10 {
			t.Errorf("%d of %d records compared, budget for %d problems", a.summary.Compared, all, r.limit)
		}
		if visits := int(c.windows) * partitions; log.returned > 6*all || log.pages > 8*visits {
			t.Errorf("%d windows of %d: %d records read for %d, %d pages for %d visits",
				c.windows, c.each, log.returned, all, log.pages, visits)
		}
	}
}

// TestRemovedRecordsAreNotFetched checks that the comparison does not ask the log for each record
// that retention has removed. A lake may hold years of such records.
func TestRemovedRecordsAreNotFetched(t *testing.T) {
	const windows, each, partitions = 20, 100, 4
	log := &longLog{rows: windows * each, low: windows*each - 10}
	cmp := &comparison{log: log, queue: "q"}
	a := &audit{}
	r := &objectChecker{audit: a, manifest: &Manifest{Format: "jsonl"}, limit: 10}

	for w := range int64(windows) {
		for p := range partitions {
			for i := range int64(each) {
				if err := cmp.compareRow(t.Context(), r, i, longRow(string(rune('a'+p)), w*each+i)); err != nil {
					t.Fatal(err)
				}
			}
		}
	}

	if a.summary.Compared != 10*partitions || r.limit != 10 || log.pages > 2*partitions {
		t.Errorf("%d records compared, budget for %d problems, %d pages of the log",
			a.summary.Compared, r.limit, log.pages)
	}
}
