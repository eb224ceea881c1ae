package audit

import (
	"context"
	"testing"

	"queen/internal/lake"
)

// longLog is a log whose partitions all have the same offsets. It counts what is fetched.
type longLog struct {
	Log                      // only Fetch is used
	low, high                int64
	givenUp                  int64 // an offset, or 0
	fetches, pages, returned int64
}

func (l *longLog) Fetch(_ context.Context, _ string, requests ...PageRequest) (pages []Page, _ error) {
	l.fetches++
	for _, r := range requests {
		p := Page{Low: l.low, High: l.high}
		for i := r.Offset; i >= l.low && i < l.high && int64(len(p.Rows)) < r.MaxBytes; i++ {
			if i == 0 || i != l.givenUp {
				p.Rows = append(p.Rows, lake.Row{Offset: i, Payload: []byte{'0' + byte(i%10)}})
			} else if i == r.Offset {
				p.Low = i + 1
			}
		}

		l.pages++
		l.returned += int64(len(p.Rows))
		pages = append(pages, p)
	}
	return pages, nil
}

// The work of a comparison must depend on the records that both the lake and the log have, however
// they are spread over windows and partitions. A lake may hold years of removed records.
func TestCompareReadsInProportion(t *testing.T) {
	type work struct{ fetches, pages, returned, compared int64 }
	for name, c := range map[string]struct {
		windows, partitions, each, low, givenUp int64
		want                                    work
	}{
		"small windows":        {50, 4, 100, 0, 0, work{50, 200, 20_000, 20_000}},
		"large windows":        {2, 2, 25_000, 0, 0, work{4, 6, 100_000, 100_000}},
		"one record per visit": {3, 1500, 1, 0, 0, work{6, 4500, 4500, 4500}},
		"removed records":      {20, 4, 100, 1990, 0, work{2, 8, 40, 40}},
		"a given-up record":    {1, 1, 10, 0, 5, work{2, 2, 13, 9}},
	} {
		log := &longLog{low: c.low, high: c.windows * c.each, givenUp: c.givenUp}
		cmp := newComparison(log, "q")
		a := &audit{Reader: &lake.Reader{}}
		r := &objectChecker{audit: a, manifest: &lake.Manifest{}, history: &history{compare: cmp}}

		payload := make([]byte, 1) // reused, as by the reader of an object
		for w := range c.windows {
			for n := range c.partitions * c.each {
				row := lake.Row{Partition: itoa(n / c.each), Offset: w*c.each + n%c.each, Payload: payload}
				payload[0] = '0' + byte(row.Offset%10)
				if err := cmp.hold(t.Context(), r, n, row); err != nil {
					t.Fatal(err)
				}
			}
			if err := cmp.compareHeld(t.Context()); err != nil {
				t.Fatal(err)
			}
		}

		got := work{log.fetches, log.pages, log.returned, r.audit.Summary.Compared}
		if got != c.want || r.suppressed > 0 {
			t.Errorf("%s: %+v and %d problems, want %+v", name, got, r.suppressed, c.want)
		}
	}
}

func TestLargePagesDoNotAllShareOneFetch(t *testing.T) {
	log := &longLog{high: 1}
	var gaps []*gap
	for range 100 {
		gaps = append(gaps, &gap{audit: &logAudit{}, to: 1, size: secondPage})
	}
	if err := readPages(t.Context(), log, "q", gaps); err != nil || log.fetches != 4 || log.pages != 100 {
		t.Errorf("%d pages in %d fetches, %v", log.pages, log.fetches, err)
	}
}
