package main

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"queen/internal/cli/bench"
)

const (
	tenantCount    = 100
	tenantQueues   = 20
	hangingTenants = 10 // tenants 0 to 9
	tenantWindow   = 10 * time.Second
	tenantRound    = 2 * time.Second // every queue gets one record per round
	healthyPhase   = 30 * time.Second
	hangingPhase   = 80 * time.Second // includes the timeout of a hanging request, and its retry

	controlPlaneToken = "the-control-plane-token-of-the-benchmark"

	// A large window has 16 MiB of noise, which is 12 MiB when compressed.
	noiseBytes   = 64 << 10
	largeRecords = 256
)

var proxySettings = bench.Settings{
	"QUEEN_PROXY_EMBEDDED":     "true",
	"QUEEN_PROXY_PORT":         "0",
	"QUEEN_PROXY_SHARED_HOSTS": "127.0.0.1",
	"QUEEN_PROXY_CP_TOKEN":     controlPlaneToken,
	"QUEEN_ENCRYPTION_KEY":     strings.Repeat("ab", 32),
}

// noise generates payloads that barely compress: JSON strings of random bytes in base64.
type noise struct{}

func (noise) Sizes() (mean, largest int) { return noiseBytes, noiseBytes }

func (noise) AppendPayload(dst []byte, i int) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], uint64(i))
	random := make([]byte, noiseBytes/4*3)
	_, _ = rand.NewChaCha8(seed).Read(random) // never fails
	return append(base64.StdEncoding.AppendEncode(append(dst, '"'), random), '"')
}

// hangingStore is a store in which a bucket stops responding to uploads once it gets an upload of 1
// MiB or more. Only bench.StoreBucket never hangs. If a bucket hung from the start, its small
// windows would block and the large window would never start. The sink's probes of the bucket still
// succeed. That is the worst case, because the sink keeps starting windows, and those windows hold
// memory.
type hangingStore struct {
	store
	mu      sync.Mutex
	hanging map[string]bool // by bucket
}

func (s *hangingStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPut {
		bucket, _, _ := strings.Cut(r.URL.Path[1:], "/")
		size, _ := io.Copy(io.Discard, r.Body) // a broken upload just counts as smaller
		if s.hangs(bucket, size) {
			<-r.Context().Done()
			return
		}
	}
	s.store.ServeHTTP(w, r)
}

func (s *hangingStore) hangs(bucket string, uploadSize int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if bucket != bench.StoreBucket && uploadSize >= 1<<20 {
		s.hanging[bucket] = true
	}
	return s.hanging[bucket]
}

func (s *hangingStore) hangingBuckets() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.hanging)
}

// tenantLoad is a broker with many tenants.
type tenantLoad struct {
	*bench.Process
	proxyURL string
	headers  []http.Header // with the API key of each tenant
}

// tenants measures one process in three phases: without sinks, with a sink per tenant, and while
// the buckets of some tenants hang with large windows in flight.
func (b *suite) tenants(ctx context.Context, bin bench.Build) ([]row, error) {
	if bin.Name == baselineBuild {
		return nil, nil // the baseline may not support tenants
	}
	s3 := &hangingStore{hanging: map[string]bool{}}
	s3.Server = httptest.NewServer(s3)
	defer s3.Close()
	dir, err := os.MkdirTemp(b.Work, "tenants-")
	if err != nil {
		return nil, err
	}
	p, err := bench.Start(ctx, bin, dir, proxySettings.With(bench.Settings{
		"QUEEN_S3_EMBEDDED":  "true",
		"QUEEN_S3_MEMORY_MB": strconv.Itoa(b.MemoryMB),
	}))
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	load := &tenantLoad{Process: p}
	const healthyQueues = (tenantCount - hangingTenants) * tenantQueues

	b.Logf("%v without sinks", healthyPhase)
	if err := load.provision(ctx, tenantCount); err != nil {
		return nil, err
	}
	// Push large records before the sinks start. The phase without sinks then includes the memory
	// of large pushes, so that memory is not attributed to the sinks.
	if err := load.pushLarge(ctx); err != nil {
		return nil, err
	}
	off, err := load.run(ctx, healthyPhase, 0)
	if err != nil {
		return nil, err
	}

	b.Logf("%v with sinks", healthyPhase)
	if err := load.startSinks(ctx, s3.URL); err != nil {
		return nil, err
	}
	healthy, err := load.run(ctx, healthyPhase, healthyQueues)
	if err != nil {
		return nil, err
	}

	b.Logf("%v with hanging buckets", hangingPhase)
	if err := load.pushLarge(ctx); err != nil {
		return nil, err
	}
	hanging, err := load.run(ctx, hangingPhase, healthyQueues)
	if err != nil {
		return nil, err
	}
	if s3.hangingBuckets() == 0 {
		return nil, errors.New("no large upload reached a bucket, so the lag would prove nothing")
	}
	b.report.notef("Large uploads hung in %d of %d buckets; any others were still waiting to start theirs.",
		s3.hangingBuckets(), hangingTenants)

	lagRow := func(name string, u usage) row {
		r := row{
			Name:      name,
			Value:     u.lag,
			Unit:      "s lag",
			Cores:     u.cores - off.cores,
			MemoryMiB: u.memoryMiB - off.memoryMiB,
			BoundMiB:  float64(b.MemoryMB+64) + 3.0*noiseBytes/(1<<20),
		}
		return r.atMost(1, (2*tenantWindow + defaultGuard).Seconds(), "2 windows + guard")
	}
	return []row{
		lagRow(fmt.Sprintf("%d tenants of %d queues", tenantCount, tenantQueues), healthy),
		lagRow(fmt.Sprintf("the others while %d buckets hang", hangingTenants), hanging),
	}, nil
}

// controlPlane sends a request as the operator.
func (l *tenantLoad) controlPlane(ctx context.Context, method, path, body string) ([]byte, error) {
	header := http.Header{"X-Queen-Cp-Token": {controlPlaneToken}}
	return bench.Request(ctx, method, l.proxyURL+"/api/cp"+path, header, []byte(body))
}

func (l *tenantLoad) provision(ctx context.Context, tenants int) error {
	err := l.Wait(ctx, "the proxy listens", func() (bool, error) {
		l.proxyURL = l.Observed().ProxyURL
		return l.proxyURL != "", nil
	})
	if err != nil {
		return err
	}
	for i := range tenants {
		body, err := l.controlPlane(ctx, http.MethodPost, "/provision", fmt.Sprintf(`{"tenant_slug":"t%d"}`, i))
		if err != nil {
			return err
		}
		var resp struct {
			Key struct {
				APIKey string `json:"api_key"`
			}
		}
		if err := json.Unmarshal(body, &resp); err != nil {
			return err
		}
		l.headers = append(l.headers, http.Header{"Authorization": {"Bearer " + resp.Key.APIKey}})
	}
	return nil
}

func (l *tenantLoad) startSinks(ctx context.Context, endpoint string) error {
	for i := range tenantCount {
		bucket := bench.StoreBucket
		if i < hangingTenants {
			bucket = fmt.Sprint("hangs-", i)
		}
		body := fmt.Sprintf(`{"endpoint":%q,"region":"us-east-1","bucket":%q,"pathStyle":true,"accessKey":"bench",`+
			`"secretKey":"bench-secret","queues":"*","maxWindowMs":%d}`, endpoint, bucket, tenantWindow.Milliseconds())
		if _, err := l.controlPlane(ctx, http.MethodPut, fmt.Sprintf("/clusters/t%d/s3", i), body); err != nil {
			return err
		}
	}
	return l.WaitRestored(ctx, tenantCount*tenantQueues)
}

// push sends n records as a tenant, in one request. It spreads them over the given number of
// queues.
func (l *tenantLoad) push(ctx context.Context, tenant, queues int, source bench.Payloads, n int) error {
	p := bench.NewProducer(l.proxyURL, "q", bench.Shape{Queues: queues, Partitions: 1, PerAppend: 1}, source)
	p.Header = l.headers[tenant]
	return p.Push(ctx, 0, n)
}

// pushLarge gives each of the hanging tenants a large window. A push is never split over windows.
func (l *tenantLoad) pushLarge(ctx context.Context) error {
	for tenant := range hangingTenants {
		if err := l.push(ctx, tenant, 1, noise{}, largeRecords); err != nil {
			return err
		}
	}
	return nil
}

// run pushes in rounds for the given duration. It returns the peak memory since the process
// started, and the largest lake lag of the healthy queues.
func (l *tenantLoad) run(ctx context.Context, duration time.Duration, healthyQueues int) (usage, error) {
	var u usage
	begin := cpuNow(l.PID())
	for round := time.Tick(tenantRound); time.Since(begin.wall) < duration; <-round {
		for tenant := range tenantCount {
			if err := l.push(ctx, tenant, tenantQueues, bench.Events{}, tenantQueues); err != nil {
				return u, err
			}
		}
		lag, err := largestLag(ctx, l.Process, healthyQueues)
		if err != nil {
			return u, err
		}
		u.lag = max(u.lag, lag)
	}
	u.cores = cpuNow(l.PID()).coresSince(begin)
	u.memoryMiB = l.Observed().PeakMiB
	return u, nil
}
