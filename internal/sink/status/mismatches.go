package status

import (
	"github.com/rs/zerolog"

	"queen/commit"
)

// mismatchCounts has the mismatches in the windows of a queue that this process has committed.
type mismatchCounts struct {
	// byName has the columns with at least one mismatch. It is nil if the last window has no typed
	// columns. Reports share the map, so it is never modified.
	byName map[string]int64
	lastID int // the highest column id of the last window
}

// plus returns the counts after another window. A column with a new id starts at 0, even if a
// column of a deleted queue had its name.
func (m mismatchCounts) plus(c commit.CommittedWindow) mismatchCounts {
	if len(c.Mismatches) == 0 {
		return mismatchCounts{}
	}

	next := mismatchCounts{byName: map[string]int64{}}
	for i, n := range c.Mismatches {
		column := c.Intent.Columns[i]
		if column.ID <= m.lastID {
			n += m.byName[column.Name]
		}
		if n > 0 {
			next.byName[column.Name] = n
		}
		next.lastID = column.ID
	}
	return next
}

// mismatchesByName returns the mismatches of one window, for its log line.
func mismatchesByName(c commit.CommittedWindow) *zerolog.Event {
	counts := zerolog.Dict()
	for i, n := range c.Mismatches {
		if n > 0 {
			counts.Int64(c.Intent.Columns[i].Name, n)
		}
	}
	return counts
}

// maxMismatchCounts limits the counts in one report or scrape of a sink. Without a limit, a tenant
// with 10,000 queues could add 2,560,000 series to each scrape.
const maxMismatchCounts = 10_000

// mismatchLimit applies maxMismatchCounts to the queues of one report or scrape.
type mismatchLimit struct{ used int }

// take returns the counts of a queue, or nil if they do not fit.
func (l *mismatchLimit) take(m mismatchCounts) map[string]int64 {
	if l.used+len(m.byName) > maxMismatchCounts {
		return nil
	}
	l.used += len(m.byName)
	return m.byName
}
