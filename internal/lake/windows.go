package lake

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"slices"
	"sort"
	"strings"

	"queen/internal/base/human"
	"queen/internal/lake/parquetfile"
	"queen/stages/record"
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

	audit *audit
	keys  *queueKeys
}

// Select is like the function Windows, for another time range of the same queue.
func (q Queue) Select(ctx context.Context, from, to record.Micros) (Queue, error) {
	return q.audit.selectWindows(ctx, q.keys, from, to)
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
	a := &audit{store: store, options: o, report: func(Problem) {}}
	listed, err := a.list(ctx)
	if err != nil {
		return nil, a.summary, err
	}
	queues := make([]Queue, len(listed))
	for i, q := range listed {
		a.summary.Queues++
		if queues[i], err = a.selectWindows(ctx, q, from, to); err != nil {
			queues[i].Windows = nil
			queues[i].Err = err
		}
	}
	return queues, a.summary, ctx.Err()
}

func (a *audit) selectWindows(ctx context.Context, q *queueKeys, from, to record.Micros) (out Queue, err error) {
	out = Queue{Tenant: unescapeName(q.tenant), Name: unescapeName(q.queue), audit: a, keys: q}
	if q.last == 0 && len(q.data) > 0 {
		return out, fmt.Errorf("%s has %s but no manifest: unless its first window is still being uploaded, "+
			"restore %s/_queen/", q, human.Count(len(q.data), "data object"), a.options.Prefix)
	}

	ks := slices.Sorted(maps.Keys(q.manifests))
	first, err := a.searchWindows(ctx, q, ks, from)
	out.Expired = q.expired > 0 && first == 0
	for i := first; i < len(ks) && err == nil; i++ {
		key := q.manifests[ks[i]]
		m, err := a.readManifest(ctx, key)
		if err != nil {
			return out, err
		}

		if i > 0 && ks[i] != ks[i-1]+1 && m.Start > from {
			return out, fmt.Errorf("%s: windows %d to %d have no manifest, so records before %s are missing: "+
				"select a time range without them", q, ks[i-1]+1, ks[i]-1, iso(m.Start))
		}
		if m.Start >= to {
			return out, nil
		}

		out.Lost += m.lostRecords()
		if m.Records > 0 && *m.MaxTS >= from && *m.MinTS < to {
			if err := m.checkReadable(); err != nil {
				return out, fmt.Errorf("%s: %w", q, err)
			}
			w := Window{K: m.K, MinTS: *m.MinTS, MaxTS: *m.MaxTS, Records: m.Records, manifest: key}
			out.Windows = append(out.Windows, w)
		}
		if m.End >= to {
			return out, nil
		}
	}

	for key := range q.data {
		if parseKey(a.options.Prefix+"/", key).k > q.last {
			out.Uncommitted++
		}
	}
	return out, err
}

// searchWindows returns the index in ks of the first window that ends after from. ks are the sorted
// numbers of the queue's windows. The search is binary, so it reads 20 of a million manifests.
func (a *audit) searchWindows(ctx context.Context, q *queueKeys, ks []uint64, from record.Micros) (_ int, err error) {
	first := sort.Search(len(ks), func(i int) bool {
		m, readErr := a.readManifest(ctx, q.manifests[ks[i]])
		err = cmp.Or(err, readErr)
		return m.End > from
	})
	return first, err
}

// readManifest reads a manifest, and fails unless it is valid.
func (a *audit) readManifest(ctx context.Context, key string) (Manifest, error) {
	text, err := a.read(ctx, key)
	if err != nil {
		return Manifest{}, err
	}
	m, err := parseManifest(text)
	if err != nil {
		return m, fmt.Errorf("%s: %w", key, err)
	}
	if bad := m.check(parseKey(a.options.Prefix+"/", key)); len(bad) > 0 {
		return m, fmt.Errorf("%s: %s", key, strings.Join(bad, "; "))
	}
	return m, nil
}

// ReadWindow passes every record of a window to the callback, ordered by partition and then by
// time, whatever the format and layout. Every object is first copied to a temporary file and
// checked against its hash, so no record of a corrupt object is passed on. An error from the
// callback is returned unwrapped.
func ReadWindow(ctx context.Context, store Store, o Options, w Window, each func(Row) error) error {
	m, err := (&audit{store: store, options: o}).readManifest(ctx, w.manifest)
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
	m, err := (&audit{store: store, options: Options{Prefix: prefix}}).readManifest(ctx, key)
	if err != nil {
		return m, err
	}
	return m, m.checkReadable()
}

// WindowOf returns the number of the window to which a data object belongs, or 0 for any other key.
func WindowOf(prefix, key string) uint64 {
	if parsed := parseKey(prefix+"/", key); parsed.kind == dataKey {
		return parsed.k
	}
	return 0
}

// ReadObjects is like ReadWindow for a valid manifest, but a NULL payload stays nil. The temporary files are
// in dir, or in the system's directory if dir is "".
func ReadObjects(ctx context.Context, store Store, m *Manifest, dir string, each func(Row) error) error {
	for _, object := range m.Objects {
		var eachErr error
		err := readVerified(ctx, store, m, object, dir, func(_ int64, row Row) error {
			eachErr = each(row)
			return eachErr
		})
		if err != nil {
			return cmp.Or(eachErr, fmt.Errorf("%s: %w", object.Key, err))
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
		_, err := readParquetRows(ctx, file, m, nil, row)
		return err
	}
	lines := lineParser{isJSON: scansAsJSON}
	return lines.readJSONL(io.NewSectionReader(file, 0, file.Size), m.Compression, func(n int64, r Row) error {
		return cmp.Or(ctx.Err(), row(n, r))
	})
}

// spool copies up to limit bytes of an object to a temporary file in dir, and returns their SHA-256 too.
func spool(ctx context.Context, store Store, key, dir string, limit int64) (*parquetfile.SpoolFile, string, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return nil, "", fmt.Errorf("%w: %w", errStore, err)
	}
	defer body.Close()
	sum := sha256.New()
	file, err := parquetfile.SpoolIn(dir, io.TeeReader(io.LimitReader(body, limit), sum))
	if err != nil { // an error of the store or of this machine's disk, not a problem of the lake
		return nil, "", fmt.Errorf("%w: read %s: %w", errStore, key, err)
	}
	return file, hex.EncodeToString(sum.Sum(nil)), nil
}
