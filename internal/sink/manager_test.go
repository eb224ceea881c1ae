package sink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/base/secret"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// managedNode is a Manager whose tenants t0, t1 and so on each have their own log and bucket.
type managedNode struct {
	*Manager
	t       *testing.T
	tenants map[record.TenantID]*fixture

	mu       sync.Mutex
	settings map[record.TenantID]TenantSettings
	readErr  error
	started  []int64 // the updatedAt of each call of ManagerOptions.Started
}

const maxTestTenants = 11

var t0, t1 = testTenant(0), testTenant(1)

func testTenant(i int) record.TenantID { return record.TenantID{0: 1, 15: byte(i)} }

func withManager(t *testing.T, tenants int, test func(n *managedNode)) {
	withFixture(t, func(w *fixture) {
		n := &managedNode{
			t: w.t, tenants: map[record.TenantID]*fixture{}, settings: map[record.TenantID]TenantSettings{},
		}
		node := settings("")
		node.Queues, node.MemoryBytes = nil, 512<<20
		shared := NewShared(SharedOptions{Memory: node.MemoryBytes, Threads: 1})

		for i := range tenants {
			s3 := fakes3.New(fakes3.Options{Bucket: "lake", Secret: testSecret})
			defer s3.Close()
			n.tenants[testTenant(i)] = &fixture{
				t: w.t, broker: newFakeBroker(), s3: s3, rand: w.rand, shared: shared,
			}
			n.put(testTenant(i), testSecret, "")
		}

		var err error
		n.Manager, err = NewManager(ManagerOptions{
			Config:     node,
			MaxTenants: maxTestTenants,
			Logger:     zerolog.New(&w.logs),
			Connect: func(cfg *config.Sink) Options {
				tenant := n.tenants[cfg.Tenant]
				return tenant.options(&process{w: tenant}, cfg)
			},
			Started: func(_ context.Context, _ *config.Sink, updatedAt int64) error {
				n.change(func() { n.started = append(n.started, updatedAt) })
				return nil
			},
			Tenants: func(context.Context) ([]TenantSettings, error) {
				n.mu.Lock()
				defer n.mu.Unlock()
				return slices.Collect(maps.Values(n.settings)), n.readErr
			},
		})
		if err != nil {
			w.t.Fatal(err)
		}

		result := make(chan error)
		go func() { result <- n.Run(w.t.Context()) }()
		defer func() {
			n.Stop()
			if err := <-result; err != nil || shared.budget.Used() != 0 {
				w.t.Errorf("run: %v, %d bytes still reserved", err, shared.budget.Used())
			}
		}()
		test(n)
	})
}

func (n *managedNode) change(fn func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fn()
}

// put writes the settings of a tenant. fields is appended to the JSON object of the settings.
func (n *managedNode) put(tenant record.TenantID, key secret.String, fields string) {
	n.putQueues(tenant, key, "*", fields)
}

func (n *managedNode) putQueues(tenant record.TenantID, key secret.String, queues, fields string) {
	n.change(func() {
		n.settings[tenant] = TenantSettings{
			Tenant: tenant, SecretKey: key, UpdatedAt: time.Now().UnixMicro(),
			Config: []byte(`{"endpoint":"http://fakes3.test","region":"us-east-1","bucket":"lake","pathStyle":true,` +
				`"accessKey":"key","queues":"` + queues + `","maxWindowMs":10000,"compression":"none"` + fields + `}`),
		}
		// The control plane registers a sink together with its settings.
		if cfg, err := settings("").ForTenant(tenant, n.settings[tenant].Config, key); err == nil {
			n.tenants[tenant].broker.register(cfg)
		}
	})
}

// after lets d pass and returns the status of a tenant's sink, or the zero value if there is no
// sink.
func (n *managedNode) after(d time.Duration, tenant record.TenantID) status.SinkReport {
	elapse(d)
	synctest.Wait()
	return append(n.Status(tenant).Sinks, status.SinkReport{})[0]
}

func (n *managedNode) metrics() string { return gathered(n.t, n.Manager) }

func TestSinksFollowTheControlPlane(t *testing.T) {
	withManager(t, 2, func(n *managedNode) {
		for _, tenant := range n.tenants {
			tenant.broker.push("orders", "p", 5)
		}
		if got := n.after(30*time.Second, t1); !got.OK || got.Source != "cp" || got.Queues[0].Records != 5 {
			n.t.Errorf("%+v", got)
		}
		if text := n.metrics(); !strings.Contains(text,
			`queen_s3_records_written_total{queue="orders",tenant="`+t1.String()+`"} 5`) ||
			strings.Count(text, "\nqueen_s3_buffer_bytes ") != 1 ||
			strings.Count(text, "\nqueen_s3_safe_lag_seconds ") != 1 {
			n.t.Error(text)
		}

		n.change(func() { delete(n.settings, t1); n.readErr = errors.New("unreadable") })
		if !n.after(5*time.Second, t1).Running || n.Status(record.NoTenant).ControlPlane.Error != "unreadable" {
			n.t.Errorf("after a failed read: %+v", n.Status(record.NoTenant))
		}
		n.change(func() { n.readErr = nil })
		if n.after(5*time.Second, t1).Tenant != record.NoTenant || strings.Contains(n.metrics(), t1.String()) {
			n.t.Errorf("after the removal: %+v", n.Status(record.NoTenant))
		}

		n.change(func() { n.settings[t1] = TenantSettings{Tenant: t1, Err: errors.New("wrong key")} })
		if got := n.after(5*time.Second, t1); got.Phase != "error" || got.Error != "wrong key" || got.OK ||
			!strings.Contains(n.metrics(), `queen_s3_healthy{tenant="`+t1.String()+`"} 0`) || !n.after(0, t0).OK {
			n.t.Errorf("%+v", got)
		}
		n.put(t1, testSecret, "")
		if got := n.after(5*time.Second, t1); !got.OK || got.Error != "" || got.Queues[0].K != 1 {
			n.t.Errorf("%+v", got)
		}
	})
}

func TestUnusableSettingsLeaveTheOldSinkRunning(t *testing.T) {
	withManager(t, 1, func(n *managedNode) {
		tenant := n.tenants[t0]
		tenant.s3.Script(fakes3.Rule{Op: "put", Key: "new/*/*", Status: 403, Code: "AccessDenied"})
		elapse(time.Second)

		for i, c := range []struct {
			key          secret.String
			fields, want string
		}{
			{"wrong", "", "SignatureDoesNotMatch"},
			{testSecret, `,"format":"orc"`, "is not a format"},
			{testSecret, `,"prefix":"new"`, "AccessDenied"},
		} {
			n.put(t0, c.key, c.fields)
			tenant.broker.push("orders", "p", 1)
			if got := n.after(30*time.Second, t0); !got.OK || got.Queues[0].Records != int64(i+1) ||
				!strings.Contains(string(got.Error), c.want) ||
				!strings.Contains(n.metrics(), `queen_s3_settings_applied{tenant="`+t0.String()+`"} 0`) {
				n.t.Errorf("want %q: %+v", c.want, got)
			}
		}

		tenant.s3.ClearRules()
		if got := n.after(time.Minute, t0); got.Error != "" || got.Bucket.Prefix != "new" ||
			!strings.Contains(n.metrics(), `queen_s3_settings_applied{tenant="`+t0.String()+`"} 1`) {
			n.t.Errorf("after access was granted: %+v", got)
		}
	})
}

func TestUnusableSettingsThatAddAQueueAreUnhealthy(t *testing.T) {
	withManager(t, 1, func(n *managedNode) {
		n.tenants[t0].broker.push("orders", "p", 1)
		elapse(time.Second)

		for _, c := range []struct {
			key     secret.String
			queues  string
			healthy int
		}{
			{testSecret, "orders", 1},
			{"wrong", "orders,invoices", 0},
			{"wrong", "orders", 1},
			{"wrong", "*", 0},
			{testSecret, "*", 1},
		} {
			n.putQueues(t0, c.key, c.queues, "")
			got := n.after(30*time.Second, t0)
			if got.OK != (c.healthy == 1) || got.OK == (got.Health.Reason == status.ReasonSettings) ||
				strings.Count(n.metrics(), "\nqueen_s3_healthy{") != 1 ||
				!strings.Contains(n.metrics(), fmt.Sprintf(`queen_s3_healthy{tenant=%q} %d`, t0, c.healthy)) {
				n.t.Errorf("queues %s: %+v", c.queues, got)
			}
		}
	})
}

func TestRotatedSecretReachesTheWindowInFlight(t *testing.T) {
	withManager(t, 1, func(n *managedNode) {
		tenant := n.tenants[t0]
		release := make(chan struct{})
		tenant.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: release})
		tenant.broker.push("orders", "p", 5)
		tenant.waitFor(time.Minute, "the upload", func() bool { return tenant.requests("put") == 1 })
		tenant.s3.SetCredentials(fakes3.Credentials{Access: "key", Secret: "rotated"})
		n.put(t0, "rotated", "")
		elapse(5 * time.Second)
		close(release)
		if got := n.after(5*time.Second, t0); !got.OK || got.Queues[0].K != 1 || tenant.logged(`"redo":true`) > 0 {
			n.t.Errorf("%+v\n%s", got, tenant.logs.String())
		}
	})
}

func TestHangingBucketsDoNotDelayAnotherTenant(t *testing.T) {
	rounds.Slow(t)
	for _, hangs := range []string{"", "put"} { // every request, or only uploads
		withManager(t, maxTestTenants, func(n *managedNode) {
			pushToAll := func() {
				for _, tenant := range n.tenants {
					for q := range 14 { // enough to fill half of the budget
						tenant.broker.push(fmt.Sprint("q", q), "p", 1)
					}
				}
			}

			pushToAll()
			elapse(5 * time.Second)
			for name, tenant := range n.tenants {
				if name != t0 {
					tenant.s3.Script(fakes3.Rule{Op: hangs, Hold: make(chan struct{})})
				}
			}
			elapse(10 * time.Second)

			for range 6 {
				pushToAll()
				for _, q := range n.after(5*time.Second, t0).Queues {
					if lag, known := lagOf(q); !known || lag > 22 {
						n.t.Fatalf("hanging %q: lag %v of %+v", hangs, lag, q)
					}
				}
			}
		})
	}
}

func TestTenantAboveTheLimitWaitsForASlot(t *testing.T) {
	withManager(t, maxTestTenants+1, func(n *managedNode) {
		elapse(5 * time.Second)
		byPhase := map[status.Phase][]status.SinkReport{}
		for _, sink := range n.Status(record.NoTenant).Sinks {
			byPhase[sink.Phase] = append(byPhase[sink.Phase], sink)
		}
		waiting := byPhase[status.PhaseError]
		if len(waiting) != 1 || !strings.Contains(string(waiting[0].Error), "ulimit") {
			n.t.Fatalf("%+v", waiting)
		}
		n.change(func() { delete(n.settings, byPhase[status.PhaseRunning][0].Tenant) })
		if got := n.after(5*time.Second, waiting[0].Tenant); !got.Running || got.Error != "" {
			n.t.Errorf("%+v", got)
		}
	})
}

// Once Started is called, the broker stops keeping records for the earlier settings. Other nodes
// may still run with those settings, so Started must wait until the new settings are known to work.
func TestSinkCountsAsStartedOnlyWhenItHasReachedItsBucket(t *testing.T) {
	withManager(t, 1, func(n *managedNode) {
		n.change(func() { delete(n.settings, t0) })
		elapse(5 * time.Second)
		n.change(func() { n.started = nil })
		n.put(t0, "wrong", "")
		elapse(time.Minute)
		n.put(t0, testSecret, "")
		elapse(time.Minute)
		n.change(func() {
			if want := []int64{n.settings[t0].UpdatedAt}; !slices.Equal(n.started, want) {
				n.t.Errorf("started with the settings of %v, want %v", n.started, want)
			}
		})
	})
}

func TestCorrectingTheSettingsSkipsNoRecords(t *testing.T) {
	withManager(t, 1, func(n *managedNode) {
		tenant := n.tenants[t0]
		n.change(func() { delete(n.settings, t0) })
		elapse(5 * time.Second)
		tenant.broker.sinks = nil
		tenant.broker.push("older", "p", 5)
		elapse(time.Second)
		n.put(t0, "wrong", `,"start":"latest"`)
		tenant.broker.push("newer", "p", 5)
		elapse(5 * time.Minute)
		n.put(t0, testSecret, `,"start":"latest"`)
		if got := n.after(time.Minute, t0).Queues; got[0].Records != 5 || got[1].Records != 0 {
			n.t.Errorf("mirrored %d records of the newer queue and %d of the older", got[0].Records, got[1].Records)
		}
	})
}
