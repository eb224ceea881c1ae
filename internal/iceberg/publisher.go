package iceberg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const (
	// maxWindows limits how many windows one version adds, and so how long publishing the version
	// holds memory.
	maxWindows = 64
	// versionBits limits the version numbers that are accepted from the bucket.
	versionBits = 48
)

// Publisher adds the committed windows of one queue to the queue's table, up to the commit pointer.
// It keeps no state: each step starts from the bucket, the commit pointer and the table's entry in
// the KV store.
//
// Invariants:
//
//  1. A version is written only after an intent with that version number is stored in the entry.
//     No number is used for two intents, so all publishers that write a key write the same bytes.
//  2. The entry changes only by compare-and-set. A publisher that has read an outdated entry
//     therefore cannot change it, and several publishers may run at once, on any nodes.
//  3. An intent names only committed windows, and starts after the last published window.
//  4. The entry marks a version as published only after the version's files are written. The hint
//     is written before that too, except in a drop or a compaction (see storeThenWriteHint).
//
// The hint (version-hint.text) names the current version, and is the only file that a Publisher
// overwrites with different bytes. A late PUT can set the hint back to an older version. That
// version is complete too, and the next step corrects the hint.
type Publisher struct {
	Table      Table
	Lake       Lake
	KV         sinkapi.KV
	PointerKey string // KV key of the queue's commit pointer
	// Now returns the log's safe time.
	Now func() record.Micros
	// SnapshotAge is how long a snapshot stays in the table after it has ceased to be current.
	SnapshotAge time.Duration
	// DropBefore, unless it is "", is the first UTC date that the table keeps. Step drops earlier days.
	DropBefore string
	// ClusterVersion, which may be nil, returns the version that the cluster has reached.
	ClusterVersion func() int
	// Columns, which may be nil, returns the queue's options. It is called after the table's entry was read, so a
	// fill misses no column from before its request.
	Columns func() typed.Options
	// Erasing, which may be nil, returns the last window whose manifest a running erasure may change, or 0. Only
	// the queue's owner may add such a window, so DropDays does not.
	Erasing func() uint64
	// WithMemory reserves the given number of bytes, calls fn, and releases the reservation.
	WithMemory func(ctx context.Context, bytes int64, fn func(context.Context) error) error
	// Hook is called after each PUT of a version. point names the step, so that a test can simulate
	// a crash there.
	Hook func(point string)
	// Notice is called with a message to log, in two cases: the table is built again, or it
	// continues from a version that the broker did not know.
	Notice func(message string)
}

// state holds the table's entry and the queue's commit pointer, which are read together.
type state struct {
	sinkstate.Table
	entryVersion uint64          // 0 if the table has no entry
	pointer      sinkapi.Pointer // K is 0 if no window is committed
}

// errChanged means that the entry must be read again before the next step, usually because another
// publisher has changed the entry.
var errChanged = errors.New("the entry has changed")

// EntryKey returns the KV key of the table's entry.
func (t Table) EntryKey() string { return sinkstate.TableKey(t.Sink, t.Queue) }

// Step publishes at most one version. It reports whether the table has caught up with the commit
// pointer that Step read at its start. If not, the caller should call Step again.
func (p *Publisher) Step(ctx context.Context) (caughtUp bool, err error) {
	s, err := p.load(ctx)
	if err != nil {
		return false, err
	}
	if s.pointer.K == 0 || s.pointer.Rewound() {
		return true, nil
	}

	// The locations differ if the table is new, or if the bucket or prefix has changed.
	if s.Location != p.Table.Location() {
		s.Location = p.Table.Location()
		s.Reset()
	}
	if series := s.pointer.Series; series.Origin == sinkapi.OriginRemirror && s.Published.K == 0 && s.Intent == nil {
		s.Published.K = series.First - 1 // the earlier windows were replaced, so they are not missing
	}
	s.DropBefore = max(s.DropBefore, p.DropBefore)

	err = p.step(ctx, s)
	if err == nil && s.hasCaughtUp() {
		err = p.refreshUnfilled(ctx, s)
	}
	if errors.Is(err, errChanged) {
		return false, nil
	}
	return err == nil && s.hasCaughtUp(), err
}

func (s *state) hasCaughtUp() bool {
	return s.Published.K == s.pointer.K && s.Intent == nil && !s.dropPending()
}

// DropDays removes the days before a date from the table, and returns how many records they had.
// The date is stored in the table's entry first. If the call fails after that, the queue's owner
// finishes the drop.
func (p *Publisher) DropDays(ctx context.Context, date string, dryRun bool) (records int64, err error) {
	var first *state
	for {
		s, err := p.load(ctx)
		switch {
		case err != nil:
			return 0, err
		case s.Location != p.Table.Location():
			return 0, fmt.Errorf("the table is at %q, which is not where this sink writes", s.Location)
		case s.pointer.Rewound():
			return 0, errors.New("the queue is being mirrored again, and has no table yet")
		case first == nil:
			first = new(*s)
		}

		switch {
		case s.Published.DroppedBefore >= date && s.Published.K >= min(first.Published.K, s.pointer.K):
			// The second condition waits for a rebuild to finish. A table is built again from its
			// first window if the drop finds that a file is missing.
			if !dryRun {
				err = p.advanceHint(ctx, s.Published.Version)
			}
			return max(0, s.Published.DroppedRecords-first.Published.DroppedRecords), err
		case dryRun:
			return p.countBefore(ctx, s.Published, date)
		case s.DropBefore < date:
			s.DropBefore = date
			err = p.store(ctx, s)
		case p.Erasing != nil && s.Published.K < p.Erasing():
			return 0, errors.New("the table is catching up during an erasure; the queue's owner drops the days later")
		default:
			err = p.step(ctx, s)
		}
		if err != nil && !errors.Is(err, errChanged) {
			return 0, err
		}
	}
}

// Remove takes the table out of the catalog until it gets another window. It sends no request to the
// bucket. check is called after the entry was read, and may refuse.
func (p *Publisher) Remove(ctx context.Context, check func() error) error {
	for {
		s, err := p.load(ctx)
		if err != nil {
			return err
		}
		if err := check(); err != nil {
			return err
		}
		s.RemovedThrough = max(s.pointer.K, s.Published.K)
		if err := p.store(ctx, s); !errors.Is(err, errChanged) {
			return err
		}
	}
}

// advanceHint writes the hint if it names an older version. An earlier drop may have failed before
// it wrote the hint, and the table of a deleted queue has no owner to repair that.
func (p *Publisher) advanceHint(ctx context.Context, version int64) error {
	hint, err := p.readHint(ctx)
	if err != nil || hint >= version {
		return err
	}
	return p.writeHint(ctx, version)
}

// countBefore returns how many records of a version are older than a date.
func (p *Publisher) countBefore(ctx context.Context, v sinkstate.TableVersion, date string) (records int64, err error) {
	err = p.WithMemory(ctx, versionMemory(v), func(ctx context.Context) error {
		w := versionWriter{table: p.Table, lake: readOnly{p.Lake}, hook: func(string) {}, base: v}
		next, err := w.write(ctx, v.Version+1, sinkstate.TableIntent{DropBefore: date}, nil)
		records = v.Records - next.Records
		return err
	})
	return records, err
}

// readOnly is a Lake that discards all writes.
type readOnly struct{ Lake }

func (readOnly) Put(context.Context, string, string, []byte) error { return nil }

func (s *state) dropPending() bool { return s.DropBefore > s.Published.DroppedBefore }

// step makes at most one change to the table, and updates s.
func (p *Publisher) step(ctx context.Context, s *state) error {
	hint, err := p.readHint(ctx)
	if err != nil {
		return err
	}

	newest, err := p.findNewest(ctx, s, hint)
	switch {
	case err != nil:
		return err
	// The hint names a compaction only after the entry does. So in the second case, the entry comes
	// from a backup that was taken during that compaction.
	case newest > s.LastVersion, hint == s.LastVersion && s.Intent != nil && s.Intent.Compact:
		return p.WithMemory(ctx, versionMemory(sinkstate.TableVersion{}), func(ctx context.Context) error {
			return p.adopt(ctx, s, newest)
		})
	case s.Intent != nil && !isKnownWriter(s.Intent.Writer): // another build's intent, or a compaction
		s.Intent = nil
		return p.store(ctx, s)
	case p.lacksFillMarker(s): // the fill was done below cluster version 12
		return cmp.Or(p.markFillThenStore(ctx, s), errChanged)
	case s.Intent != nil || s.dropPending() || s.Published.K < s.pointer.K:
		return p.WithMemory(ctx, versionMemory(s.Published), func(ctx context.Context) error {
			err := p.publish(ctx, s)
			if errors.Is(err, errFileMissing) {
				return p.rebuild(ctx, s, err.Error())
			}
			return err
		})
	case s.Published.K > s.pointer.K || s.Published.End != s.pointer.End:
		var rebuilt bool
		err := p.WithMemory(ctx, MaxWindowMemory, func(ctx context.Context) (err error) {
			rebuilt, err = p.checkLastWindow(ctx, s)
			return err
		})
		if rebuilt || err != nil {
			return err
		}
	}

	if hint >= s.Published.Version {
		return nil
	}
	switch _, found, err := p.readMetadata(ctx, s.Published.Version); {
	case err != nil:
		return err
	case !found:
		return p.rebuild(ctx, s, "its metadata file is missing")
	}
	return p.writeHint(ctx, s.Published.Version)
}

// publish writes the version that the open intent describes. If there is no open intent, it records
// a new intent first.
func (p *Publisher) publish(ctx context.Context, s *state) error {
	var windows []*Window
	var err error
	if s.Intent == nil {
		windows, err = p.plan(ctx, s)
	} else {
		windows, err = p.redo(ctx, s)
	}
	if err != nil || s.Intent == nil {
		return err
	}

	w := versionWriter{table: p.Table, lake: p.Lake, hook: p.Hook, base: s.Published}
	next, err := w.write(ctx, s.LastVersion, *s.Intent, windows)
	if err != nil {
		return err
	}

	isDrop := s.Intent.DropBefore != ""
	if next.MissingWindows > s.Published.MissingWindows {
		end, err := p.endOfGap(ctx, s, windows)
		if err != nil {
			return err
		}
		w.excluded = append(w.excluded, sinkstate.Span{From: s.Published.End, To: end})
	}

	s.setPublished(&w)
	s.Excluded = sinkstate.AddSpans(s.Excluded, w.excluded...)
	s.Intent = nil
	if isDrop {
		return p.storeThenWriteHint(ctx, s)
	}

	if err := p.writeHint(ctx, next.Version); err != nil {
		return err
	}
	p.Hook("after_iceberg_hint")
	return p.store(ctx, s)
}

// storeThenWriteHint publishes a drop or a compaction. The hint must never name such a version
// before the catalog serves it: a compaction may still be abandoned, and `queen lake gc` removes
// the compacted files of the days that the hinted version has dropped. If the hint is not written,
// the next step writes it.
func (p *Publisher) storeThenWriteHint(ctx context.Context, s *state) error {
	if err := p.store(ctx, s); err != nil {
		return err
	}
	if err := p.writeHint(ctx, s.Published.Version); err != nil {
		return err
	}
	p.Hook("after_iceberg_hint")
	return nil
}

// endOfGap returns where the windows that the open intent skips end. If the intent has no windows of
// its own and is being repeated, the commit pointer may have moved past that point.
func (p *Publisher) endOfGap(ctx context.Context, s *state, windows []*Window) (_ record.Micros, err error) {
	if len(windows) == 0 {
		windows, err = p.readWindows(ctx, s.Intent.From, min(s.Intent.From, s.pointer.K))
	}
	if len(windows) == 0 {
		return s.pointer.End, err
	}
	return windows[0].Start, nil
}

// plan stores the next intent and returns the intent's windows. If the table has to be built again,
// plan resets s and stores no intent. A drop that removes nothing needs no intent either.
func (p *Publisher) plan(ctx context.Context, s *state) (windows []*Window, err error) {
	in := p.newIntent()
	in.Writer = p.writer()

	switch {
	case s.dropPending():
		w := versionWriter{table: p.Table, lake: p.Lake, base: s.Published}
		switch found, err := w.hasDaysBefore(ctx, s.DropBefore); {
		case err != nil:
			return nil, err
		case !found: // the date still keeps out the windows of those days that are published later
			s.Published.DroppedBefore = s.DropBefore
			return nil, p.store(ctx, s)
		}
		in.DropBefore = s.DropBefore
	case s.Published.Manifests >= maxManifests:
		return nil, fmt.Errorf("the table is full, with %d objects: drop old days from it", s.Published.Files)
	default:
		if in.From, windows, err = p.readUnpublished(ctx, s.Published.K, s.pointer.K); err != nil {
			return nil, err
		}
		in.To = in.From + uint64(len(windows)) - 1
		if len(windows) == 0 || windows[0].Start != s.Published.End {
			if rebuilt, err := p.checkLastWindow(ctx, s); rebuilt || err != nil {
				return nil, err
			}
		}
		if in.Missing, err = p.findMissingObjects(ctx, s, in.From, windows); err != nil {
			return nil, err
		}
		if err := p.recallFills(ctx, s); err != nil {
			return nil, err
		}
	}

	s.LastVersion++
	s.Intent = &in
	return windows, p.store(ctx, s)
}

func (p *Publisher) newIntent() sinkstate.TableIntent {
	return sinkstate.TableIntent{At: p.Now(), SnapshotAge: record.Micros(p.SnapshotAge.Microseconds())}
}

// writer returns the latest writer that every node of the cluster knows.
func (p *Publisher) writer() int {
	switch {
	case p.hasVersion(12):
		return writer9
	case p.hasVersion(11):
		return writer8
	}
	return writer7
}

func (p *Publisher) hasVersion(clusterVersion int) bool {
	return p.ClusterVersion != nil && p.ClusterVersion() >= clusterVersion
}

// readUnpublished returns the next windows to publish, out of the windows k+1 to last, and the
// number of the first window returned. It skips leading windows that have no manifest, and then
// calls readWindows. If no window has a manifest, the returned number is last+1.
func (p *Publisher) readUnpublished(ctx context.Context, k, last uint64) (uint64, []*Window, error) {
	windows, err := p.readWindows(ctx, k+1, last)
	if err != nil || len(windows) > 0 {
		return k + 1, windows, err
	}
	next, err := p.Lake.NextWindow(ctx, k+1)
	if err != nil || next == 0 || next > last {
		return last + 1, nil, err
	}
	windows, err = p.readWindows(ctx, next, last)
	return next, windows, err
}

// redo returns the windows of the open intent. If the manifest of such a window has been deleted,
// the same bytes cannot be written again, so redo abandons the intent.
func (p *Publisher) redo(ctx context.Context, s *state) ([]*Window, error) {
	in := s.Intent
	if in.DropBefore != "" {
		return nil, nil
	}
	windows, err := p.readWindows(ctx, in.From, in.To)
	if errors.As(err, new(*ReplacingError)) { // the entry comes from a backup, and the manifest has changed since
		err = nil
	}
	if err != nil || in.From+uint64(len(windows)) > in.To {
		return windows, err
	}
	s.Intent = nil
	return nil, p.store(ctx, s)
}

// readWindows reads consecutive windows, starting at window first. It stops after window last,
// before a window without a manifest, or when it has enough windows for one version.
func (p *Publisher) readWindows(ctx context.Context, first, last uint64) ([]*Window, error) {
	var windows []*Window
	var memory int64
	for k := first; k <= last && len(windows) < maxWindows && memory < MaxWindowMemory; k++ {
		window, err := p.Lake.Window(ctx, k)
		if window == nil || err != nil {
			return windows, err
		}
		if window.Replacing {
			return nil, &ReplacingError{K: k}
		}
		windows = append(windows, window)
		memory += window.Memory
	}
	return windows, nil
}

// checkLastWindow builds the table again if the table's last window has been removed from the lake
// or replaced. That can happen after the broker was restored from a backup, if an operator removes
// the windows that are newer than the backup.
func (p *Publisher) checkLastWindow(ctx context.Context, s *state) (rebuilt bool, err error) {
	if s.Published.K == 0 {
		return false, nil
	}

	ahead := s.Published.K > s.pointer.K
	switch last, err := p.Lake.Window(ctx, s.Published.K); {
	case err != nil:
		return false, err
	case last == nil && ahead, last != nil && last.End != s.Published.End:
		return true, p.rebuild(ctx, s, fmt.Sprintf("window %d has been removed or replaced", s.Published.K))
	case ahead:
		return false, fmt.Errorf("the table has windows up to %d, but this broker has committed only %d: "+
			"run `queen lake resume`", s.Published.K, s.pointer.K)
	}
	return false, nil
}

func (p *Publisher) rebuild(ctx context.Context, s *state, reason string) error {
	s.Reset()
	s.CheckThrough = s.pointer.K
	if err := p.store(ctx, s); err != nil {
		return err
	}
	p.Notice("building the table again from the windows: " + reason)
	return nil
}

// findNewest returns the highest version number in the entry, the hint or the bucket.
//
// Usually the hint agrees with the entry, and one GET confirms that the next version does not
// exist. Otherwise the entry may be out of date, and findNewest lists the bucket. Trying one number
// after another would not work, because `queen lake gc` leaves gaps in the version numbers.
func (p *Publisher) findNewest(ctx context.Context, s *state, hint int64) (int64, error) {
	newest := max(hint, s.LastVersion)
	if hint > 0 && hint == s.Published.Version {
		if _, found, err := p.readMetadata(ctx, newest+1); !found || err != nil {
			return newest, err
		}
	}
	listed, err := p.highestListed(ctx, p.Table.key("v"), func(name string) string {
		return strings.TrimSuffix(name, ".metadata.json")
	})
	return max(newest, listed), err
}

// highestListed returns the highest version number in the keys that begin with prefix, or 0. number
// returns the part that has the number, given the rest of a key.
func (p *Publisher) highestListed(
	ctx context.Context, prefix string, number func(name string) string,
) (highest int64, err error) {
	for key, err := range p.Lake.ListKeys(ctx, prefix) {
		if err != nil {
			return 0, err
		}
		if version, err := strconv.ParseUint(number(strings.TrimPrefix(key, prefix)), 10, versionBits); err == nil {
			highest = max(highest, int64(version))
		}
	}
	return highest, nil
}

func (p *Publisher) readMetadata(ctx context.Context, version int64) (file []byte, found bool, err error) {
	return p.Lake.Get(ctx, p.Table.MetadataKey(version), MaxMetadataBytes)
}

// adopt continues from a version that the entry does not know, because the broker was restored or
// has lost its data.
func (p *Publisher) adopt(ctx context.Context, s *state, version int64) error {
	file, found, err := p.readMetadata(ctx, version)
	if err != nil {
		return err
	}

	known := s.Table
	s.Reset()
	s.CheckThrough = s.pointer.K
	if found {
		h, v, err := parseMetadata(file, version)
		if err != nil {
			return p.Table.unreadable(p.Table.MetadataKey(version), err)
		}

		s.DropBefore = max(s.Published.DroppedBefore, v.DroppedBefore)
		if h.location == s.Location {
			s.Published = v
			s.Excluded = excludedUpTo(v, known)
		} else { // the lake is a copy, and its metadata still points at the original
			s.Reset()
		}
	}

	// Each compaction that failed has used a number, and may have left only its compacted file.
	lastCompacted, err := p.highestListed(ctx, p.Table.compactedDir(), versionOfCompacted)
	if err != nil {
		return err
	}
	s.LastVersion = max(version, lastCompacted) + 1 // the previous broker may have begun one more version
	if err := p.store(ctx, s); err != nil {
		return err
	}

	p.Notice(fmt.Sprintf("the bucket has version %d, which this broker did not know; continuing after it", version))
	return errChanged // the next step checks the adopted version's windows and the hint
}

// excludedUpTo returns sinkstate.Table.Excluded for an adopted version. The metadata has only the number
// of the excluded records, so those that the entry did not know may be in any of the later windows.
func excludedUpTo(adopted sinkstate.TableVersion, known sinkstate.Table) []sinkstate.Span {
	isKnown := adopted.ExcludedRecords == known.Published.ExcludedRecords &&
		adopted.MissingWindows == known.Published.MissingWindows
	switch {
	case adopted.ExcludedRecords == 0 && adopted.MissingWindows == 0:
		return nil
	case isKnown || adopted.End <= known.Published.End:
		return known.Excluded
	}
	return sinkstate.AddSpans(known.Excluded, sinkstate.Span{From: known.Published.End, To: adopted.End})
}

// readHint returns the version that the hint names, or 0 if the hint is missing or is not a number.
func (p *Publisher) readHint(ctx context.Context) (int64, error) {
	text, _, err := p.Lake.Get(ctx, p.Table.HintKey(), 1<<10)
	version, parseErr := strconv.ParseUint(string(text), 10, versionBits)
	if parseErr != nil {
		return 0, err
	}
	return int64(version), err
}

func (p *Publisher) writeHint(ctx context.Context, version int64) error {
	return p.Lake.Put(ctx, p.Table.HintKey(), "text/plain", []byte(decimal(version)))
}

// load reads the table's entry and the commit pointer.
func (p *Publisher) load(ctx context.Context) (*state, error) {
	key := p.Table.EntryKey()
	results, _, err := p.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGetMany, Keys: []string{key, p.PointerKey}}})
	if err != nil {
		return nil, fmt.Errorf("read KV entry %s: %w", key, err)
	}

	s := &state{Table: sinkstate.Table{Queue: p.Table.Queue}}
	for _, entry := range results[0].Entries {
		if entry.Key == key {
			s.entryVersion = entry.Version
			s.Table, err = sinkstate.ParseTable(entry.Value)
		} else {
			s.pointer, err = sinkapi.ParsePointer(entry.Value)
		}
		if err != nil {
			return nil, fmt.Errorf("KV entry %s cannot be read: %w", entry.Key, err)
		}
	}

	if s.Queue != p.Table.Queue {
		return nil, fmt.Errorf("the table's name is taken by queue %q: rename one of the two", s.Queue)
	}
	return s, nil
}

// store writes the table's entry, or returns errChanged if another publisher has changed the entry.
// If the outcome of the write is unknown, the next step finds out by reading the entry. The
// operations in also take effect together with the write.
func (p *Publisher) store(ctx context.Context, s *state, also ...sinkapi.Op) error {
	p.noteDrop(s)
	p.noteUnfilled(s)
	value, err := sinkapi.MarshalEntry(s.Table)
	if err != nil {
		return err
	}

	put := sinkapi.Op{
		Kind:     sinkapi.OpPut,
		Key:      p.Table.EntryKey(),
		Value:    value,
		Forever:  true,
		Expect:   new(s.entryVersion),
		Required: true,
	}
	results, conflict, err := p.KV.Batch(ctx, append([]sinkapi.Op{put}, also...))
	switch {
	case err != nil:
		return fmt.Errorf("write KV entry %s: %w", p.Table.EntryKey(), err)
	case conflict != nil:
		return errChanged
	}

	s.entryVersion = results[0].Entry.Version
	return nil
}
