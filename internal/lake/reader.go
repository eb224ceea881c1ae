package lake

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Reader lists a lake and reads its manifests, for one command.
type Reader struct {
	Store   Store
	Summary Summary // the Reader counts what it leaves out, and the command adds what it reads

	options Options
	tables  tableSet // set by ListKeys
}

// NewReader returns a Reader for the part of a lake that o selects.
func NewReader(store Store, o Options) *Reader { return &Reader{Store: store, options: o} }

// QueueKeys holds the keys that listing the store found for one queue.
type QueueKeys struct {
	Tenant, Queue string
	Manifests     map[uint64]Object
	Data          map[string]Object
	Checkpoints   map[uint64]Object
	Markers       map[record.Micros]Object // by the start of their hour
	Resumes       []uint64                 // windows after which the lake was resumed
	Expired       uint64                   // the last expired window, or 0; the maps hold only later windows
	ExpiredEnd    record.Micros            // end of that window, if it has a manifest
	Last          uint64                   // the last window that has a manifest, expired or not
	Sink          string                   // the sink that the most recently read valid manifest names
	HasNonParquet bool                     // a data object has another format, even if its window has expired
	// MayOutliveSuccessors means that an erasure has rewritten the last manifest, and that no original object is
	// left. Later windows may then have expired with their manifests.
	MayOutliveSuccessors bool

	counted uint64         // the windows up to this one are in Summary.Expired
	dropped *record.Micros // the result of NewestSnapshot, once skipIfCollected has needed it
}

func (q *QueueKeys) String() string { return QueuePath(q.Tenant, q.Queue) }

// Queues returns the keys of each queue, without those of expired windows.
func (r *Reader) Queues(ctx context.Context) ([]*QueueKeys, error) {
	queues, err := r.ListKeys(ctx, func(Problem) {})
	if err != nil {
		return nil, err
	}

	defer Expect(r.Store, PlanEach(queues, r.PlanExpiry))()
	for _, q := range queues {
		if err := r.DropExpired(ctx, q, 0); err != nil {
			return nil, err
		}
	}
	return queues, nil
}

// ListKeys returns the keys of each queue. It reads no object. It counts and reports each key that
// the sink would not write.
func (r *Reader) ListKeys(ctx context.Context, report func(Problem)) ([]*QueueKeys, error) {
	reportf := func(key, format string, args ...any) {
		r.Summary.Problems++
		report(Problem{Where: key, What: fmt.Sprintf(format, args...)})
	}

	prefix := r.options.Prefix + "/"
	found := map[string]*QueueKeys{}
	markers := map[string]map[record.Micros]Object{}
	otherTenants := map[string]bool{}
	r.tables = tableSet{}

	for object, err := range r.Store.List(ctx, prefix) {
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(object.Key, prefix+"_queen/probe") {
			continue // written by `queen check` and by the sink, to test their access
		}
		if r.tables.add(r.options, object) || rosterPattern.MatchString(strings.TrimPrefix(object.Key, prefix)) {
			continue
		}

		p := parseKey(prefix, object.Key)
		if p.kind == unknownKey {
			reportf(object.Key, "is not a key of a lake: another program wrote it; use a separate prefix")
			continue
		}
		if r.options.Queue != "" && p.queue != record.EscapeName(r.options.Queue) {
			r.Summary.OtherQueues = true
			continue
		}
		if r.options.Tenant != "" && p.tenant != record.EscapeName(r.options.Tenant) {
			otherTenants[p.tenant] = true
			continue
		}

		name := p.tenant + "/" + p.queue
		if p.kind == markerKey { // an empty queue has markers too, but does not count as a queue of the lake
			if markers[name] == nil {
				markers[name] = map[record.Micros]Object{}
			}
			markers[name][p.start] = object
			continue
		}

		q := found[name]
		if q == nil {
			q = &QueueKeys{
				Tenant:      unescapeName(p.tenant),
				Queue:       unescapeName(p.queue),
				Manifests:   map[uint64]Object{},
				Data:        map[string]Object{},
				Checkpoints: map[uint64]Object{},
			}
			found[name] = q
		}

		switch p.kind {
		case dataKey:
			q.Data[object.Key] = object
			q.HasNonParquet = q.HasNonParquet || !strings.HasSuffix(object.Key, ".parquet")
		case manifestKey:
			if want := fmt.Sprintf("/%010d.json", p.K); !strings.HasSuffix(object.Key, want) {
				reportf(object.Key, "is not the canonical key of manifest %d", p.K)
			}
			q.Manifests[p.K] = object
			q.Last = max(q.Last, p.K)
		case checkpointKey:
			if want := fmt.Sprintf("/%010d.json.zst", p.K); !strings.HasSuffix(object.Key, want) {
				reportf(object.Key, "is not the canonical key of checkpoint %d", p.K)
			}
			q.Checkpoints[p.K] = object
		case resumeKey:
			q.Resumes = append(q.Resumes, p.K)
		}
	}

	r.Summary.OtherTenants = len(otherTenants)
	names := slices.Sorted(maps.Keys(found))
	out := make([]*QueueKeys, len(names))
	for i, name := range names {
		q := found[name]
		q.Markers = markers[name]
		out[i] = q
		if t := r.TableOf(q); t != nil {
			t.Manifests = maps.Clone(q.Manifests)
			t.Data = maps.Clone(q.Data)
		}
	}
	return out, nil
}

// Tables returns the Iceberg tables that ListKeys has found.
func (r *Reader) Tables() []*TableKeys { return r.tables.sorted() }

// TableOf returns the Iceberg table that ListKeys has found for a queue, or nil.
func (r *Reader) TableOf(q *QueueKeys) *TableKeys {
	tenant, err := record.ParseTenantID(q.Tenant)
	if err != nil {
		return nil
	}
	return r.tables[sinkstate.TableRoot(r.options.Prefix, tenant, q.Queue)]
}

// ForgetWindows removes the keys of the windows up to last from q.
func (r *Reader) ForgetWindows(q *QueueKeys, last uint64) {
	maps.DeleteFunc(q.Manifests, func(k uint64, _ Object) bool { return k <= last })
	maps.DeleteFunc(q.Checkpoints, func(k uint64, _ Object) bool { return k <= last })
	maps.DeleteFunc(q.Data, func(key string, _ Object) bool { return r.options.ParseKey(key).K <= last })
}

// IsUnderPrefix reports whether p, which may be nil, names a manifest of this lake.
func (r *Reader) IsUnderPrefix(q *QueueKeys, p *sinkapi.Pointer) bool {
	return p != nil && p.Manifest == r.ManifestKey(q, p.K)
}

// ManifestKey returns the key of the manifest of window k.
func (r *Reader) ManifestKey(q *QueueKeys, k uint64) string {
	return fmt.Sprintf("%s/_queen/%s/windows/%010d.json", r.options.Prefix, q, k)
}

// ListManifests returns the windows of a queue that have a manifest now.
func (r *Reader) ListManifests(ctx context.Context, q *QueueKeys) (map[uint64]bool, error) {
	windows := map[uint64]bool{}
	dir, _ := path.Split(r.ManifestKey(q, 1))
	for object, err := range r.Store.List(ctx, dir) {
		if err != nil {
			return nil, err
		}
		if key := r.options.ParseKey(object.Key); key.kind == manifestKey {
			windows[key.K] = true
		}
	}
	return windows, nil
}

// maxManifest limits how many bytes of a manifest are read. A larger manifest is reported as a
// problem instead of exhausting memory.
const maxManifest = 512 << 20

// ReadText returns the content of a manifest or a marker.
func ReadText(ctx context.Context, store Store, key string) ([]byte, error) {
	return readLimited(ctx, store, key, maxManifest)
}

func readLimited(ctx context.Context, store Store, key string, limit int64) ([]byte, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, limit))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	return text, nil
}

// LastWindows returns the number of the last manifest of each selected queue, by QueuePath. It
// lists no data objects.
func (r *Reader) LastWindows(ctx context.Context) (map[string]uint64, error) {
	o := r.options
	last := map[string]uint64{}
	for object, err := range r.Store.List(ctx, o.Prefix+"/_queen/tenant=") {
		if err != nil {
			return nil, err
		}

		p := o.ParseKey(object.Key)
		tenant, queue := unescapeName(p.tenant), unescapeName(p.queue)
		if p.kind == manifestKey && cmp.Or(o.Tenant, tenant) == tenant && cmp.Or(o.Queue, queue) == queue {
			path := QueuePath(tenant, queue)
			last[path] = max(last[path], p.K)
		}
	}
	return last, nil
}
