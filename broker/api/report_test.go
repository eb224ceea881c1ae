package api

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"queen/broker/service"
	"queen/stages/record"
)

func TestClientsInALoopBuildReportsForAFifthOfTheTime(t *testing.T) {
	for _, path := range []string{"/metrics/prometheus", "/status"} {
		synctest.Test(t, func(t *testing.T) {
			var builds atomic.Int64
			build := func() {
				builds.Add(1)
				time.Sleep(100 * time.Millisecond)
			}
			f := newFixture(t, func(o *options) {
				o.Now = time.Now
				o.Status = func(record.TenantID) any { build(); return nil }
				o.Gatherers = []prometheus.Gatherer{prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
					build()
					return nil, nil
				})}
			})

			start := time.Now()
			var clients sync.WaitGroup
			for range 4 {
				clients.Go(func() {
					for time.Since(start) < 5*time.Second {
						f.expect(t, 200, "GET", path, "")
					}
				})
			}
			clients.Wait()

			if builds.Load() != 11 { // at 0 s, 0.5 s, and so on up to 5 s
				t.Errorf("%s: %d builds, want 11", path, builds.Load())
			}
		})
	}
}

func TestSlowStatusesDelayNoOtherTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(o *options) {
			o.Status = func(tenant record.TenantID) any {
				if tenant != record.DefaultTenant {
					time.Sleep(time.Second)
				}
				return nil
			}
		})

		var clients sync.WaitGroup
		defer clients.Wait()
		// Start more slow requests than the number of long reads that the node runs at once.
		for i := range 2 * runtime.GOMAXPROCS(0) {
			slow := &service.Principal{
				Tenant: record.TenantID{0: 1, 15: byte(i)}, Levels: []service.Access{service.AccessReadOnly},
			}
			clients.Go(func() { f.send(slow, "GET", "/status", "") })
		}
		synctest.Wait()

		start := time.Now()
		for _, path := range []string{"/api/v1/resources/queues", "/status"} {
			if w := f.send(adminPrincipal(false), "GET", path, ""); w.Code != 200 || time.Since(start) > 0 {
				t.Errorf("%s: %d after %v", path, w.Code, time.Since(start))
			}
		}
	})
}
