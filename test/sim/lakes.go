package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/broker/state"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// lakeStore reads one lake directly from the fake S3 server. Its keys lack the bucket's name.
type lakeStore struct {
	s3             *fakes3.Server
	bucket, prefix string
}

func (l lakeStore) Keys() (keys []string) {
	root := l.bucket + "/" + l.prefix + "/"
	for _, key := range l.s3.Keys() {
		if strings.HasPrefix(key, root) {
			keys = append(keys, key[len(l.bucket)+1:])
		}
	}
	return keys
}

func (l lakeStore) Object(key string) ([]byte, bool) { return l.s3.Object(l.bucket + "/" + key) }

func (l lakeStore) List(ctx context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return l.snapshot().List(ctx, prefix)
}

func (l lakeStore) Open(_ context.Context, key string) (io.ReadCloser, error) {
	data, ok := l.Object(key)
	if !ok {
		return nil, fmt.Errorf("%s: %w", key, fs.ErrNotExist)
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

func (l lakeStore) tableRoot(queue string) string {
	return sinkstate.TableRoot(l.prefix, record.DefaultTenant, queue)
}

func (l lakeStore) hintKey(queue string) string {
	return l.tableRoot(queue) + "/metadata/version-hint.text"
}

func (l lakeStore) metadataKey(queue string, version int64) string {
	return fmt.Sprintf("%s/metadata/v%d.metadata.json", l.tableRoot(queue), version)
}

// snapshot returns the lake with the keys that it has now.
func (l lakeStore) snapshot() partialLake { return partialLake{lakeStore: l, keys: l.Keys()} }

// partialLake lists only some keys of a lake.
type partialLake struct {
	lakeStore
	keys []string
}

func (l partialLake) Keys() []string { return l.keys }

// part leaves out the keys that belong neither to a queue nor to its table.
func (l partialLake) part(queue string) partialLake {
	directories := sinkstate.QueueDirectories(l.prefix, record.DefaultTenant, queue)
	l.keys = slices.DeleteFunc(slices.Clone(l.keys), func(key string) bool {
		return !slices.ContainsFunc(directories, func(dir string) bool { return strings.HasPrefix(key, dir) })
	})
	return l
}

func (l partialLake) List(_ context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return func(yield func(lake.Object, error) bool) {
		for _, key := range l.keys {
			data, _ := l.Object(key)
			if strings.HasPrefix(key, prefix) && !yield(lake.Object{Key: key, Size: int64(len(data))}, nil) {
				return
			}
		}
	}
}

// lakeHistory knows every window that the sink has written, even after the sink has moved to
// another lake or the operator has removed the window.
//
// It learns of a move or a rewind from the log, but accepts either only if the operator has asked
// for it. After any other change of the lake it forgets the old lake, so records that are only
// there count as missing. After any other rewind, the records count as duplicates.
type lakeHistory struct {
	sim *simulation

	mu      sync.Mutex
	applied uint64    // the raft index of the last update
	changed time.Time // when an update last found a move, a rewind or the end of a pause
	sink    string
	current lakeStore
	earlier []lakeStore
	queues  map[string]*queueLake

	askedMove    lakeStore // the target of the operator's last move
	askedRewinds map[string]bool
}

// queueLake has the windows of one queue.
type queueLake struct {
	windows   map[uint64]*window
	committed map[uint64]bool // the windows whose commit was seen
	rewinds   []rewind
	paused    bool
}

// window is a manifest with the records that it was committed with, even if some are erased. It is immutable.
type window struct {
	lake.Manifest
	key  string // of the manifest, with its bucket
	text []byte
	in   lakeStore
	rows []lakeRow
	seen time.Time // when the manifest was found
}

type lakeRow struct {
	Partition     string
	Offset        int64
	TS            time.Time
	Payload       json.RawMessage
	TransactionID string
}

// committedRows returns the window's rows in a new slice.
func (w *window) committedRows() (rows []lake.Row) {
	for _, r := range w.rows {
		rows = append(rows, lake.Row{
			Partition: r.Partition, Offset: r.Offset, TS: record.MicrosOf(r.TS),
			TxID: r.TransactionID, Payload: r.Payload,
		})
	}
	return rows
}

// rewind says that the windows from first on mirror the queue again, starting at the time from.
type rewind struct {
	first uint64
	from  record.Micros
}

func (h *lakeHistory) queue(name string) *queueLake {
	if h.queues[name] == nil {
		h.queues[name] = &queueLake{windows: map[uint64]*window{}, committed: map[uint64]bool{}}
	}
	return h.queues[name]
}

func (h *lakeHistory) locked(do func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	do()
}

// binding returns the name and the lake of the sink.
func (h *lakeHistory) binding() (sink string, in lakeStore) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sink, h.current
}

// lake returns the lake that the sink is bound to.
func (sim *simulation) lake() lakeStore {
	_, in := sim.lakes.binding()
	return in
}

func (h *lakeHistory) noteCommit(queue string, k uint64) {
	h.locked(func() { h.queue(queue).committed[k] = true })
}

// hasCommit reports whether a commit was seen.
func (h *lakeHistory) hasCommit() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, q := range h.queues {
		if len(q.committed) > 0 {
			return true
		}
	}
	return false
}

func (h *lakeHistory) isPaused(queue string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.queue(queue).paused
}

func (h *lakeHistory) changedSince(t time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.changed.After(t)
}

// failUnlessChanged reports what a comparison with the lake has found, unless a move or a rewind has
// happened since the given time. The cluster keeps running during a comparison, and either command
// empties the tables at once. So it is not enough to look for one before the comparison.
func (h *lakeHistory) failUnlessChanged(since time.Time, format string, args ...any) {
	time.Sleep(time.Millisecond) // so that a node finishes the command that it is applying
	h.update()
	if !h.changedSince(since) {
		h.sim.fail(format, args...)
	}
}

// update reads the sink's binding and commit pointers from the log, and new windows from the lake.
func (h *lakeHistory) update() {
	h.mu.Lock()
	defer h.mu.Unlock()
	proc := h.sim.newestNode()
	if proc != nil && proc.broker.State().Applied() >= h.applied {
		h.applied = proc.broker.State().Applied()
		h.readBinding(proc)
		h.readPointers(proc)
	}
	h.readWindows()
}

func (h *lakeHistory) readBinding(proc *process) {
	for _, r := range proc.registrations() {
		if r.Name == secondSink {
			continue
		}

		h.sink = r.Name
		bound := lakeStore{s3: h.sim.s3}
		bound.bucket, bound.prefix = r.Location().Split()
		if bound == h.current {
			continue
		}

		h.sim.faultLog.printf("  (the sink is now bound to %s)", r.Lake)
		if bound == h.askedMove {
			h.readWindows()
			h.earlier = append(h.earlier, h.current)
		} else {
			clear(h.queues)
		}
		h.current = bound
		h.changed = time.Now()
	}
}

// registrations returns the registered sinks, or none if the node has stopped.
func (proc *process) registrations() (registered sinkstate.Registrations) {
	_ = proc.broker.State().Read(func(r *state.Reader) (err error) {
		registered, err = r.Registrations(record.DefaultTenant)
		return err
	})
	return registered
}

func (h *lakeHistory) readPointers(proc *process) {
	prefix := "s3:" + h.sink + ":"
	entries, _ := proc.broker.LocalKV(record.DefaultTenant).Prefix(context.Background(), prefix) // it may have stopped
	for _, entry := range entries {
		name, isPointer := strings.CutSuffix(strings.TrimPrefix(entry.Key, prefix), ":committed")
		if !isPointer {
			continue
		}
		p, err := sinkapi.ParsePointer(entry.Value)
		if err != nil {
			h.sim.fail("%s: %v", entry.Key, err)
		}

		q := h.queue(name)
		if q.paused != p.Paused {
			q.paused = p.Paused
			h.changed = time.Now()
		}
		if !p.Rewound() {
			q.committed[p.K] = true
		}

		r := rewind{first: p.Series.First, from: p.Series.From}
		if p.Series.Origin == sinkapi.OriginRemirror && !slices.Contains(q.rewinds, r) &&
			(h.askedRewinds[name] || h.askedRewinds["*"]) {
			q.rewinds = append(q.rewinds, r)
			h.changed = time.Now()
		}
	}
}

func (h *lakeHistory) readWindows() {
	for _, key := range h.current.Keys() {
		dir, file, isManifest := strings.Cut(key, "/windows/")
		if !isManifest {
			continue
		}

		_, name, _ := strings.Cut(dir, "/queue=")
		q := h.queue(name)
		text, found := h.current.Object(key)
		old := q.windows[leadingNumber(file)]
		if !found || (old != nil && old.in == h.current && bytes.Equal(old.text, text)) {
			continue
		}

		w := &window{key: h.current.bucket + "/" + key, text: text, in: h.current, seen: time.Now()}
		err := json.Unmarshal(text, &w.Manifest)
		switch {
		case err != nil:
		case old != nil && old.in == w.in && len(old.Erased)+len(w.Erased) > 0:
			h.sim.checkManifest(old, w)
			w.rows = old.rows
			w.seen = old.seen
		default:
			err = w.readRows(key)
		}
		if err != nil {
			h.sim.fail("cannot read the lake of queue %s: %s: %v", name, key, err)
		}
		q.windows[w.K] = w
	}
}

// leadingNumber returns the number with which a text begins, or 0.
func leadingNumber(text string) (n uint64) {
	for ; text != "" && '0' <= text[0] && text[0] <= '9'; text = text[1:] {
		n = 10*n + uint64(text[0]-'0')
	}
	return n
}

// readRows reads the records of the manifest under key. If an object is missing, there are none.
func (w *window) readRows(key string) error {
	store := partialLake{lakeStore: w.in, keys: []string{key}}
	for _, o := range w.Objects {
		if _, found := w.in.Object(o.Key); found {
			store.keys = append(store.keys, o.Key)
		}
	}

	var lines bytes.Buffer
	_, err := lake.Cat(context.Background(), store, lake.Options{Prefix: w.in.prefix}, lake.Filter{}, &lines)
	if err != nil {
		return err
	}

	for line := range bytes.Lines(lines.Bytes()) {
		var row lakeRow
		if err := json.Unmarshal(line, &row); err != nil {
			return err
		}
		w.rows = append(w.rows, row)
	}
	return nil
}

// countedWindow is a window, reduced to the records that no later window is to have.
type countedWindow struct {
	window
	rewinds int  // how often the queue was mirrored again after this window
	current bool // the window is in the current lake, and no rewind follows it
}

// windowsOf returns the windows of a queue in all lakes, in order.
func (h *lakeHistory) windowsOf(queue string) (windows []countedWindow) {
	h.mu.Lock()
	defer h.mu.Unlock()
	q := h.queue(queue)
	for _, k := range slices.Sorted(maps.Keys(q.windows)) {
		w := countedWindow{window: *q.windows[k]}
		for _, r := range q.rewinds {
			if k >= r.first {
				continue
			}
			w.rewinds++
			w.rows = slices.DeleteFunc(slices.Clone(w.rows), func(row lakeRow) bool {
				return record.MicrosOf(row.TS) >= r.from
			})
			if k == r.first-1 && !q.committed[k] { // the rewind has discarded the window's intent
				w.Lost = nil
			}
		}

		w.current = w.in == h.current && w.rewinds == 0
		windows = append(windows, w)
	}
	return windows
}

// lakeRecords returns how many records of a queue the current lake has, without the erased ones.
func (sim *simulation) lakeRecords(queue string) (records int64) {
	sim.lakes.update()
	for _, w := range sim.lakes.windowsOf(queue) {
		if w.current {
			records += w.LiveRecords()
		}
	}
	return records
}

// totals returns the totals that a node shows for a queue, and those that the manifests of the current lake give.
func (sim *simulation) totals(proc *process, queue string) (got, want sinkapi.Totals) {
	key := "s3:" + sim.lakes.sink + ":" + record.EscapeName(queue) + ":committed"
	entries, _ := proc.broker.LocalKV(record.DefaultTenant).Entries(sim.t.Context(), []string{key})
	var pointer sinkapi.Pointer
	for _, entry := range entries {
		pointer, _ = sinkapi.ParsePointer(entry.Value) // readPointers reports an invalid pointer
	}

	current := sim.lake()
	got = pointer.TotalsIn(sinkapi.NewLocation(sim.s3.Endpoint(), current.bucket, current.prefix))
	want = sinkapi.Totals{RecordsSince: got.RecordsSince, BytesSince: got.RecordsSince}
	for _, w := range sim.lakes.windowsOf(queue) {
		if w.current && w.K >= got.RecordsSince {
			want.Records += w.Records
			want.Bytes += w.Bytes
		}
	}
	return got, want
}

// allCommitted reports whether the newest node has committed every window of the current lake. KV batches
// keep failing after the last fault, so a sink's backoff can leave an uploaded window without a commit for long.
func (sim *simulation) allCommitted() bool {
	sim.lakes.update()
	return !slices.ContainsFunc(sim.history.mirroredQueues(), func(queue string) bool {
		got, want := sim.totals(sim.newestNode(), queue)
		return got.Records < want.Records
	})
}

// checkTotals compares the totals that each node shows for a queue with the manifests of the current lake.
func (sim *simulation) checkTotals(queue string) {
	for _, m := range sim.machines {
		if got, want := sim.totals(m.running(), queue); got != want {
			sim.fail("node %d has the totals %+v for %s, but the manifests give %+v", m.id, got, queue, want)
		}
	}
}

func (l lakeStore) String() string { return fmt.Sprintf("s3://%s/%s", l.bucket, l.prefix) }
