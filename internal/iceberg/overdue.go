package iceberg

import (
	"context"
	"path"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkstate"
)

// The sink deletes nothing, so a compacted file stays in the bucket until `queen lake gc` removes it. A lifecycle
// rule counts from the upload: with a limit of 30 days, it keeps a day that was filled on day 29 for 65 days.
// This file finds out that nobody runs gc. It does so without reading the table, from two notes in its entry.

const (
	// gcMinAge is the default of gc's --min-age.
	gcMinAge = 24 * time.Hour
	// gcGrace is how long after gc could have removed a file that file is overdue.
	gcGrace = 3 * 24 * time.Hour
	// maxNotedDrops limits sinkstate.Table.Drops.
	maxNotedDrops = 32
	// maxSearchedKeys limits the search for the first compacted file, among files that Queen has not written.
	maxSearchedKeys = 100
)

// isOverdue reports whether the files of a drop are overdue. gc waits for --min-age and for the snapshot age.
func (p *Publisher) isOverdue(drop sinkstate.TableDrop) bool {
	return p.Now() >= drop.At.Add(max(gcMinAge, p.SnapshotAge)+gcGrace)
}

// noteDrop notes when the published version has dropped its days, unless the entry says so already. It keeps
// only the latest of the drops that are overdue.
func (p *Publisher) noteDrop(s *state) {
	date, n := s.Published.DroppedBefore, len(s.Drops)
	if date == "" || (n > 0 && s.Drops[n-1].Before >= date) || !p.hasVersion(12) {
		return
	}

	for len(s.Drops) > 1 && p.isOverdue(s.Drops[1]) {
		s.Drops = s.Drops[1:]
	}
	kept := s.Drops[:min(len(s.Drops), maxNotedDrops-1)]
	s.Drops = append(slices.Clip(kept), sinkstate.TableDrop{Before: date, At: p.Now()})
}

// noteReplaced notes one of the compacted files that a version has replaced. replaced has the URLs of all its
// sources. The latest day is the one that a lifecycle rule deletes last.
func (p *Publisher) noteReplaced(s *state, replaced map[string]bool) {
	var last string
	for url := range replaced {
		if isCompacted(url) {
			last = max(last, path.Base(url))
		}
	}
	if last != "" && p.hasVersion(12) {
		s.Replaced = &sinkstate.ReplacedFile{Name: last, At: p.Now()}
	}
}

// Overdue describes the compacted files that gc could have removed three days ago. The zero value describes none.
type Overdue struct {
	replaced string // the name of a file that a fill has replaced
	before   string // the files of the days before this date
}

// DroppedBefore returns the UTC date before which all days are overdue, or "".
func (o Overdue) DroppedBefore() string { return o.before }

// Overdue returns the files that the bucket should no longer have. It sends no request.
func (p *Publisher) Overdue(entry sinkstate.Table) (o Overdue) {
	if entry.Replaced != nil && p.Now() >= entry.Replaced.At.Add(p.SnapshotAge+gcMinAge+gcGrace) {
		o.replaced = entry.Replaced.Name
	}
	for _, drop := range entry.Drops {
		if p.isOverdue(drop) {
			o.before = drop.Before
		}
	}
	return o
}

// FindOverdue returns the key of such a file that is still in the bucket, or "". It sends at most two requests.
func (p *Publisher) FindOverdue(ctx context.Context, o Overdue, head HeadFunc) (key string, _ error) {
	dir := p.Table.compactedDir()
	if o.replaced != "" {
		switch _, found, err := head(ctx, dir+o.replaced); {
		case err != nil:
			return "", err
		case found:
			return dir + o.replaced, nil
		}
	}
	if o.before == "" {
		return "", nil
	}

	searched := 0
	for key, err := range p.Lake.ListKeys(ctx, dir) { // the names begin with the day
		searched++
		switch {
		case err != nil || strings.TrimPrefix(key, dir) >= o.before || searched == maxSearchedKeys:
			return "", err
		case isCompacted(key):
			return key, nil
		}
	}
	return "", nil
}
