package measure

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"queen/bench/discard"
	"queen/bench/procfs"
	"queen/bench/report"
	"queen/internal/controlplane"
)

// The load of the tenant benchmark. Every queue gets one record per round.
const (
	tenantCount    = 100
	tenantQueues   = 20
	hangingTenants = 10
	tenantWindow   = 10 * time.Second
	tenantRound    = 2 * time.Second
	tenantPhase    = 30 * time.Second
	// hangingPhase includes the timeout of the hanging requests, and their retries.
	hangingPhase = 80 * time.Second
	tenantBudget = 512 // MiB, the default of QUEEN_S3_MEMORY_MB
	tenantToken  = "the-control-plane-token-of-the-benchmark"
)

// tenantCost is what was measured during one phase.
type tenantCost struct {
	cores, anon float64 // share of a core; peak MiB
	lag         float64 // s, the maximum of all queues whose bucket never hangs
}

// tenantLoad is a broker with many tenants.
type tenantLoad struct {
	*broker
	proxy string   // URL
	keys  []string // API keys, by tenant
}

// tenants measures one process in three phases: without sinks, with a sink per tenant, and with
// some of their buckets hanging.
func (b *Bench) tenants(ctx context.Context) (err error) {
	var hanging atomic.Bool
	var store discard.Server
	s3 := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Uploads that hang while probes succeed are the worst case: their windows hold memory.
		if hanging.Load() && strings.HasPrefix(r.URL.Path, "/hangs/") && r.Method == http.MethodPut {
			_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice a disconnect
			<-r.Context().Done()
			return
		}
		store.ServeHTTP(w, r)
	}))
	defer s3.Close()
	dir := b.newDir("tenants")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	q, err := b.startReady(ctx, dir, map[string]string{
		"QUEEN_S3_EMBEDDED": "true", "QUEEN_PROXY_EMBEDDED": "true", "QUEEN_PROXY_PORT": "0",
		"QUEEN_PROXY_SHARED_HOSTS": "127.0.0.1", "QUEEN_PROXY_CP_TOKEN": tenantToken,
		"QUEEN_ENCRYPTION_KEY": strings.Repeat("ab", 32),
	})
	if err != nil {
		return err
	}
	defer q.Kill()
	load := &tenantLoad{broker: q}
	var costs []tenantCost
	for _, phase := range []struct {
		prepare  func() error
		duration time.Duration
	}{
		{func() error { return load.provision(ctx) }, tenantPhase},
		{func() error { return load.startSinks(ctx, s3.URL) }, tenantPhase},
		{func() error { hanging.Store(true); return nil }, hangingPhase},
	} {
		if err := phase.prepare(); err != nil {
			return err
		}
		cost, err := load.run(ctx, phase.duration)
		if err != nil {
			return err
		}
		costs = append(costs, cost)
	}
	return b.tenantLines(costs[0], costs[1], costs[2])
}

func (b *Bench) tenantLines(off, on, hung tenantCost) error {
	what := fmt.Sprintf("%d tenants of %d queues, ", tenantCount, tenantQueues)
	memory := max(on.anon, hung.anon) - off.anon
	memoryLimit := tenantBudget + 64.0
	lagLimit := 2*tenantWindow.Seconds() + idleGuard
	const phases = "without sinks %.0f, with sinks %.0f, with hanging buckets %.0f; one process, not a median"
	return errors.Join(
		b.add(report.Line{
			Row: "tenants.memory", What: what + "memory", Target: fmt.Sprintf("<= %.0f MiB", memoryLimit),
			Measured: fmt.Sprintf("%.0f MiB", memory), Ratio: fmt.Sprintf("%.2f", memory/memoryLimit),
			Result: report.AtMost(memory, memoryLimit, true),
			Notes:  []string{fmt.Sprintf("peak RssAnon, MiB: "+phases, off.anon, on.anon, hung.anon)},
		}, "-only tenants"),
		b.add(report.Line{
			Row: "tenants.memory", What: what + "CPU", Target: "-", Ratio: "-", Result: report.Reported,
			Measured: fmt.Sprintf("%.0f %% of a core", 100*(on.cores-off.cores)),
			Notes:    []string{fmt.Sprintf("%% of a core: "+phases, 100*off.cores, 100*on.cores, 100*hung.cores)},
		}, "-only tenants"),
		b.add(report.Line{
			Row: "tenants.lag", What: fmt.Sprintf("lag of the others while %d tenants' buckets hang", hangingTenants),
			Target: fmt.Sprintf("< %.0f s", lagLimit), Measured: fmt.Sprintf("%.1f s", hung.lag),
			Ratio: fmt.Sprintf("%.2f", hung.lag/lagLimit), Result: report.AtMost(hung.lag, lagLimit, true),
			Notes: []string{fmt.Sprintf("the maximum of all queues, polled every %v; before the buckets hung: %.1f s",
				tenantRound, on.lag)},
		}, "-only tenants"))
}

func (l *tenantLoad) provision(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	line, err := l.WaitLine(wait, "the proxy is on")
	if err != nil {
		return err
	}
	_, rest, _ := strings.Cut(line.Text, "url=")
	l.proxy, _, _ = strings.Cut(rest, " ")
	for i := range tenantCount {
		var resp controlplane.ProvisionResponse
		if err := l.call(ctx, "POST", "/api/cp/provision", "", fmt.Sprintf(`{"tenant_slug":"t%d"}`,
			i), &resp); err != nil {
			return err
		}
		l.keys = append(l.keys, resp.Key.APIKey)
	}
	return nil
}

func (l *tenantLoad) startSinks(ctx context.Context, endpoint string) error {
	for i := range tenantCount {
		name := bucket
		if i < hangingTenants {
			name = "hangs"
		}
		body := fmt.Sprintf(`{"endpoint":%q,"region":%q,"bucket":%q,"pathStyle":true,"accessKey":%q,"secretKey":%q,`+
			`"queues":"*","maxWindowMs":%d}`, endpoint, region, name, accessKey, secretKey, tenantWindow.Milliseconds())
		if err := l.call(ctx, "PUT", fmt.Sprintf("/api/cp/clusters/t%d/s3", i), "", body, new(any)); err != nil {
			return err
		}
	}
	return waitRestored(ctx, l.broker, tenantCount*tenantQueues)
}

// run pushes in rounds for some time, and measures the broker meanwhile.
func (l *tenantLoad) run(ctx context.Context, duration time.Duration) (cost tenantCost, err error) {
	var items []string
	for q := range tenantQueues {
		items = append(items, fmt.Sprintf(`{"queue":"q%d","payload":"%0*d"}`, q, pushPayload, q))
	}
	body := `{"items":[` + strings.Join(items, ",") + `]}`
	phase, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	peak := make(chan procfs.Memory, 1)
	go func() { peak <- procfs.HighWater(phase, l.Pid(), sampleEvery) }()
	start := time.Now()
	before, err := procfs.CPU(l.Pid())
	if err != nil {
		return cost, err
	}
	for round := time.Tick(tenantRound); phase.Err() == nil; <-round {
		for _, key := range l.keys {
			if err := l.call(ctx, "POST", "/api/v1/push", key, body, new(any)); err != nil {
				return cost, err
			}
		}
		var s status
		if err := l.get(ctx, "/status", &s); err != nil {
			return cost, err
		}
		cost.lag = max(cost.lag, s.worstHealthyLag())
	}
	after, err := procfs.CPU(l.Pid())
	cost.cores = (after - before).Seconds() / time.Since(start).Seconds()
	cost.anon = float64((<-peak).Anon) / (1 << 20)
	return cost, err
}

// worstHealthyLag is infinite unless every queue whose bucket never hangs has a lag.
func (s status) worstHealthyLag() (worst float64) {
	missing := (tenantCount - hangingTenants) * tenantQueues
	for _, sink := range s.S3.Sinks {
		for _, q := range sink.Queues {
			if sink.Bucket.Name == bucket && q.LagSeconds != nil {
				worst = max(worst, *q.LagSeconds)
				missing--
			}
		}
	}
	if missing > 0 {
		return math.Inf(1)
	}
	return worst
}

// call sends a request to the proxy with an API key or, if that is empty, as the operator.
func (l *tenantLoad) call(ctx context.Context, method, path, key, body string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, l.proxy+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	if key == "" {
		req.Header.Set("X-Queen-Cp-Token", tenantToken)
	} else {
		req.Header.Set("Authorization", "Bearer "+key)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%s %s: %s", method, path, resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(into)
}
