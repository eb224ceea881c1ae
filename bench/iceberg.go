package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing/fstest"
	"time"

	"queen/internal/cli/bench"
)

// withTables has the shortest interval, so that each measured window gets a version of its own.
var withTables = bench.Settings{"QUEEN_S3_ICEBERG": "true", "QUEEN_S3_ICEBERG_INTERVAL_MS": "1000"}

// iceberg measures what publishing Iceberg tables costs a backfill, and whether the cost of a window
// grows with its table.
func (b *suite) iceberg(ctx context.Context, bin bench.Build) ([]row, error) {
	s := newMemoryStore(metadataKeys)
	defer s.Close()
	parquet := parquetZstd.With(s.settings())
	// Wait for the table. Otherwise a backfill whose table has failed would count as a result.
	published := func(ctx context.Context, p *bench.Process) error {
		return waitPublished(ctx, p, len(p.Observed().Commits))
	}
	trials := []bench.Trial{
		{Name: parquetName + ", no table", Shape: bench.OneQueue, Settings: parquet},
		{
			Name:     parquetName + ", Iceberg table",
			Shape:    bench.OneQueue,
			Settings: parquet.With(withTables),
			After:    published,
		},
	}
	if err := b.repeat(ctx, trials, []bench.Build{bin}); err != nil {
		return nil, err
	}
	off := b.Samples[bin.Name].Summary(trials[0].Name)
	on := b.Samples[bin.Name].Summary(trials[1].Name)
	backfill := row{Name: trials[1].Name, Value: on.MBPerSecond, Unit: "MB/s", Cores: on.Cores}

	few, many := b.SizeMB, 100*b.SizeMB // numbers of windows in the lake
	early, err := b.windowCost(ctx, bin, few)
	if err != nil {
		return nil, err
	}
	late, err := b.windowCost(ctx, bin, many)
	if err != nil {
		return nil, err
	}
	growth := func(what, unit string, value, reference float64) row {
		r := row{Name: fmt.Sprintf("publish a window after %d, %s", many, what), Value: value, Unit: unit}
		return r.atMost(2, reference, fmt.Sprint("after ", few))
	}
	return []row{
		backfill.atLeast(0.95, off.MBPerSecond, "no table"),
		growth("time", "ms", late.ms, early.ms),
		growth("requests", "requests", late.requests, early.requests),
		growth("read and written", "kB", late.kB, early.kB),
		{Name: fmt.Sprintf("catch up with %d windows", many), Value: late.catchUpSeconds, Unit: "s"},
	}, nil
}

// publishCost is the average cost of publishing one window.
type publishCost struct {
	ms, requests, kB float64
	catchUpSeconds   float64 // time to publish all the windows that the lake already had
}

// windowCost measures the cost of publishing a window. The lake starts with as many windows as
// history says. A new broker continues that lake, and publishes each new window as a separate
// version of the table.
func (b *suite) windowCost(ctx context.Context, bin bench.Build, history int) (cost publishCost, err error) {
	b.Logf("publishing after %d windows", history)
	const queue = "live-0"
	s := newMemoryStore(metadataKeys)
	defer s.Close()
	sink := b.NewSink(s.settings(), queue)
	s.addHistory(sink["QUEEN_S3_PREFIX"], queue, history)
	dir, err := os.MkdirTemp(b.Work, "iceberg-")
	if err != nil {
		return cost, err
	}
	p, err := bench.Start(ctx, bin, dir, bench.NoWaits.With(sink, parquetZstd, withTables))
	if err != nil {
		return cost, err
	}
	defer p.Kill()
	if _, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/system/s3/resume", nil, []byte(`{}`)); err != nil {
		return cost, err
	}

	producer := b.LiveProducer(p)
	measured := min(64, max(4, b.SizeMB/10))
	for i := 0; i <= measured; i++ {
		if err := producer.Push(ctx, i, 1); err != nil {
			return cost, err
		}
		if err := waitPublished(ctx, p, history+i+1); err != nil {
			return cost, err
		}
		if i == 0 {
			cost.catchUpSeconds = time.Since(p.Observed().FirstWork).Seconds()
			s.takeUsage()
		}
	}
	usage, n := s.takeUsage(), float64(measured)
	cost.ms = usage.busy.Seconds() * 1000 / n
	cost.requests = float64(usage.requests) / n
	cost.kB = float64(usage.bytes) / 1000 / n
	return cost, p.Stop()
}

// waitPublished waits until the table of the only queue has this many windows.
func waitPublished(ctx context.Context, p *bench.Process, windows int) error {
	return p.Wait(ctx, "the table has caught up", func() (bool, error) {
		sinks, err := p.Sinks(ctx)
		if err != nil || len(sinks) == 0 || len(sinks[0].Queues) == 0 {
			return false, err
		}
		table := sinks[0].Queues[0].Iceberg
		if table.LastError != "" || table.MissingWindows+table.ExcludedRecords > 0 {
			return false, p.Errorf("the table is %+v", table)
		}
		return table.K >= windows, nil
	})
}

// These arguments of newMemoryStore select the objects that the store keeps.
const (
	everyKey     = ""
	metadataKeys = "/_queen/" // what the Iceberg publisher reads back
)

// memoryStore is a simulated S3 store without latency that keeps objects in memory.
type memoryStore struct {
	store
	keep     string // objects are discarded unless their key contains this text
	requests atomic.Int64

	mu      sync.Mutex
	objects map[string][]byte
	parts   map[string][]byte // of unfinished uploads, by the key followed by the part number
	usage   tableUsage
	began   time.Time // when the publisher began the current version of the table
}

// tableUsage counts the requests for the files of tables.
type tableUsage struct {
	requests, bytes int
	// busy is the total time spent on versions. A version begins when the publisher reads
	// version-hint.text, and ends when the publisher writes that file.
	busy time.Duration
}

func newMemoryStore(keep string) *memoryStore {
	s := &memoryStore{keep: keep, objects: map[string][]byte{}, parts: map[string][]byte{}}
	s.Server = httptest.NewServer(s)
	return s
}

func (s *memoryStore) takeUsage() (usage tableUsage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	usage, s.usage = s.usage, tableUsage{}
	return usage
}

func (s *memoryStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.requests.Add(1)
	key, query := strings.TrimPrefix(r.URL.Path, "/"+bench.StoreBucket+"/"), r.URL.Query()
	if query.Has("list-type") {
		s.list(w, query.Get("prefix"), query.Get("start-after"), int(parseFloat(query.Get("max-keys"))))
		return
	}
	if !strings.Contains(key, s.keep) {
		s.store.ServeHTTP(w, r)
		return
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	if query.Has("uploadId") {
		s.multipart(r.Method, key, query.Get("partNumber"), body)
		s.store.ServeHTTP(w, r)
		return
	}
	data, found := s.access(r.Method, key, body)
	if found && (r.Method == http.MethodGet || r.Method == http.MethodHead) {
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
		return
	}
	s.store.ServeHTTP(w, r)
}

// multipart stores a part of an upload, or joins the parts when the upload is completed.
func (s *memoryStore) multipart(method, key, part string, body []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch method {
	case http.MethodPut:
		s.parts[key+part] = body
	case http.MethodPost:
		var object []byte
		for n := 1; s.parts[key+strconv.Itoa(n)] != nil; n++ {
			object = append(object, s.parts[key+strconv.Itoa(n)]...)
			delete(s.parts, key+strconv.Itoa(n))
		}
		s.objects[key] = object
	}
}

// find returns the URL of an object whose key has this prefix and this suffix, or "".
func (s *memoryStore) find(prefix, suffix string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.objects {
		if strings.HasPrefix(key, prefix) && strings.HasSuffix(key, suffix) {
			return "s3://" + bench.StoreBucket + "/" + key
		}
	}
	return ""
}

// save writes all objects into a directory.
func (s *memoryStore) save(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	files := fstest.MapFS{}
	for key, data := range s.objects {
		files[key] = &fstest.MapFile{Data: data}
	}
	return os.CopyFS(dir, files)
}

// access stores the body of a PUT, counts the request, and returns the object.
func (s *memoryStore) access(method, key string, body []byte) (data []byte, found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if method == http.MethodPut {
		s.objects[key] = body
	}
	data, found = s.objects[key]
	if strings.Contains(key, "/iceberg/") {
		s.usage.requests++
		s.usage.bytes += len(data)
	}
	if isHint := strings.HasSuffix(key, "/version-hint.text"); isHint && method == http.MethodPut {
		s.usage.busy += time.Since(s.began)
	} else if isHint {
		s.began = time.Now()
	}
	return data, found
}

// list responds with a page of keys.
func (s *memoryStore) list(w io.Writer, prefix, after string, limit int) {
	var keys []string
	s.mu.Lock()
	for key := range s.objects {
		if strings.HasPrefix(key, prefix) && key > after {
			keys = append(keys, key)
		}
	}
	s.mu.Unlock()
	slices.Sort(keys)
	fmt.Fprintf(w, `<ListBucketResult><IsTruncated>%t</IsTruncated>`, len(keys) > limit)
	for _, key := range keys[:min(len(keys), limit)] {
		fmt.Fprintf(w, `<Contents><Key>%s</Key></Contents>`, key)
	}
	fmt.Fprint(w, `</ListBucketResult>`)
}

// addHistory adds the manifests of five-minute windows. The last window ended about an hour ago.
// The data objects are not needed, because publishing does not read them.
func (s *memoryStore) addHistory(prefix, queue string, windows int) {
	const tenant = "00000000-0000-0000-0000-000000000001"
	const length = 5 * time.Minute
	s.mu.Lock()
	defer s.mu.Unlock()
	begin := time.Now().UTC().Add(-time.Hour - time.Duration(windows)*length).Truncate(length)
	for k := 1; k <= windows; k, begin = k+1, begin.Add(length) {
		start, end := begin.UnixMicro(), begin.Add(length).UnixMicro()
		object := fmt.Sprintf("%s/tenant=%s/queue=%s/%s/w-%010d-%016d-%016d.parquet",
			prefix, tenant, queue, begin.Format("dt=2006-01-02/hour=15"), k, start, end)
		key := fmt.Sprintf("%s/_queen/tenant=%s/queue=%s/windows/%010d.json", prefix, tenant, queue, k)
		s.objects[key] = fmt.Appendf(nil, `{"sink":"default","tenant":%q,"queue":%q,"k":%d,"tStart":%d,"tEnd":%d,`+
			`"format":"parquet","compression":"zstd","layout":"merged",`+
			`"objects":[{"key":%q,"bytes":30000000,"records":400000,"sha256":"%064d"}],`+
			`"records":400000,"bytes":30000000,"partitions":10,"minTs":%d,"maxTs":%d,"lost":[],`+
			`"writer":"bench","committedAt":%q}`,
			tenant, queue, k, start, end, object, 0, start, end-1, begin.Format(time.RFC3339))
	}
}
