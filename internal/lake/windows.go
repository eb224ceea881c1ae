package lake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"sort"

	"queen/broker/protocol"
	"queen/internal/base/human"
	"queen/internal/base/jsontext"
	"queen/internal/base/shell"
	"queen/internal/lake/parquetfile"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Queue describes the windows of one queue that overlap a time range. The function Windows returns
// it.
type Queue struct {
	Tenant, Name string
	Windows      []Window // the selected windows that have records, in order
	Lost         int64    // records that retention removed before the sink read them
	Expired      bool     // the range begins before the oldest window that has not expired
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

// Window describes a window that has records.
type Window struct {
	K            uint64
	MinTS, MaxTS record.Micros
	Records      int64
	manifest     string // key of the window's manifest
}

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
		if m.Records > 0 && *m.MaxTS >= from && *m.MinTS < to {
			if err := m.CheckReadable(); err != nil {
				return out, fmt.Errorf("%s: %w", q, err)
			}
			w := Window{K: m.K, MinTS: *m.MinTS, MaxTS: *m.MaxTS, Records: m.Records, manifest: key}
			out.Windows = append(out.Windows, w)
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

// ReadWindow passes every record of a window to the callback, ordered by partition and then by
// time, whatever the format and layout. Every object is first copied to a temporary file and
// checked against its hash, so no record of a corrupt object is passed on. An error from the
// callback is returned unwrapped.
func ReadWindow(ctx context.Context, store Store, o Options, w Window, each func(Row) error) error {
	m, err := NewReader(store, o).ReadManifest(ctx, w.manifest)
	if err != nil {
		return err
	}

	return ReadObjects(ctx, store, &m, "", func(row Row) error {
		if len(row.Payload) == 0 {
			row.Payload = []byte("null")
		}
		return each(row)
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

// ReadObjects is like ReadWindow for a valid manifest, but a NULL payload stays nil. The temporary files are
// in dir, or in the system's directory if dir is "". The error is a Damage if an object was downloaded
// completely, but is not what the manifest describes.
func ReadObjects(ctx context.Context, store Store, m *Manifest, dir string, each func(Row) error) error {
	for _, object := range m.Objects {
		var eachErr error
		err := readVerified(ctx, store, m, object, dir, func(_ int64, row Row) error {
			eachErr = each(row)
			return eachErr
		})
		switch {
		case err == nil:
		case eachErr != nil:
			return eachErr
		case ctx.Err() != nil || errors.Is(err, ErrStore) || errors.As(err, new(*fs.PathError)): // the temporary file
			return fmt.Errorf("%s: %w", object.Key, cmp.Or(ctx.Err(), err))
		default:
			return Damagef(object.Key, "%.500s", err)
		}
	}
	return nil
}

func readVerified(
	ctx context.Context, store Store, m *Manifest, o DataObject, dir string, row func(int64, Row) error,
) error {
	file, sum, err := spool(ctx, store, o.Key, dir, o.Bytes+1) // one more byte changes the hash
	if err != nil {
		return err
	}
	defer file.Close()
	if sum != o.SHA256 {
		return fmt.Errorf("sha256 is %s, its manifest says %s", sum, o.SHA256)
	}

	if m.Format == "parquet" {
		rows := func(f *parquetfile.File) iter.Seq2[parquetfile.Row, error] {
			f.IsJSON = jsontext.Valid
			return f.Rows()
		}
		_, err := readParquetRows(ctx, file, m, rows, row)
		return err
	}
	lines := lineParser{isJSON: jsontext.Valid}
	return lines.readJSONL(io.NewSectionReader(file, 0, file.Size), m.Compression, func(n int64, r Row) error {
		return cmp.Or(ctx.Err(), row(n, r))
	})
}

// spool copies up to limit bytes of an object to a temporary file in dir, and returns their SHA-256 too.
func spool(ctx context.Context, store Store, key, dir string, limit int64) (*parquetfile.SpoolFile, string, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return nil, "", fmt.Errorf("%w: %w", ErrStore, err)
	}
	defer body.Close()
	sum := sha256.New()
	file, err := parquetfile.SpoolIn(dir, io.TeeReader(io.LimitReader(body, limit), sum))
	if err != nil { // an error of the store or of this machine's disk, not a problem of the lake
		return nil, "", fmt.Errorf("%w: read %s: %w", ErrStore, key, err)
	}
	return file, hex.EncodeToString(sum.Sum(nil)), nil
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
