package lake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Options of an audit or a listing.
type Options struct {
	Prefix string // root of the keys, without outer slashes
	// Tenant selects one tenant. If Log is set, Tenant must be the log's tenant, and "" means the
	// default tenant. Without a Log, "" means all tenants.
	Tenant string
	Queue  string // only this queue; empty = all
	Log    Log    // nil: the records are not compared with the log
	// Unaligned says that the lake was written with alignment none, which its paths do not show.
	// Otherwise a window must stay inside its hour if the path has hour=, or else inside its day.
	Unaligned bool
	// Location is where the store is. It is zero for a directory, which counts as a copy of any lake
	// with the same prefix.
	Location sinkapi.Location
	// Wait, if positive, is how long Verify waits for the sink to catch up. The sink must mirror
	// all records that were in the log when the audit started. Any such record that is still not in
	// the lake after the wait is a problem.
	Wait time.Duration
	// From, if positive, makes Verify skip the windows and the tables' compacted files that were
	// written before this time, except for a queue's last window. It goes by Object.Modified and
	// not by the time of the records, so that the windows of a backfill count as new.
	From record.Micros
	// Warn receives warnings: findings that are not problems, such as records that could not be
	// verified. It may be nil.
	Warn func(Problem)
	// QueueColumns, which may be nil, returns the queue option `columns` as the broker has it now.
	// The list must be valid (sinkapi.CheckColumns). DDL and Attach add it to their views.
	QueueColumns func(tenant, queue string) []sinkapi.Column
	// QueueNotices, which may be nil, returns the notices that the broker has for a queue. DDL and Attach
	// print them as comments.
	QueueNotices func(tenant, queue string) []sinkapi.Hint
}

// maxManifest limits how many bytes of a manifest are read. A larger manifest is reported as a
// problem instead of exhausting memory.
const maxManifest = 512 << 20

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
func Verify(ctx context.Context, store Store, o Options, report func(Problem)) (Summary, error) {
	if o.Log != nil && o.Tenant == "" {
		o.Tenant = record.DefaultTenant
	}
	a := &audit{store: store, options: o, report: report, deadline: record.Beginning}
	if o.Log != nil {
		if err := a.openLog(ctx); err != nil {
			return a.summary, err
		}
	}

	queues, err := a.listKeys(ctx)
	if err != nil {
		return a.summary, err
	}
	for _, q := range queues {
		a.isolate(ctx, q.String(), func() error { return a.checkQueue(ctx, q) })
	}
	for _, t := range a.tables.sorted() {
		a.isolate(ctx, t.root, func() error { return a.checkTable(ctx, t) })
	}

	if o.Log != nil {
		err = cmp.Or(a.checkUnlistedQueues(ctx, queues), a.checkDeletedQueues(ctx), a.checkLateTables(ctx))
	}
	for _, b := range a.backlogs {
		a.isolate(ctx, b.keys.String(), func() error { return a.countBacklog(ctx, b) })
	}
	return a.summary, cmp.Or(ctx.Err(), err)
}

type audit struct {
	store   Store
	options Options
	report  func(Problem)
	summary Summary
	tables  tableSet // set by listKeys

	allSinks     sinkstate.Registrations
	sinks        []sinkstate.Registration // the sinks that write under the prefix
	queueOptions map[string]sinkstate.QueueOptions
	sinkNames    []string      // names of those sinks, and of the sinks in the manifests read so far
	deadline     record.Micros // records up to this time must be mirrored; see Options.Wait
	backlogs     []queueBacklog
}

// queueKeys holds the keys that listing the store found for one queue.
type queueKeys struct {
	tenant, queue string // percent-encoded
	manifests     map[uint64]string
	data          map[string]Object
	checkpoints   map[uint64]Object
	resumes       []uint64       // windows after which the lake was resumed
	expired       uint64         // the last expired window, or 0; the maps hold only later windows
	expiredEnd    record.Micros  // end of that window, if it has a manifest
	firstRecent   uint64         // the first window whose manifest was not written before Options.From, or 0
	skipped       uint64         // the last window that Options.From leaves out, or 0; the maps hold only later windows
	dropped       record.Micros  // the table has dropped the days before this time; set only by Verify
	last          uint64         // the last window that has a manifest, expired or not
	firstLate     uint64         // the first window that was written after the listing, or 0; set by checkPointer
	sink          string         // the sink that the most recently read valid manifest names
	unread        map[string]int // for each unknown format, how many windows Verify could not read
	hasBacklog    bool           // the broker has records that are not mirrored yet; set by addBacklog
	hasNonParquet bool           // a data object has another format, even if its window has expired
	columns       columnHistory
	markers       *hourMarkers // nil if the queue has none
}

func (q *queueKeys) String() string { return "tenant=" + q.tenant + "/queue=" + q.queue }

func (a *audit) reportf(where, format string, args ...any) {
	a.summary.Problems++
	a.report(Problem{Where: where, What: fmt.Sprintf(format, args...)})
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

func (a *audit) warnf(where, format string, args ...any) {
	if a.options.Warn != nil {
		a.options.Warn(Problem{Where: where, What: fmt.Sprintf(format, args...)})
	}
}

// list returns the keys of each queue, without those of expired windows.
func (a *audit) list(ctx context.Context) ([]*queueKeys, error) {
	queues, err := a.listKeys(ctx)
	if err != nil {
		return nil, err
	}
	for _, q := range queues {
		if err := a.dropExpired(ctx, q); err != nil {
			return nil, err
		}
	}
	return queues, nil
}

// listKeys returns the keys of each queue. It reads no object.
func (a *audit) listKeys(ctx context.Context) ([]*queueKeys, error) {
	prefix := a.options.Prefix + "/"
	found := map[string]*queueKeys{}
	markers := map[string]*hourMarkers{}
	otherTenants := map[string]bool{}
	a.tables = tableSet{}

	for object, err := range a.store.List(ctx, prefix) {
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(object.Key, prefix+"_queen/probe") {
			continue // written by `queen check` and by the sink, to test their access
		}
		if a.tables.add(a.options, object) {
			continue
		}

		p := parseKey(prefix, object.Key)
		if p.kind == unknownKey {
			a.reportf(object.Key, "is not a key of a lake: another program wrote it; use a separate prefix")
			continue
		}
		if a.options.Queue != "" && p.queue != record.EscapeName(a.options.Queue) {
			a.summary.OtherQueues = true
			continue
		}
		if a.options.Tenant != "" && p.tenant != record.EscapeName(a.options.Tenant) {
			otherTenants[p.tenant] = true
			continue
		}

		name := p.tenant + "/" + p.queue
		if p.kind == markerKey { // an empty queue has markers too, but does not count as a queue of the lake
			if markers[name] == nil {
				markers[name] = &hourMarkers{keys: map[record.Micros]string{}, records: map[record.Micros]int64{}}
			}
			markers[name].keys[p.start] = object.Key
			continue
		}

		q := found[name]
		if q == nil {
			q = &queueKeys{
				tenant:      p.tenant,
				queue:       p.queue,
				manifests:   map[uint64]string{},
				data:        map[string]Object{},
				checkpoints: map[uint64]Object{},
				unread:      map[string]int{},
			}
			found[name] = q
		}

		switch p.kind {
		case dataKey:
			q.data[object.Key] = object
			q.hasNonParquet = q.hasNonParquet || !strings.HasSuffix(object.Key, ".parquet")
		case manifestKey:
			if want := fmt.Sprintf("/%010d.json", p.k); !strings.HasSuffix(object.Key, want) {
				a.reportf(object.Key, "is not the canonical key of manifest %d", p.k)
			}
			q.manifests[p.k] = object.Key
			q.last = max(q.last, p.k)
			if !a.isBeforeFrom(object.Modified) {
				q.firstRecent = min(p.k, cmp.Or(q.firstRecent, p.k))
			}
		case checkpointKey:
			if want := fmt.Sprintf("/%010d.json.zst", p.k); !strings.HasSuffix(object.Key, want) {
				a.reportf(object.Key, "is not the canonical key of checkpoint %d", p.k)
			}
			q.checkpoints[p.k] = object
		case resumeKey:
			q.resumes = append(q.resumes, p.k)
		}
	}

	a.summary.OtherTenants = len(otherTenants)
	names := slices.Sorted(maps.Keys(found))
	out := make([]*queueKeys, len(names))
	for i, name := range names {
		q := found[name]
		q.markers = markers[name]
		out[i] = q
		root := sinkstate.TableRoot(a.options.Prefix, unescapeName(q.tenant), unescapeName(q.queue))
		if t := a.tables[root]; t != nil {
			t.manifests = maps.Clone(q.manifests)
			t.data = maps.Clone(q.data)
		}
	}
	return out, nil
}

// dropExpired removes the keys of expired windows from q. A bucket's lifecycle rule deletes objects
// by age, and may apply to data, to manifests or to both. So all windows before the first window
// that still has data count as expired. If that first window lacks some objects, it counts as
// expired too. Anything missing after that point is damage, except in the days before q.dropped: a
// store deletes the objects that expire on one day in any order.
func (a *audit) dropExpired(ctx context.Context, q *queueKeys) error {
	ks := slices.Sorted(maps.Keys(q.manifests))
	if len(ks) > 0 {
		q.expired = max(ks[0], 1) - 1
	}
	first, err := a.findLastWithoutData(ctx, q, ks)
	if err != nil {
		return err
	}

	for _, k := range ks[first:] {
		text, err := a.read(ctx, q.manifests[k])
		if err != nil {
			return err
		}
		m, err := parseManifest(text)
		if err != nil {
			break // the caller reports the invalid manifest
		}

		q.sink = m.Sink
		missing := q.missingObjects(&m)
		if missing > 0 {
			q.expired = k
			q.expiredEnd = m.End
		}
		if missing < len(m.Objects) && m.End > q.dropped {
			break
		}
	}

	if q.expired > 0 {
		a.summary.Expired += int64(q.expired)
		a.forgetWindows(q, q.expired)
	}
	return nil
}

// forgetWindows removes the keys of the windows up to last from q.
func (a *audit) forgetWindows(q *queueKeys, last uint64) {
	maps.DeleteFunc(q.manifests, func(k uint64, _ string) bool { return k <= last })
	maps.DeleteFunc(q.checkpoints, func(k uint64, _ Object) bool { return k <= last })
	maps.DeleteFunc(q.data, func(key string, _ Object) bool { return parseKey(a.options.Prefix+"/", key).k <= last })
}

// isBeforeFrom reports whether an object is known to have been written before Options.From.
func (a *audit) isBeforeFrom(written time.Time) bool {
	return !written.IsZero() && a.options.From > 0 && record.MicrosOf(written) < a.options.From
}

// skipEarlier removes the windows that Options.From leaves out from q.
func (a *audit) skipEarlier(q *queueKeys) {
	for _, k := range slices.Sorted(maps.Keys(q.manifests)) {
		if k >= cmp.Or(q.firstRecent, q.last) {
			break
		}
		q.skipped = k
		a.summary.Skipped++
	}
	if q.skipped > 0 {
		a.forgetWindows(q, q.skipped)
	}
}

// unaudited returns the last of the windows before the first audited one, or 0.
func (q *queueKeys) unaudited() uint64 { return max(q.expired, q.skipped) }

// findLastWithoutData returns the index in ks of the last window that had objects and comes before all
// data that is left, or 0. The earlier manifests need not be read. They never expire under the rules of
// `queen lake lifecycle`, so a queue may have millions of them.
func (a *audit) findLastWithoutData(ctx context.Context, q *queueKeys, ks []uint64) (int, error) {
	firstData := uint64(math.MaxUint64)
	for key := range q.data {
		firstData = min(firstData, parseKey(a.options.Prefix+"/", key).k)
	}

	end, _ := slices.BinarySearch(ks, firstData)
	for i := end - 1; i > 0; i-- {
		text, err := a.read(ctx, q.manifests[ks[i]])
		if err != nil {
			return 0, err
		}
		if m, err := parseManifest(text); err == nil && len(m.Objects) > 0 {
			return i, nil
		}
	}
	return 0, nil
}

// missingObjects returns how many of the objects that a manifest names do not exist.
func (q *queueKeys) missingObjects(m *Manifest) (n int) {
	for _, o := range m.Objects {
		if _, ok := q.data[o.Key]; !ok {
			n++
		}
	}
	return n
}

func (a *audit) checkQueue(ctx context.Context, q *queueKeys) error {
	a.summary.Queues++
	_, q.dropped = a.newestSnapshot(ctx, q)
	if err := a.dropExpired(ctx, q); err != nil {
		return err
	}
	a.skipEarlier(q)

	h := newHistory(record.Beginning)
	lastResume := slices.Max(append([]uint64{0}, q.resumes...))
	named := map[string]bool{}
	next := q.unaudited() + 1
	for _, k := range slices.Sorted(maps.Keys(q.manifests)) {
		if a.options.Log != nil && h.compare == nil && k > lastResume {
			h.compare = newComparison(a.options.Log, unescapeName(q.queue))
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
				a.reportf(q.String(),
					"windows %d to %d have no manifest: they were deleted, and their records are not part of the lake",
					next, k-1)
			}
		}

		next = k + 1
		if err := a.checkWindow(ctx, q, k, h, named); err != nil {
			return err
		}
		if slices.Contains(q.resumes, k) { // later windows come from another log, with its own offsets
			a.summary.Resumes++
			h = newHistory(h.end)
		}
	}

	for _, format := range slices.Sorted(maps.Keys(q.unread)) {
		a.warnf(q.String(), "has %s in the unknown format %q: sizes and hashes were verified, but not the records",
			human.Count(q.unread[format], "window"), format)
	}

	c, err := a.findCoverage(ctx, q)
	if err != nil {
		return err
	}
	if err := cmp.Or(a.checkEnd(ctx, q, c), a.checkMarkers(ctx, q)); err != nil {
		return err
	}

	if a.options.Log != nil && c.otherLake == "" {
		if q.last < c.firstWindow() && !c.movedAway { // the lake's windows say nothing about what comes next
			h = newHistory(record.Beginning)
		}
		err = a.checkLog(ctx, q, h, c)
	}
	a.checkLeftovers(q, c, named)
	return err
}

// checkLeftovers reports the data objects and checkpoints that belong to no manifest.
func (a *audit) checkLeftovers(q *queueKeys, c coverage, named map[string]bool) {
	open := c.firstWindow() // the window that the sink commits next
	committed := record.Beginning
	if c.pointer != nil {
		open = max(open, c.pointer.K+1)
		committed = c.pointer.End
	}

	for _, key := range slices.Sorted(maps.Keys(q.data)) {
		parsed := parseKey(a.options.Prefix+"/", key)
		switch k := parsed.k; {
		case named[key]:
		case c.belongsElsewhere(k):
			a.warnf(key, "is left from a window that was open when the sink moved away: "+
				"the other lake has its records, so remove it")
		case k == open && q.hasBacklog && parsed.end > committed:
			a.warnf(key, "is not listed in any manifest yet, so it was not verified: its window is still open")
		default:
			a.reportf(key,
				"is not listed in any manifest (while the sink runs, an upload may be in progress: "+
					"verify again when it is idle)")
		}
	}

	for _, k := range slices.Sorted(maps.Keys(q.checkpoints)) {
		if _, ok := q.manifests[k]; !ok {
			a.reportf(q.checkpoints[k].Key, "is a checkpoint of a window that has no manifest")
		}
	}
}

// checkWindow reads one manifest and its objects.
func (a *audit) checkWindow(ctx context.Context, q *queueKeys, k uint64, h *history, named map[string]bool) error {
	a.summary.Windows++
	key := q.manifests[k]
	text, err := a.read(ctx, key)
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

	q.sink = m.Sink
	for _, bad := range m.check(parsedKey{tenant: q.tenant, queue: q.queue, k: k}) {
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
	a.summary.Lost += m.lostRecords()
	h.addLost(m.Lost)
	q.markers.count(&m)

	if err := h.compare.checkCaughtUp(ctx, &m); err != nil {
		return err
	}
	if err := a.checkObjects(ctx, q, key, &m, h); err != nil {
		return err
	}

	h.dropPassedLosses(&m)
	if !m.hasKnownFormat() && len(m.Objects) > 0 {
		q.unread[m.Format]++
		// The offsets in this window are unknown, so the next window may begin at any offset.
		*h = *newHistory(h.end)
	}
	if point, ok := q.checkpoints[k]; ok {
		return a.checkCheckpoint(ctx, point.Key, k, m.End)
	}
	return nil
}

// checkObjects checks every object of a window, and compares their totals with the manifest.
func (a *audit) checkObjects(ctx context.Context, q *queueKeys, key string, m *Manifest, h *history) error {
	sum := objectChecker{
		manifest:   m,
		mismatches: make([]int64, len(m.Columns)),
		stats:      make([]sinkapi.ColumnStats, len(m.Columns)),
	}

	complete := true
	for _, o := range m.Objects {
		r, err := a.checkObject(ctx, q, m, o, h)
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
	for i, c := range m.Columns {
		if sum.mismatches[i] != c.Mismatches {
			a.reportf(key, "has %d mismatches in column %.70q, its manifest says %d",
				sum.mismatches[i], c.Name, c.Mismatches)
		}
		if c.Stats != nil && !reflect.DeepEqual(sum.stats[i], *c.Stats) {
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

func (a *audit) read(ctx context.Context, key string) ([]byte, error) {
	return readManifestText(ctx, a.store, key)
}

func readManifestText(ctx context.Context, store Store, key string) ([]byte, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, maxManifest))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	return text, nil
}

// checkObject checks the key and the size of a data object, and then its content. It returns a nil
// checker if it did not read the object's records.
func (a *audit) checkObject(
	ctx context.Context, q *queueKeys, m *Manifest, o DataObject, h *history,
) (*objectChecker, error) {
	found, ok := q.data[o.Key]
	if !ok {
		a.reportf(o.Key, "is named by the manifest of window %d but does not exist", m.K)
		return nil, nil
	}

	a.summary.Objects++
	at := parseKey(a.options.Prefix+"/", o.Key)
	if want := m.key(a.options.Prefix, o, at); o.Key != want {
		a.reportf(o.Key, "is not the key of window %d, which is %s", m.K, want)
	}
	if limit := dayEnd(m.Start, at.hour); m.End > limit && !a.options.Unaligned {
		a.reportf(o.Key, "ends at %s, outside its path (a lake written with QUEEN_S3_ALIGN=none needs --align none)",
			iso(m.End))
	}
	if found.Size != o.Bytes {
		a.reportf(o.Key, "has %d bytes, its manifest says %d", found.Size, o.Bytes)
	}
	if !m.hasKnownFormat() {
		return nil, a.checkHash(ctx, o)
	}

	r := &objectChecker{audit: a, manifest: m, object: o, key: o.Key, history: h, limit: maxLineProblems}
	s, err := r.read(ctx)
	if err := h.compare.compareHeld(ctx); err != nil { // also the records before a read error
		return nil, err
	}
	if err != nil {
		if ctx.Err() != nil || errors.Is(err, errLog) || errors.Is(err, errStore) {
			return nil, err
		}
		a.reportf(o.Key, "cannot be read: %v", err)
		return nil, nil
	}
	r.finish(s)
	return r, nil
}

// checkHash compares an object with the hash in its manifest, without decoding the object.
func (a *audit) checkHash(ctx context.Context, o DataObject) error {
	body, err := a.store.Open(ctx, o.Key)
	if err != nil {
		return fmt.Errorf("read %s: %w", o.Key, err)
	}
	defer body.Close()

	hash := sha256.New()
	n, err := io.Copy(hash, body)
	if err != nil {
		return fmt.Errorf("read %s: %w", o.Key, err)
	}

	a.summary.Bytes += n
	sum := hex.EncodeToString(hash.Sum(nil))
	if sum != o.SHA256 {
		a.reportf(o.Key, "has sha256 %s, its manifest says %s", sum, o.SHA256)
	}
	return nil
}
