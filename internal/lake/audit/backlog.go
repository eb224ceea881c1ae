package audit

import (
	"context"
	"maps"
	"slices"
	"time"

	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// logAudit accounts for the offsets that the log has assigned but that the lake neither has nor
// lists as lost. Comparing records cannot find these offsets, because the comparison visits only
// the lake's records. Such an offset lies before a partition's first record in the lake or after
// its last record, and is one of:
//   - too old for the lake: written before the sink became responsible for ("covered") the queue,
//     or before the lake's first window after an expiry or a `queen lake resume`;
//   - newer than the listed windows, so not mirrored yet, committed during the audit, or owed by no sink;
//   - missing, which is a problem.
//
// A record that is still in the log is classified by its timestamp. If retention has removed the
// record, the audit can use only the times of the partition's first and last write.
type logAudit struct {
	audit   *audit
	log     Log
	keys    *queueAudit
	queue   string
	history *history

	createdAt  record.Micros // the queue's creation; earlier records belong to a deleted queue
	begin, end record.Micros // the lake must have the records with begin <= ts < end
	since      record.Micros // the later of coverage.since and begin
	whole      bool          // the lake has every window of this log, starting with the first

	firstWrites map[string]record.Micros // by partition; read on first use
	gaps        []*gap
	tails       []tail
}

// tail is the records of a partition that are newer than the last window that the listing found.
type tail struct {
	Partition
	records int64
	oldest  record.Micros
}

// queueBacklog is the tails of one queue.
type queueBacklog struct {
	keys   *queueAudit
	sink   string // "" for a deleted queue
	tails  []tail
	paused bool
}

// checkLog runs a logAudit for one queue. h is the history of the queue's windows.
func (a *audit) checkLog(ctx context.Context, q *queueAudit, h *history, c coverage) (err error) {
	l := &logAudit{audit: a, log: a.options.Log, keys: q, queue: q.Queue, history: h}
	if err := l.setBounds(ctx, c); err != nil {
		return err
	}
	if l.createdAt, err = l.log.CreatedAt(ctx, l.queue); err != nil {
		return err
	}

	// A sink has no commit pointer while it commits window 1, but that window ends after the queue's creation.
	isForeign := l.createdAt == lake.Never || (len(a.sinks) > 0 && h.end <= l.createdAt)
	if isForeign && c.pointer == nil && q.Sink != "" {
		a.reportf(q.String(), "the broker has neither the records of these windows nor a commit pointer for them: "+
			"the lake belongs to another broker, or this one has lost its data")
		return nil
	}

	partitions, err := l.log.Partitions(ctx, l.queue)
	if err != nil {
		return err
	}
	removedBefore, err := l.log.RemovedBefore(ctx, l.queue)
	if err != nil {
		return err
	}
	if removedBefore > 0 { // partitions may have been removed and created again
		if l.firstWrites, err = l.log.FirstWrites(ctx, l.queue); err != nil {
			return err
		}
	}

	for _, p := range partitions {
		if p.Gaps.EndAt(h.lateStarts[p.Name].from) {
			delete(h.lateStarts, p.Name)
		}

		created := l.createdAt // earlier records belong to an earlier partition of the same name
		if removedBefore > 0 {
			var exists bool
			created, exists = l.firstWrites[p.Name]
			if !exists || created > p.LastWrite { // never written, or removed during the audit
				continue
			}
		}

		if first, late := h.lateStarts[p.Name]; late && first.TS >= created {
			l.addGap(p.Name, p.Low, first.Offset, func(g *gap) error { return l.checkStart(ctx, p, g) })
		}
		if err := l.checkTail(ctx, p, created); err != nil {
			return err
		}
	}
	if err := l.checkGaps(ctx); err != nil {
		return err
	}

	l.warnOfLateStarts()
	if c.movedAway || len(l.tails) == 0 { // after a move, the newer records belong in another lake
		return nil
	}

	q.hasBacklog = true
	relation := a.relation(q.Queue)
	if !relation.Owes() {
		a.Summary.Broker.UncoveredQueues++
		return nil
	}
	return a.addBacklog(ctx, queueBacklog{keys: q, sink: c.sink, tails: l.tails, paused: relation == sinkstate.Paused})
}

func (l *logAudit) setBounds(ctx context.Context, c coverage) error {
	h := l.history
	l.begin = h.begin
	l.end = h.end
	l.whole = l.keys.unaudited() == 0 && len(l.keys.Resumes) == 0 && len(l.keys.unread) == 0 &&
		(c.firstWindow() == 1 || c.movedAway)

	// If no window was audited, the committed windows have expired or are elsewhere, except for those
	// that were written after the listing.
	if late := l.keys.firstLate; h.end == record.Beginning && c.pointer != nil && late != 1 {
		l.begin = c.pointer.End
		if late > 0 {
			m, err := l.audit.ReadManifest(ctx, l.audit.ManifestKey(l.keys.QueueKeys, late))
			if err != nil {
				return err
			}
			l.begin = min(l.begin, m.Start)
		}
		l.end = l.begin
		l.whole = false
	}

	switch {
	case c.start == lake.Never:
	case l.whole:
		l.begin = c.start
	default:
		l.begin = max(l.begin, c.start)
	}

	l.end = max(l.end, l.begin)
	l.since = max(c.since, l.begin)
	return nil
}

// isCovered reports whether the sink already covered the queue when the partition got its first
// record. If so, the lake must account for the partition from its first offset on.
func (l *logAudit) isCovered(ctx context.Context, partition string) (_ bool, err error) {
	if l.createdAt >= l.since || l.since == lake.Never {
		return l.since != lake.Never, nil
	}
	if l.firstWrites == nil {
		l.firstWrites, err = l.log.FirstWrites(ctx, l.queue)
	}
	return l.firstWrites[partition] >= l.since, err
}

// checkStart audits the offsets before a partition's first record in the lake. If it can decide
// whether those offsets belong in the lake, it removes the partition from history.lateStarts, so
// that warnOfLateStarts ignores the partition.
func (l *logAudit) checkStart(ctx context.Context, p Partition, g *gap) error {
	covered, err := l.isCovered(ctx, p.Name)
	switch {
	case err != nil:
		return err
	case g.missing > 0:
	case covered:
		l.audit.reportf(l.keys.String(), "partition %q begins at offset %d, and nothing explains that: "+
			"the earlier records were written while the sink covered the queue, and not all are listed as lost",
			p.Name, l.history.lateStarts[p.Name].Offset)
	case l.since == lake.Never && p.Low > 0:
		return nil
	case l.whole:
		l.audit.Summary.Broker.EarlierPartitions++
	}

	delete(l.history.lateStarts, p.Name)
	return nil
}

// warnOfLateStarts warns about the partitions that checkStart left undecided: their first offsets
// are not in the lake, and the reason is unknown. There is no warning after an expiry or a resume,
// or for a partition that is older than the sink's coverage, because each of these explains the
// missing offsets.
func (l *logAudit) warnOfLateStarts() {
	if !l.whole {
		return
	}

	starts := l.history.lateStarts
	n := len(starts)
	maps.DeleteFunc(starts, func(_ string, s lateStart) bool { return l.since != lake.Never && s.TS < l.since })
	l.audit.Summary.Broker.EarlierPartitions += n - len(starts)
	if len(starts) == 0 {
		return
	}

	name := slices.Min(slices.Collect(maps.Keys(starts)))
	l.audit.options.Warnf(l.keys.String(), "lacks the first offsets of %s, such as %q, which begins at offset %d: "+
		"the broker cannot tell whether they were written before the sink covered the queue",
		human.Count(len(starts), "partition"), name, starts[name].Offset)
}

// checkTail audits the offsets after a partition's last record in the lake. If the lake has no
// record of the partition, it audits all offsets.
func (l *logAudit) checkTail(ctx context.Context, p Partition, created record.Micros) error {
	next, err := l.nextOffset(ctx, p, created)
	if err != nil || next >= p.High {
		return err
	}
	if p.LastWrite < l.begin {
		if l.whole {
			l.audit.Summary.Broker.EarlierPartitions++
		}
		return nil
	}

	t := tail{Partition: p, oldest: p.LastWrite}
	switch removed := p.Low - next; {
	case removed <= 0:
	case p.LastWrite < l.end:
		l.audit.reportf(l.keys.String(), "lacks offsets %d to %d of partition %q, which the broker has removed "+
			"and no manifest lists as lost", next, p.Low-1, p.Name)
	default: // the next window must list the removed records as lost
		t.records = removed
	}

	l.addGap(p.Name, max(next, p.Low), p.High, func(g *gap) error {
		if g.newer != nil {
			t.records += p.High - g.newer.Offset
			t.oldest = g.newer.TS
		}
		if t.records > 0 {
			l.tails = append(l.tails, t)
		}
		return nil
	})
	return nil
}

// nextOffset returns the first offset of a partition that the lake has yet to account for.
func (l *logAudit) nextOffset(ctx context.Context, p Partition, created record.Micros) (int64, error) {
	h := l.history
	if at := h.partitions[p.Name]; at != nil && at.ts >= created {
		return h.skipLost(p.Name, max(at.next, p.firstOffset()), p.Low), nil
	}
	if p.Low == 0 {
		return 0, nil
	}
	covered, err := l.isCovered(ctx, p.Name)
	if !covered { // the removed records may be older than the sink
		return p.Low, err
	}
	return h.skipLost(p.Name, p.firstOffset(), p.Low), err
}

// addGap leaves the offsets [from, to) of a partition to checkGaps, which then calls finish.
func (l *logAudit) addGap(partition string, from, to int64, finish func(*gap) error) {
	l.gaps = append(l.gaps, &gap{audit: l, partition: partition, from: from, to: to, size: 1, finish: finish})
}

// checkGaps reads the gaps from the log, and reports the records that should be in the lake.
func (l *logAudit) checkGaps(ctx context.Context) error {
	if l.keys.skipped > 0 { // the records of the skipped windows need not be read
		searches := make([]*search, len(l.gaps))
		for i, g := range l.gaps {
			searches[i] = newSearch(g.partition, g.from, g.to, l.begin)
		}
		if err := readPages(ctx, l.log, l.queue, searches); err != nil {
			return err
		}
		for i, g := range l.gaps {
			g.from = searches[i].from
		}
	}

	if err := readPages(ctx, l.log, l.queue, l.gaps); err != nil {
		return err
	}
	for _, g := range l.gaps {
		if g.missing > 0 {
			l.audit.reportf(l.keys.String(), "lacks %s of partition %q that the log has, from offset %d, %s",
				human.Count(g.missing, "record"), g.partition, g.first.Offset, lake.FormatTime(g.first.TS))
		}
		if err := g.finish(g); err != nil {
			return err
		}
	}
	return nil
}

// The first record of a gap is usually newer than the lake, so the first page has only that record.
// The second page has 32 KiB of payload, and each further page is 4 times larger.
const (
	secondPage = 32 << 10
	pageGrowth = 4
)

// gap is a pageReader of offsets that the lake does not have. It counts the records that should be
// in the lake, and stops at the first record that is newer than the lake's last window.
type gap struct {
	audit     *logAudit
	partition string
	from, to  int64 // the offsets that are left to read
	size      int64 // of the next page
	finish    func(*gap) error

	missing      int64
	first, newer *lake.Row // the first missing and the first newer record, or nil
}

func (g *gap) isDone() bool { return g.from >= g.to || g.newer != nil }

func (g *gap) nextPage() PageRequest {
	return PageRequest{Partition: g.partition, Offset: g.from, MaxBytes: g.size}
}

func (g *gap) consume(_ context.Context, page Page) error {
	if len(page.Rows) == 0 && g.from >= page.Low {
		g.to = g.from
	}
	g.from = max(g.from, page.Low) // retention may have removed more records meanwhile
	g.size = min(max(g.size*pageGrowth, secondPage), MaxFetchBytes)

	for _, row := range page.Rows {
		g.from = row.Offset + 1
		switch {
		case row.Offset >= g.to || row.TS < g.audit.begin || g.newer != nil:
		case row.TS >= g.audit.end:
			g.newer = &lake.Row{Offset: row.Offset, TS: row.TS}
		case g.missing == 0:
			g.first = &lake.Row{Offset: row.Offset, TS: row.TS}
			g.missing = 1
		default:
			g.missing++
		}
	}
	return nil
}

// search is a pageReader that finds the first offset in [from, to) that is not older than bound.
// It leaves that offset, or the end, in from. It tries the last offset first, because usually all
// are older.
type search struct {
	partition       string
	from, to, probe int64
	bound           record.Micros
	ts              record.Micros // of the record that was found, or never
}

func newSearch(partition string, from, to int64, bound record.Micros) *search {
	return &search{partition: partition, from: from, to: to, probe: to - 1, bound: bound, ts: lake.Never}
}

func (s *search) isDone() bool { return s.from >= s.to }

func (s *search) nextPage() PageRequest {
	return PageRequest{Partition: s.partition, Offset: s.probe, MaxBytes: 1}
}

func (s *search) consume(_ context.Context, page Page) error {
	switch {
	case len(page.Rows) == 0:
		s.to = s.probe
	case page.Rows[0].TS < s.bound:
		s.from = s.probe + 1
	default:
		s.to = s.probe
		s.ts = page.Rows[0].TS
	}
	s.probe = s.from + (s.to-s.from)/2
	return nil
}

// addBacklog keeps a backlog for countBacklog, and reports it if it has outlasted Options.Wait.
func (a *audit) addBacklog(ctx context.Context, b queueBacklog) error {
	a.backlogs = append(a.backlogs, b)
	if !slices.ContainsFunc(b.tails, func(t tail) bool { return t.oldest <= a.deadline }) {
		return nil
	}

	total, err := b.sum(ctx, a.options.Log)
	switch where := b.keys.String(); {
	case err != nil || total.Records == 0:
	case b.paused:
		a.reportf(where, "has %s, and is paused: queen status says how to resume it or stop it for good", total)
	default:
		a.reportf(where, "has %s after a wait of %v: queen status says why", total, a.options.Wait)
	}
	return err
}

func (b queueBacklog) sum(ctx context.Context, log Log) (lake.Backlog, error) {
	now, err := log.SafeTime(ctx)
	total := lake.Backlog{Queue: b.keys.Queue}
	oldest := now
	for _, t := range b.tails {
		total.Records += t.records
		oldest = min(oldest, t.oldest)
	}

	total.OldestSeconds = now.Time().Sub(oldest.Time()).Round(time.Millisecond).Seconds()
	return total, err
}

// countBacklog adds a backlog to the summary. An audit may take hours, in which the sink goes on.
// So this is the last step, and it counts separately what the sink has committed since the listing.
func (a *audit) countBacklog(ctx context.Context, b queueBacklog) error {
	log, summary := a.options.Log, a.Summary.Broker
	end, err := a.lateEnd(ctx, b)
	if err != nil {
		return err
	}

	searches := make([]*search, len(b.tails))
	for i, t := range b.tails {
		from := t.High
		if t.oldest < end && end <= t.LastWrite { // only a part of the tail was committed
			from = max(t.Low, t.High-t.records)
		}
		searches[i] = newSearch(t.Name, from, t.High, end)
	}
	if err := readPages(ctx, log, b.keys.Queue, searches); err != nil {
		return err
	}

	for i, t := range b.tails {
		if t.oldest < end {
			b.tails[i] = tail{records: t.High - searches[i].from, oldest: searches[i].ts}
			summary.DuringAudit += t.records - b.tails[i].records
		}
	}

	total, err := b.sum(ctx, log)
	if total.Records > 0 {
		summary.NotMirrored = append(summary.NotMirrored, total)
	}
	return err
}

// lateEnd returns the end of a queue's last window if the sink has committed that window to this
// lake after the listing. Otherwise it returns record.Beginning.
func (a *audit) lateEnd(ctx context.Context, b queueBacklog) (record.Micros, error) {
	if b.sink == "" {
		return record.Beginning, nil
	}
	p, err := a.options.Log.Pointer(ctx, b.sink, b.keys.Queue)
	if err != nil || !a.IsUnderPrefix(b.keys.QueueKeys, p) || p.K <= b.keys.Last {
		return record.Beginning, err
	}

	windows, err := a.ListManifests(ctx, b.keys.QueueKeys)
	if !windows[p.K] { // the audited lake is a copy
		return record.Beginning, err
	}
	return p.End, nil
}
