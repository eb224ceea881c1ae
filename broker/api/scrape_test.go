package api

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/rs/zerolog"

	"queen/broker/service"
	"queen/broker/state/consume"
	"queen/internal/base/authfail"
	"queen/stages/record"
)

func TestConcurrentScrapesGatherOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var gathers atomic.Int64
		finish := make(chan struct{})
		f := newFixture(t, func(o *options) {
			o.Gatherers = []prometheus.Gatherer{prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
				gathers.Add(1)
				<-finish
				return nil, nil
			})}
		})

		var scrapes sync.WaitGroup
		for range 40 {
			scrapes.Go(func() {
				w := f.do("GET", "/metrics/prometheus", nil)
				if !strings.Contains(w.Body.String(), "queen_raft_leader") {
					t.Errorf("%d %s", w.Code, w.Body)
				}
			})
		}

		synctest.Wait()
		close(finish)
		scrapes.Wait()
		if gathers.Load() != 1 {
			t.Errorf("%d gathers", gathers.Load())
		}
	})
}

func TestAnonymousCallersSeeNoNames(t *testing.T) {
	tenant := record.TenantID{0x5e, 0xc7, 0xe7}
	sink := prometheus.NewRegistry()
	for _, label := range []string{"queue", "tenant"} {
		sink.MustRegister(prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "queen_s3_by_" + label, ConstLabels: prometheus.Labels{label: "secret"},
		}))
	}

	failures := authfail.New(authfail.Options{Now: time.Now})
	f := newFixture(t, func(o *options) {
		o.Security.Failures = failures
		o.Gatherers = []prometheus.Gatherer{sink}
		o.Status = func(record.TenantID) any { return "secret" }
		o.Security.SkipPaths = []string{"/metrics", "/metrics/prometheus", "/status"}
		o.Security.Verify = func(token string) (service.Principal, error) {
			if token == "forged" {
				return service.Principal{}, errors.New("invalid")
			}
			return service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.Access(token)}}, nil
		}
	})
	f.addGroups(t, tenant, "secret", 1)

	get := func(path, token string) string {
		r := httptest.NewRequest("GET", path, nil)
		r.Header.Set("Authorization", token)
		w := httptest.NewRecorder()
		f.handler.ServeHTTP(w, r)
		if w.Code != 200 {
			t.Fatalf("%s with %q: %d %s", path, token, w.Code, w.Body)
		}
		return w.Body.String()
	}

	for _, token := range []string{"", "forged", "write-only"} {
		text := get("/metrics/prometheus", token) + get("/metrics", token) + get("/status", token)
		if strings.Contains(text, "secret") || strings.Contains(text, tenant.String()) ||
			!strings.Contains(text, "\nqueen_raft_leader 1\n") ||
			!strings.Contains(text, "\nqueen_metrics_incomplete 1\n") {
			t.Errorf("with %q:\n%s", token, text)
		}
	}
	if failures.Failures() != 2 { // /metrics ignores tokens
		t.Errorf("%d failed authentications, want 2: otherwise tokens can be guessed unnoticed", failures.Failures())
	}

	text := get("/metrics/prometheus", "read-only") + get("/status", "read-only")
	for _, want := range []string{
		`queen_consumer_lag_messages{group="g0",queue="secret",tenant="` + tenant.String() + `"} 0`,
		`queen_s3_by_queue{queue="secret"}`, "\nqueen_metrics_incomplete 0\n", `"s3":"secret"`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in\n%s", want, text)
		}
	}
}

func TestTenantsShareTheLimitOnSeries(t *testing.T) {
	f := newFixture(t, nil)
	for i := range maxMetricGroups/consume.MaxGroups + 1 {
		f.addGroups(t, record.DefaultTenant, fmt.Sprint("q", i), consume.MaxGroups)
	}
	f.addGroups(t, record.TenantID{1}, "other", consume.MaxGroups)
	text := f.expect(t, 200, "GET", "/metrics/prometheus", "")
	groups := strings.Count(text, "\nqueen_consumer_lag_messages{")
	others := strings.Count(text, `,queue="other"`) / 5
	if groups != maxMetricGroups || others != consume.MaxGroups ||
		!strings.Contains(text, "\nqueen_metrics_incomplete 1\n") {
		t.Errorf("%d groups, of which %d are those of the other tenant", groups, others)
	}
}

func TestFailingCollectorLeavesTheOtherMetrics(t *testing.T) {
	var log strings.Builder
	f := newFixture(t, func(o *options) {
		o.Log = zerolog.New(&log)
		o.Gatherers = []prometheus.Gatherer{prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			return nil, errors.New("broken collector")
		})}
	})
	for range 2 {
		text := f.expect(t, 200, "GET", "/metrics/prometheus", "")
		if !strings.Contains(text, "\nqueen_raft_leader 1\n") ||
			!strings.Contains(text, "\nqueen_metrics_incomplete 1\n") {
			t.Error(text)
		}
	}
	if strings.Count(log.String(), "broken collector") != 1 {
		t.Errorf("want the failure logged once:\n%s", &log)
	}
}

func TestLatencyIsByRouteAndWithoutTheWaitForRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(o *options) {
			o.Now = time.Now
			o.Status = func(record.TenantID) any { time.Sleep(2 * time.Second); return nil }
		})

		f.expect(t, 200, "GET", "/status", "")
		f.expect(t, 404, "GET", "/secret", "")
		start := time.Now()
		f.do("GET", "/api/v1/pop/queue/secret?wait=true&timeout=20000", nil)
		if time.Since(start) != 20*time.Second {
			t.Fatalf("the pop waited for %v", time.Since(start))
		}

		var got []string
		for line := range strings.Lines(f.expect(t, 200, "GET", "/metrics/prometheus", "")) {
			if strings.HasPrefix(line, "queen_http_request_duration_seconds_sum") {
				got = append(got, line[strings.Index(line, "{"):])
			}
		}
		want := `{method="GET",route="/api/v1/pop/queue/:queue"} 0` + "\n" + `{method="GET",route="/status"} 2` + "\n"
		if strings.Join(got, "") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
