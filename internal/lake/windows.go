package lake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"

	"queen/broker/protocol"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Queue describes the windows of one queue that overlap a time range. The function Windows returns
// it.
type Queue struct {
	Tenant, Name string
	Windows      []Window // the selected windows that have records, in order
	Lost         int64    // records that retention removed before the sink read them
	Expired      bool     // a window in the range, or just before it, has expired
	Uncommitted  int      // data objects after the last manifest; 0 if the time range ends earlier
	Err          error    // why the windows cannot be selected; Windows is then empty

	reader *Reader
	keys   *QueueKeys
}

// Sink returns the name of the sink that has written the windows.
func (q Queue) Sink() string { return q.keys.Sink }

// Select is like the function Windows, for another time range of the same queue.
func (q Queue) Select(ctx context.Context, from, to record.Micros) (Queue, error) {
	defer Expect(q.reader.Store, q.reader.planSelection(q.keys, from, to))()
	return q.reader.selectWindows(ctx, q.keys, from, to)
}

// Window describes a window that was committed with records.
type Window struct {
	K            uint64
	MinTS, MaxTS record.Micros
	Records      int64  // as committed
	Erased       int64  // of Records
	manifest     string // key of the window's manifest
}

// LiveRecords returns how many records of the window are not erased.
func (w Window) LiveRecords() int64 { return w.Records - w.Erased }

// Windows returns the committed windows that overlap the time range [from, to). It sets Queue.Err
// if a window in the range is missing or has an invalid manifest. Only manifests are read.
func Windows(ctx context.Context, store Store, o Options, from, to record.Micros) ([]Queue, Summary, error) {
	r := NewReader(store, o)
	listed, err := r.Queues(ctx)
	if err != nil {
		return nil, r.Summary, err
	}

	defer Expect(store, PlanEach(listed, func(q *QueueKeys) []Object { return r.planSelection(q, from, to) }))()
	queues := make([]Queue, len(listed))
	for i, q := range listed {
		r.Summary.Queues++
		if queues[i], err = r.selectWindows(ctx, q, from, to); err != nil {
			queues[i].Windows = nil
			queues[i].Err = err
		}
	}
	return queues, r.Summary, ctx.Err()
}

func (r *Reader) selectWindows(ctx context.Context, q *QueueKeys, from, to record.Micros) (out Queue, err error) {
	out = Queue{Tenant: q.Tenant, Name: q.Queue, reader: r, keys: q}
	if q.Last == 0 && len(q.Data) > 0 {
		return out, fmt.Errorf("%s has %s but no manifest: unless its first window is still being uploaded, "+
			"restore %s/_queen/", q, human.Count(len(q.Data), "data object"), r.options.Prefix)
	}

	ks := slices.Sorted(maps.Keys(q.Manifests))
	first, err := r.searchWindows(ctx, q, ks, from)
	out.Expired = q.Expired > 0 && first == 0
	for i := first; i < len(ks) && err == nil; i++ {
		key := q.Manifests[ks[i]].Key
		m, err := r.ReadManifest(ctx, key)
		if err != nil {
			return out, err
		}

		q.Sink = m.Sink
		if i > 0 && ks[i] != ks[i-1]+1 && m.Start > from {
			var gaps Gaps
			if err := gaps.locate(ctx, r, q); err != nil {
				return out, err
			}
			return out, fmt.Errorf("%s: windows %d to %d have no manifest: %s. %s",
				q, ks[i-1]+1, ks[i]-1, GapCauses, gaps.Advice("--queue "+shell.Quote(q.Queue)+" "))
		}
		if m.Start >= to {
			return out, nil
		}

		out.Lost += m.LostRecords()
		switch {
		case m.Records == 0 || *m.MaxTS < from || *m.MinTS >= to:
		case r.skipIfCollected(ctx, q, &m):
			out.Expired = true
		default:
			if err := m.CheckReadable(); err != nil {
				return out, fmt.Errorf("%s: %w", q, err)
			}
			out.Windows = append(out.Windows, Window{
				K: m.K, MinTS: *m.MinTS, MaxTS: *m.MaxTS, Records: m.Records, Erased: m.Erased.Records(), manifest: key,
			})
		}
		if m.End >= to {
			return out, nil
		}
	}

	for key := range q.Data {
		if r.options.ParseKey(key).K > q.Last {
			out.Uncommitted++
		}
	}
	return out, err
}

// searchWindows returns the index in ks of the first window that ends after from. ks are the sorted
// numbers of the queue's windows. The search is binary, so it reads 20 of a million manifests.
func (r *Reader) searchWindows(ctx context.Context, q *QueueKeys, ks []uint64, from record.Micros) (_ int, err error) {
	first := sort.Search(len(ks), func(i int) bool {
		m, readErr := r.ReadManifest(ctx, q.Manifests[ks[i]].Key)
		err = cmp.Or(err, readErr)
		return m.End > from
	})
	return first, err
}

// ReadWindow passes every record of a window to the callback, as ReadObjects does, but with the JSON value null for
// a missing payload. index is the record's place in the window as it was committed, so no erasure changes it.
func ReadWindow(ctx context.Context, store Store, o Options, w Window, each func(index int64, row Row) error) error {
	m, err := NewReader(store, o).ReadManifest(ctx, w.manifest)
	if err != nil {
		return err
	}

	var passed int64
	return ReadObjects(ctx, store, &m, "", Visitor{
		Row: func(row Row) error {
			if len(row.Payload) == 0 {
				row.Payload = []byte("null")
			}
			passed++
			return each(passed-1, row)
		},
		Hole: func(run record.Run) error {
			passed += run.To - run.From + 1
			return nil
		},
	})
}

// ReadManifest reads the manifest at a key of the lake under prefix, and fails unless it is valid and its
// format can be read.
func ReadManifest(ctx context.Context, store Store, prefix, key string) (Manifest, error) {
	m, err := NewReader(store, Options{Prefix: prefix}).ReadManifest(ctx, key)
	if err != nil {
		return m, err
	}
	return m, m.CheckReadable()
}

// WindowOf returns the number of the window to which a data object belongs, or 0 for any other key.
func WindowOf(prefix, key string) uint64 {
	if parsed := parseKey(prefix+"/", key); parsed.kind == dataKey {
		return parsed.K
	}
	return 0
}

// Broker says which sinks a broker has, and how far they have come.
type Broker interface {
	// Pointer returns the commit pointer that a sink has for a queue, or nil.
	Pointer(ctx context.Context, sink, queue string) (*sinkapi.Pointer, error)
	// Sinks returns the registered sinks.
	Sinks(ctx context.Context) (protocol.SinksResponse, error)
}

// MirroredBy returns the name of a sink that mirrors the broker's queue q.Name into q's lake, or ""
// if no sink does. bucket and endpoint locate that lake, and are "" for a directory. b must serve
// q's tenant. The queue need not exist in the broker.
//
// Comparing locations is not enough: a store may have several addresses, and a directory has no
// bucket name. So a sink also matches if its commit pointer names a window of this lake.
func (q Queue) MirroredBy(ctx context.Context, b Broker, bucket, endpoint string) (string, error) {
	registered, err := b.Sinks(ctx)
	if err != nil {
		return "", err
	}

	var candidates []string
	for _, r := range registered.Sinks {
		// A paused queue counts too. So does any queue with options that the sink has mirrored here before,
		// because sinkEnabled=true would add its records to the same lake.
		owes := registered.Relation(r, q.Name).Owes()
		_, hasOptions := registered.Options[q.Name]
		itsBucket, prefix := r.Location().Split()
		switch {
		case !owes && !hasOptions:
		case prefix != q.reader.options.Prefix || itsBucket != cmp.Or(bucket, itsBucket):
		case owes && bucket != "" && endpoint == r.Endpoint:
			return r.Name, nil
		default:
			candidates = append(candidates, r.Name)
		}
	}

	for _, sink := range candidates {
		if wrote, err := q.hasLastWindowOf(ctx, b, sink); wrote || err != nil {
			return sink, err
		}
	}
	return "", nil
}

// hasLastWindowOf reports whether the lake has the window that a sink has committed last.
func (q Queue) hasLastWindowOf(ctx context.Context, b Broker, sink string) (bool, error) {
	p, err := b.Pointer(ctx, sink, q.Name)
	if err != nil || !q.reader.IsUnderPrefix(q.keys, p) {
		return false, err
	}
	windows, err := q.reader.ListManifests(ctx, q.keys) // the window may be newer than the first listing
	if err != nil || !windows[p.K] {
		return false, err
	}
	m, err := q.reader.ReadManifest(ctx, p.Manifest)
	if err != nil {
		return false, fmt.Errorf("compare the commit pointer of sink %q with the lake: %w", sink, err)
	}
	return m.End == p.End, nil
}
