package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/commit"
	"queen/internal/base/shell"
	"queen/internal/config"
	"queen/internal/health"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

// Limits on reading a bucket. A tenant controls its bucket, so these limits bound the memory that a
// hostile bucket can consume.
const (
	windowsPerPage   = 10
	previewRecords   = 20
	maxManifest      = 4 << 20  // bytes; enough for a manifest with about 12,000 objects
	maxManifestShown = 64 << 10 // bytes of WindowDetail.Manifest
	maxBucketViews   = 4        // concurrent requests, each of a different tenant
	manifestReads    = 3        // concurrent manifest reads within one request
	bucketTimeout    = 10 * time.Second
)

var errBucketTimeout = fmt.Errorf("the bucket did not respond within %v", bucketTimeout)

// bucketLimiter lets each tenant read its bucket in only one request at a time. A bucket that hangs
// then occupies 1 of the 4 slots, and other tenants can use the rest.
type bucketLimiter struct {
	slots   *semaphore.Weighted
	tenants sync.Map // maps record.TenantID to *semaphore.Weighted; has only tenants with a sink
}

func newBucketLimiter() *bucketLimiter {
	return &bucketLimiter{slots: semaphore.NewWeighted(maxBucketViews)}
}

func (l *bucketLimiter) acquire(ctx context.Context, tenant record.TenantID) (release func(), err error) {
	value, _ := l.tenants.LoadOrStore(tenant, semaphore.NewWeighted(1))
	own := value.(*semaphore.Weighted)
	if err := own.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	if err := l.slots.Acquire(ctx, 1); err != nil {
		own.Release(1)
		return nil, err
	}
	return func() {
		l.slots.Release(1)
		own.Release(1)
	}, nil
}

// queueLake reads the committed windows of one queue.
type queueLake struct {
	broker health.Broker
	cfg    *config.Sink
	client *s3client.Client
	queue  string
	last   uint64 // the commit pointer, as applied on this node
	admin  bool   // the caller may see the store's own text
}

// forCaller returns the error of a request to the store as the caller may see it. A store's message
// may name an IAM user and an account, so only an admin gets more than the status and the code.
func (l queueLake) forCaller(err error) error {
	e, ok := errors.AsType[*s3client.Error](err)
	if !ok || l.admin {
		return err
	}

	reason := "the bucket cannot be reached"
	if e.Status != 0 {
		reason = strings.TrimSpace(fmt.Sprintf("the bucket responded with %d %s", e.Status, e.Code))
	}
	return fmt.Errorf("%s (a token with the role admin sees the whole error)", reason)
}

// readLake calls read with the lake of the request's queue. It applies bucketLimiter and
// bucketTimeout.
func readLake[T any](
	ctx context.Context, c *Console, req Request, read func(context.Context, queueLake) (T, error),
) (none T, _ error) {
	if !req.OwnTenant {
		return none, service.NewError(protocol.CodeForbidden,
			"only a tenant itself can read its windows: sign in with one of its API keys")
	}

	l := queueLake{broker: c.opts.Broker, queue: req.Queue, admin: req.Admin}
	l.cfg, l.client = c.opts.Sinks.Bucket(req.Tenant)
	if l.cfg == nil {
		return none, service.NewError(protocol.CodeNotFound, "this node runs no sink for the tenant")
	}

	key := commit.NewKeys(l.cfg.Name, record.EscapeName(req.Queue)).Committed()
	entries, err := c.opts.Broker.LocalKV(l.cfg.Tenant).Entries(ctx, []string{key})
	if err != nil {
		return none, err
	}
	for _, entry := range entries {
		pointer, _ := sinkapi.ParsePointerWithoutColumns(entry.Value) // the sink reports an invalid pointer
		l.last = pointer.K
	}

	ctx, cancel := context.WithTimeoutCause(ctx, bucketTimeout, errBucketTimeout)
	defer cancel()
	release, err := c.reads.acquire(ctx, req.Tenant)
	if err != nil {
		return none, service.NewError(protocol.CodeOverloaded, "other requests are still reading the bucket: try again")
	}
	defer release()
	return read(ctx, l)
}

// Windows returns a WindowList that begins at window req.K.
func (c *Console) Windows(ctx context.Context, req Request) (WindowList, error) {
	return readLake(ctx, c, req, func(ctx context.Context, l queueLake) (WindowList, error) {
		newest := min(cmp.Or(req.K, l.last), l.last)
		list := WindowList{Last: l.last, Windows: make([]Window, min(newest, windowsPerPage))}
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(manifestReads)
		for i := range list.Windows {
			group.Go(func() (err error) {
				list.Windows[i], _, _, err = l.window(ctx, newest-uint64(i))
				return err
			})
		}
		return list, group.Wait()
	})
}

// Window describes window req.K, with its manifest and its first records.
func (c *Console) Window(ctx context.Context, req Request) (WindowDetail, error) {
	return readLake(ctx, c, req, func(ctx context.Context, l queueLake) (WindowDetail, error) {
		k := cmp.Or(req.K, l.last)
		if k == 0 || k > l.last {
			return WindowDetail{}, service.Errorf(protocol.CodeNotFound,
				"queue %.256q has no committed window %d", l.queue, k)
		}

		window, manifest, text, err := l.window(ctx, k)
		out := WindowDetail{
			Window:      window,
			Last:        l.last,
			ManifestURL: "s3://" + l.cfg.Bucket + "/" + l.manifestKey(k),
			Records:     []WindowRecord{},
		}
		if manifest == nil {
			return out, err
		}

		// The browser indents the text. Here, 4 MiB of nested lists could grow to gigabytes.
		out.Manifest = strings.ToValidUTF8(string(text[:min(len(text), maxManifestShown)]), "")
		out.ManifestTruncated = len(text) > maxManifestShown
		// A window without records only lists lost or erased records, or new columns. Its queue may have been deleted.
		if window.Records == 0 {
			return out, nil
		}

		cat := c.lakeCommand("cat", l.cfg, l.queue)
		out.CatCommand = cat + " --from " + window.Start + " --to " + window.End

		// A crafted file can make the Parquet library allocate gigabytes. So the broker never
		// parses Parquet from a bucket that a tenant controls, and reads the preview from the log
		// instead.
		read := l.recordsFromBucket
		out.FromLog = manifest.Format == "parquet" && l.cfg.Tenant != record.DefaultTenant
		if out.FromLog {
			read = l.recordsFromLog
		}
		records, err := read(ctx, manifest)
		out.Records = shownRecords(records, manifest.Erased, cat)
		if err != nil {
			out.RecordsError = fmt.Sprintf("%.1000v", err)
		}
		return out, nil
	})
}

// shownRecords leaves out the erased records, which an object has until the erasure replaces it. cat is the
// command that prints the queue's records.
func shownRecords(records []lake.PreviewRecord, erased record.Runs, cat string) []WindowRecord {
	shown := []WindowRecord{}
	for _, r := range records {
		at, err := time.Parse(time.RFC3339, r.TS)
		ts := record.Micros(at.UnixMicro())
		if erased.Has(r.Partition, ts, r.Offset) || (err != nil && len(erased) > 0) {
			continue
		}

		w := WindowRecord{PreviewRecord: r}
		if r.Truncated && err == nil { // the records of a push have the same timestamp
			w.CatCommand = fmt.Sprintf(`%s --partition %s --from %s --to %s | grep -F ',"offset":%d,"transactionId":'`,
				cat, shell.Quote(r.Partition), ts.ISO(), (ts + 1).ISO(), r.Offset)
		}
		shown = append(shown, w)
	}
	return shown
}

func (l queueLake) recordsFromBucket(ctx context.Context, m *upload.Manifest) (records []lake.PreviewRecord, _ error) {
	isEmptied := func(o upload.Object) bool { return o.Records == 0 || (o.Next != nil && o.Next.Records == 0) }
	objects := slices.DeleteFunc(slices.Clone(m.Objects), isEmptied)
	for _, object := range objects[:min(len(objects), previewRecords)] {
		more, err := l.preview(ctx, m, object, previewRecords-len(records))
		records = append(records, more...)
		if err != nil || len(records) == previewRecords {
			return records, err
		}
	}
	return records, nil
}

// recordsFromLog returns the first records of a window, leaving out any that the broker has
// removed.
func (l queueLake) recordsFromLog(ctx context.Context, m *upload.Manifest) (records []lake.PreviewRecord, _ error) {
	queue, exists := l.broker.Queues(l.cfg.Tenant, l.cfg.Name).Find(l.queue)
	if !exists {
		return nil, errors.New("the queue has been deleted")
	}

	log := l.broker.Log(l.cfg.Tenant)
	end, count := m.Start, 0
	for h, err := range log.Headers(ctx, queue.ID, m.Start, m.End) {
		if err != nil {
			return nil, err
		}
		end = h.TS + 1
		count += int(h.Count)
		if count >= previewRecords {
			break
		}
	}

	list, err := log.Preview(ctx, queue.ID, l.cfg.Name, m.K, m.Start, end)
	if err != nil {
		return nil, err
	}

	appends := list.Appends[:min(len(list.Appends), previewRecords)]
	err = log.Bodies(ctx, &list, appends, func(i int, body record.Body) error {
		for r, err := range body.Records() {
			if err != nil || len(records) == previewRecords {
				return err
			}

			p := lake.PreviewRecord{
				Partition:     list.Partitions[appends[i].Partition].Name,
				Offset:        r.Offset,
				TransactionID: string(r.TxID),
				TS:            body.Header().TS.ISO(),
			}
			p.SetPayload(r.Payload)
			records = append(records, p)
		}
		return nil
	})

	if err == nil && len(records) == 0 {
		err = errors.New("the broker no longer has them")
	}
	return records, err
}

func (l queueLake) manifestKey(k uint64) string {
	return upload.ManifestKey(l.cfg.Prefix, l.cfg.Tenant, l.queue, k)
}

// window reads the manifest of window k. If the bucket responds but the manifest is missing or
// unusable, the result is a Window with Error set, a nil manifest and a nil error.
func (l queueLake) window(ctx context.Context, k uint64) (w Window, m *upload.Manifest, text []byte, err error) {
	body, err := l.client.Open(ctx, l.manifestKey(k))
	if s3client.IsNotFound(err) {
		return Window{K: k, Error: "the manifest has expired, was deleted, or is under another prefix"}, nil, nil, nil
	}
	if err == nil {
		defer body.Close()
		text, err = io.ReadAll(io.LimitReader(body, maxManifest+1))
	}
	if err != nil {
		return w, nil, nil, service.NewError(protocol.CodeBucket, l.forCaller(err).Error())
	}

	if len(text) > maxManifest {
		return Window{K: k, Error: "the manifest is too large for the console: use `queen lake ls`"}, nil, nil, nil
	}
	if m, err = upload.ParseManifest(text); err != nil {
		return Window{K: k, Error: err.Error()}, nil, nil, nil
	}

	w = Window{
		K:          k,
		Start:      max(m.Start, 0).ISO(),
		End:        max(m.End, 0).ISO(),
		Records:    m.Records,
		Bytes:      m.Bytes,
		Objects:    len(m.Objects),
		Partitions: m.Partitions,
	}
	for _, lost := range m.Lost {
		w.Lost += lost.To - lost.From + 1
	}
	if len(m.Erased) > 0 {
		w.subtractErased(m)
	}
	return w, m, text, nil
}

// subtractErased replaces the totals of a manifest, which stay as they were committed, with the current ones.
func (w *Window) subtractErased(m *upload.Manifest) {
	w.Erased = m.Erased.Records()
	w.Records = max(m.Records-w.Erased, 0)

	var stored int64
	w.Bytes = 0
	for _, o := range m.Objects {
		w.Bytes += o.Bytes
		stored += o.Records
	}
	w.Unremoved = max(stored-w.Records, 0)
}

// preview returns up to n records from the beginning of an object.
func (l queueLake) preview(
	ctx context.Context, m *upload.Manifest, object upload.Object, n int,
) ([]lake.PreviewRecord, error) {
	windows := upload.Lake{Prefix: l.cfg.Prefix, Identity: upload.Identity{Tenant: l.cfg.Tenant, Queue: l.queue}}
	if !windows.OwnsObject(object.Key) {
		return nil, errors.New("the manifest names an object outside of its queue")
	}

	if m.Format == "parquet" {
		size, err := l.sizeOf(ctx, object)
		if err != nil {
			return nil, err
		}
		return lake.PreviewParquet(objectReaderAt{ctx: ctx, lake: l, key: object.Key}, size, m.Compression, n)
	}

	body, err := l.client.Open(ctx, object.Key)
	if err != nil {
		return nil, l.forCaller(err)
	}
	defer body.Close()
	return lake.PreviewJSONL(body, m.Compression, n)
}

// sizeOf asks the store if the manifest names several contents, because an erasure may be replacing the object.
func (l queueLake) sizeOf(ctx context.Context, object upload.Object) (int64, error) {
	if len(object.Contents()) == 1 {
		return object.Bytes, nil
	}
	size, found, err := l.client.Head(ctx, object.Key)
	if err == nil && !found {
		return 0, errors.New("an object has expired or was deleted")
	}
	return size, l.forCaller(err)
}

type objectReaderAt struct {
	ctx  context.Context
	lake queueLake
	key  string
}

func (r objectReaderAt) ReadAt(p []byte, offset int64) (int, error) {
	n, err := r.lake.client.ReadAt(r.ctx, r.key, p, offset)
	return n, r.lake.forCaller(err)
}
