// Package audit checks that a lake is complete and undamaged, and can compare each record with the
// broker's log. Like package lake, it shares no code with the writer. Start with Verify.
package audit

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// Options of an audit.
type Options struct {
	lake.Options
	// Log, if not nil, is compared with the records. Tenant must then be the log's tenant, and ""
	// means the default tenant.
	Log Log
	// Unaligned says that the lake was written with alignment none, which its paths do not show.
	// Otherwise a window must stay inside its hour if the path has hour=, or else inside its day.
	Unaligned bool
	// Location is where the store is. It is zero for a directory, which counts as a copy of any lake
	// with the same prefix.
	Location sinkapi.Location
	// Wait, if positive, is how long Verify waits for the sink to catch up. The sink must mirror
	// all records that it owed when the audit started. Any such record that it still owes after the
	// wait is a problem.
	Wait time.Duration
	// From, if positive, makes Verify skip the windows and the tables' compacted files that were
	// written before this time, except for a queue's last window. It goes by Object.Modified and
	// not by the time of the records, so that the windows of a backfill or an erasure count as new.
	From record.Micros
	// Now, unless it is zero, says which snapshots are older than their table's snapshot age. Verify does
	// not read the compacted files that only those snapshots list, because gc may have removed them.
	Now time.Time
}

// Verify audits a lake, and calls report once for each problem. It returns an error only if the
// lake or the broker's queues cannot be listed. A failure to read one queue or table is a problem
// of that queue or table, and the audit continues with the next.
//
// For each queue, Verify checks in this order:
//   - Every key has a form that the sink writes.
//   - From the first window that has not expired, no window is missing and none overlap.
//   - Each manifest is in canonical form, matches its key, and has correct sums.
//   - The manifest's objects fit its layout, exist, and have the listed sizes and hashes.
//   - Records are well-formed, sorted, and inside their window and the path's hour or day.
//   - Typed columns continue the previous window's list, and hold the values of the payloads.
//   - Offsets continue from the previous window, except across lost ranges and after a resume.
//   - The erased records fill the holes in the objects exactly. Each counts as a record without a payload.
//   - Checkpoints can be read and belong to their windows.
//   - Each hour marker has the number of records in the hour's manifests.
//   - Every data object is named by a manifest.
//
// With Options.Log, Verify also checks that the lake is the sink's, that the windows reach up to the
// commit pointer, that no window of the last day's commits is missing, and that every record equals
// the log's record. It checks that every offset of the log is accounted for (logAudit), even in
// queues that have no window yet. Records of a deleted queue, or from before a `queen lake resume`,
// may exist only in the lake, so they are counted instead of compared.
//
// Each Iceberg table is then compared with the manifests (tableAudit).
//
// If a window has a format that this package cannot read, Verify checks the keys, sizes and hashes
// of its objects, and warns that the records were not verified.
func Verify(ctx context.Context, store lake.Store, o Options, report func(lake.Problem)) (lake.Summary, error) {
	if o.Log != nil && o.Tenant == "" {
		o.Tenant = record.DefaultTenant.String()
	}
	a := &audit{Reader: lake.NewReader(store, o.Options), options: o, report: report, deadline: record.Beginning}
	if o.Log != nil {
		if err := a.openLog(ctx); err != nil {
			return a.Summary, err
		}
	}

	queues, err := a.ListKeys(ctx, report)
	if err != nil {
		return a.Summary, err
	}

	done := lake.Expect(store, lake.PlanEach(queues, a.planQueue))
	for _, q := range queues {
		a.isolate(ctx, q.String(), func() error { return a.checkQueue(ctx, &queueAudit{QueueKeys: q}) })
	}
	done()

	done = lake.Expect(store, lake.PlanEach(a.Tables(), (*lake.TableKeys).PlanAudit))
	for _, t := range a.Tables() {
		a.isolate(ctx, t.Root, func() error { return a.checkTable(ctx, t) })
	}
	done()

	if o.Log != nil {
		err = cmp.Or(a.checkUnlistedQueues(ctx, queues), a.checkDeletedQueues(ctx), a.checkLateTables(ctx))
	}
	for _, b := range a.backlogs {
		a.isolate(ctx, b.keys.String(), func() error { return a.countBacklog(ctx, b) })
	}
	return a.Summary, cmp.Or(ctx.Err(), err)
}

type audit struct {
	*lake.Reader
	options Options
	report  func(lake.Problem)

	registered protocol.SinksResponse   // all sinks, and their relations to the queues
	sinks      []sinkstate.Registration // the sinks that write under the prefix
	sinkNames  []string                 // names of those sinks, and of the sinks in the manifests read so far
	deadline   record.Micros            // records up to this time must be mirrored; see Options.Wait
	backlogs   []queueBacklog
}

// queueAudit is a queue, and what the audit has found out about it.
type queueAudit struct {
	*lake.QueueKeys
	skipped    uint64         // the last window that Options.From leaves out, or 0; the maps hold only later windows
	firstLate  uint64         // the first window that was written after the listing, or 0; set by checkPointer
	unread     map[string]int // for each unknown format, how many windows could not be read
	hasBacklog bool           // the broker has records that are newer than the lake; set by checkLog
	columns    columnHistory
	hours      hourCounts
	erasures   *erasureFindings
}

func (a *audit) reportf(where, format string, args ...any) {
	a.Summary.Problems++
	a.report(lake.Problem{Where: where, What: fmt.Sprintf(format, args...)})
}

// isolate runs the audit of one queue or table. If that audit fails, isolate reports the error as a
// problem, so that the other audits can continue.
func (a *audit) isolate(ctx context.Context, where string, check func() error) {
	if ctx.Err() != nil {
		return
	}
	if err := check(); err != nil && ctx.Err() == nil {
		a.reportf(where, "could not be verified: %v", err)
	}
}

// isBeforeFrom reports whether an object is known to have been written before Options.From.
func (a *audit) isBeforeFrom(written time.Time) bool {
	return !written.IsZero() && a.options.From > 0 && record.MicrosOf(written) < a.options.From
}

// firstSelected returns the window from which on Options.From leaves none out.
func (a *audit) firstSelected(q *lake.QueueKeys) uint64 {
	var lastOld uint64
	for k, manifest := range q.Manifests {
		if a.isBeforeFrom(manifest.Modified) {
			lastOld = max(lastOld, k)
		}
	}
	return min(lastOld+1, q.Last)
}

// planQueue returns the objects that checkQueue reads.
func (a *audit) planQueue(q *lake.QueueKeys) (objects []lake.Object) {
	if table := a.TableOf(q); table != nil {
		objects = table.PlanNewest()
	}
	return slices.Concat(objects, a.PlanExpiry(q), a.PlanWindows(q, a.firstSelected(q)))
}

// skipEarlier removes from q the windows that have expired, and those that Options.From leaves out. If an
// erasure has changed a window among the latter since Options.From, skipEarlier audits that window on its own.
func (a *audit) skipEarlier(ctx context.Context, q *queueAudit) error {
	firstRecent := a.firstSelected(q.QueueKeys)
	_, dropped := a.NewestSnapshot(ctx, q.QueueKeys)
	if err := a.DropExpired(ctx, q.QueueKeys, dropped); err != nil {
		return err
	}

	if err := a.expireSurvivors(ctx, q); err != nil {
		return err
	}

	for _, k := range slices.Sorted(maps.Keys(q.Manifests)) {
		if k >= firstRecent {
			break
		}
		q.skipped = k
		if a.isBeforeFrom(q.Manifests[k].Modified) {
			a.Summary.Skipped++
			continue
		}

		h := newHistory(record.Beginning)
		if a.options.Log != nil && k > q.lastResume() {
			h.compare = newComparison(a.options.Log, q.Queue)
		}
		alone := *q
		alone.hours = hourCounts{records: map[record.Micros]int64{}}
		if err := a.checkWindow(ctx, &alone, k, h, map[string]bool{}); err != nil {
			return err
		}
	}
	if q.skipped > 0 {
		a.ForgetWindows(q.QueueKeys, q.skipped)
	}
	return nil
}

// lastResume returns the last window after which the lake was resumed, or 0.
func (q *queueAudit) lastResume() uint64 { return slices.Max(append([]uint64{0}, q.Resumes...)) }

// unaudited returns the last of the windows before the first audited one, or 0.
func (q *queueAudit) unaudited() uint64 { return max(q.Expired, q.skipped) }

func (a *audit) checkQueue(ctx context.Context, q *queueAudit) error {
	a.Summary.Queues++
	q.unread = map[string]int{}
	q.hours.records = map[record.Micros]int64{}
	q.erasures = new(erasureFindings)
	if err := a.skipEarlier(ctx, q); err != nil {
		return err
	}

	h := newHistory(record.Beginning)
	named := map[string]bool{}
	next := q.unaudited() + 1
	for _, k := range slices.Sorted(maps.Keys(q.Manifests)) {
		if a.options.Log != nil && h.compare == nil && k > q.lastResume() {
			h.compare = newComparison(a.options.Log, q.Queue)
		}

		if k != next {
			c, err := a.findCoverage(ctx, q)
			switch {
			case err != nil:
				return err
			case k == c.firstWindow() && !c.movedAway: // the sink has come back from another lake
				compare := h.compare
				h = newHistory(h.end)
				h.compare = compare
				h.begin = c.series.From
			default:
				a.reportf(q.String(), "windows %d to %d have no manifest, so the lake lacks their records: %s",
					next, k-1, lake.GapCauses)
			}
		}

		next = k + 1
		if err := a.checkWindow(ctx, q, k, h, named); err != nil {
			return err
		}
		if slices.Contains(q.Resumes, k) { // later windows come from another log, with its own offsets
			a.Summary.Resumes++
			h = newHistory(h.end)
		}
	}

	a.warnOfErasures(q.String(), q.erasures)
	for _, format := range slices.Sorted(maps.Keys(q.unread)) {
		a.options.Warnf(q.String(), "has %s in the unknown format %q: sizes and hashes were verified, "+
			"but not the records", human.Count(q.unread[format], "window"), format)
	}

	c, err := a.findCoverage(ctx, q)
	if err != nil {
		return err
	}
	if err := cmp.Or(a.checkEnd(ctx, q, c), a.checkMarkers(ctx, q)); err != nil {
		return err
	}

	if a.options.Log != nil && c.otherLake == "" {
		if q.Last < c.firstWindow() && !c.movedAway { // the lake's windows say nothing about what comes next
			h = newHistory(record.Beginning)
		}
		err = a.checkLog(ctx, q, h, c)
	}
	a.checkLeftovers(q, c, named)
	return err
}

// checkLeftovers reports the data objects and checkpoints that belong to no manifest.
func (a *audit) checkLeftovers(q *queueAudit, c coverage, named map[string]bool) {
	open := c.firstWindow() // the window that the sink commits next
	committed := record.Beginning
	if c.pointer != nil {
		open = max(open, c.pointer.K+1)
		committed = c.pointer.End
	}

	for _, key := range slices.Sorted(maps.Keys(q.Data)) {
		parsed := a.options.ParseKey(key)
		switch k := parsed.K; {
		case named[key]:
		case c.belongsElsewhere(k):
			a.options.Warnf(key, "is left from a window that was open when the sink moved away: "+
				"the other lake has its records, so remove it")
		case k == open && q.hasBacklog && parsed.End > committed:
			a.options.Warnf(key, "is not listed in any manifest yet, so it was not verified: its window is still open")
		default:
			a.reportf(key,
				"is not listed in any manifest (while the sink runs, an upload may be in progress: "+
					"verify again when it is idle)")
		}
	}

	for _, k := range slices.Sorted(maps.Keys(q.Checkpoints)) {
		if _, ok := q.Manifests[k]; !ok {
			a.reportf(q.Checkpoints[k].Key, "is a checkpoint of a window that has no manifest")
		}
	}
}

// checkWindow reads one manifest and its objects.
func (a *audit) checkWindow(ctx context.Context, q *queueAudit, k uint64, h *history, named map[string]bool) error {
	a.Summary.Windows++
	key := q.Manifests[k].Key
	text, err := lake.ReadText(ctx, a.Store, key)
	if err != nil {
		return err
	}

	m, err := parseCanonicalManifest(text)
	if err != nil {
		a.reportf(key, "%v", err)
	}
	for _, o := range m.Objects {
		named[o.Key] = true
	}
	if err != nil {
		return nil
	}

	q.Sink = m.Sink
	for _, bad := range m.Check(a.options.ParseKey(key)) {
		a.reportf(key, "%s", bad)
	}
	for _, bad := range q.columns.advance(&m) {
		a.reportf(key, "%s", bad)
	}
	if m.Start < h.end {
		a.reportf(key, "begins at %d, before window %d ends at %d", m.Start, k-1, h.end)
	}

	if h.end == record.Beginning {
		h.begin = m.Start
	}
	h.end = max(h.end, m.End)
	a.Summary.Lost += m.LostRecords()
	h.addLost(m.Lost)
	q.hours.count(&m)

	if err := h.compare.checkCaughtUp(ctx, &m); err != nil {
		return err
	}
	if err := a.checkObjects(ctx, q, key, &m, h); err != nil {
		return err
	}

	a.Summary.Erased += m.Erased.Records()
	if err := a.findErasedInLog(ctx, q, &m); err != nil {
		return err
	}

	h.dropPassedLosses(&m)
	if !m.HasKnownFormat() && len(m.Objects) > 0 {
		q.unread[m.Format]++
		// The offsets in this window are unknown, so the next window may begin at any offset.
		*h = *newHistory(h.end)
	}
	if point, ok := q.Checkpoints[k]; ok {
		return a.checkCheckpoint(ctx, point.Key, k, m.End)
	}
	return nil
}

// checkObjects checks every object of a window, and compares their totals with the manifest.
func (a *audit) checkObjects(ctx context.Context, q *queueAudit, key string, m *lake.Manifest, h *history) error {
	sum := objectChecker{
		manifest:   m,
		mismatches: make([]int64, len(m.Columns)),
		stats:      make([]typed.ColumnStats, len(m.Columns)),
	}

	complete := true
	for i := range m.Objects {
		r, err := a.checkObject(ctx, q, m, i, h)
		if err != nil {
			return err
		}
		if r == nil {
			complete = false
			continue
		}
		sum.add(r)
	}
	if !complete {
		return nil
	}

	if sum.partitions != m.Partitions {
		a.reportf(key, "has %s, its manifest says %d", human.Count(sum.partitions, "partition"), m.Partitions)
	}
	erased := m.Erased.Records()
	for i, c := range m.Columns {
		// The count stays as committed, and each erased record may have been a mismatch.
		if gone := c.Mismatches - sum.mismatches[i]; gone < 0 || gone > erased {
			a.reportf(key, "has %d mismatches in column %.70q, its manifest says %d",
				sum.mismatches[i], c.Name, c.Mismatches)
		}
		if c.Stats != nil && erased == 0 && !reflect.DeepEqual(sum.stats[i], *c.Stats) {
			a.reportf(key, "has other values in column %.70q than its stats say, so filters may miss records",
				c.Name)
		}
	}
	if sum.hasRecords && (m.MinTS == nil || m.MaxTS == nil || *m.MinTS != sum.minTS || *m.MaxTS != sum.maxTS) {
		a.reportf(key, "has timestamps from %d to %d, which differ from its manifest's minTs and maxTs",
			sum.minTS, sum.maxTS)
	}
	return nil
}

// checkObject checks the key and the size of a window's object i, and then its content. It returns a nil
// checker if it did not read the object's records. It may refresh m.
func (a *audit) checkObject(
	ctx context.Context, q *queueAudit, m *lake.Manifest, i int, h *history,
) (*objectChecker, error) {
	o := m.Objects[i]
	found, ok := q.Data[o.Key]
	if !ok {
		a.reportf(o.Key, "is named by the manifest of window %d but does not exist", m.K)
		return nil, nil
	}

	a.Summary.Objects++
	at := a.options.ParseKey(o.Key)
	if want := m.ObjectKey(a.options.Prefix, o, at); o.Key != want {
		a.reportf(o.Key, "is not the key of window %d, which is %s", m.K, want)
	}
	if limit := dayEnd(m.Start, at.Hour); m.End > limit && !a.options.Unaligned {
		a.reportf(o.Key, "ends at %s, outside its path (a lake written with QUEEN_S3_ALIGN=none needs --align none)",
			lake.FormatTime(m.End))
	}
	if !m.HasKnownFormat() {
		a.checkSize(o.Key, found.Size, o.Current())
		return nil, a.checkHash(ctx, o)
	}

	const anySize = 1 << 50
	stored, err := m.Download(ctx, a.Store, i, "", anySize)
	if err != nil {
		return nil, err
	}
	defer stored.Close()
	o = m.Objects[i]
	content, isNamed := o.Content(stored.SHA256)
	if !isNamed {
		content = o.Current()
	}
	a.checkSize(o.Key, stored.Size, content) // the size in the listing may be from before an erasure

	r := &objectChecker{audit: a, manifest: m, object: o, key: o.Key, history: h, limit: maxLineProblems}
	s, err := r.read(ctx, stored)
	if err := h.compare.compareHeld(ctx); err != nil { // also the records before a read error
		return nil, err
	}
	if err != nil {
		if ctx.Err() != nil || errors.Is(err, errLog) || errors.Is(err, lake.ErrStore) {
			return nil, err
		}
		a.reportf(o.Key, "cannot be read: %v", err)
		return nil, nil
	}
	r.finish(s, content)
	a.checkErasure(q, r, s)
	return r, nil
}

func (a *audit) checkSize(key string, size int64, want lake.Content) {
	if size != want.Bytes {
		a.reportf(key, "has %d bytes, its manifest says %d", size, want.Bytes)
	}
}

// checkHash compares an object with the hash in its manifest, without decoding the object.
func (a *audit) checkHash(ctx context.Context, o lake.DataObject) error {
	body, err := a.Store.Open(ctx, o.Key)
	if err != nil {
		return fmt.Errorf("read %s: %w", o.Key, err)
	}
	defer body.Close()

	hash := sha256.New()
	n, err := io.Copy(hash, body)
	if err != nil {
		return fmt.Errorf("read %s: %w", o.Key, err)
	}

	a.Summary.Bytes += n
	sum := hex.EncodeToString(hash.Sum(nil))
	if sum != o.SHA256 {
		a.reportf(o.Key, "has sha256 %s, its manifest says %s", sum, o.SHA256)
	}
	return nil
}

// checkCheckpoint audits the checkpoint of window k, which ends at the time end. A checkpoint is only
// a hint for finding an offset, so a damaged checkpoint does not affect any record.
func (a *audit) checkCheckpoint(ctx context.Context, key string, k uint64, end record.Micros) error {
	a.Summary.Checkpoints++
	got, err := lake.ReadCheckpoint(ctx, a.Store, key, k, func(lake.Position) error { return nil })
	d, isDamaged := errors.AsType[lake.Damage](err)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case isDamaged:
		a.reportf(key, "%s", d.What)
	case err != nil:
		return err
	case got != end:
		a.reportf(key, "ends at %d, its window at %d", got, end)
	}
	return nil
}
