package admin

import (
	"context"
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/raftnode/raftlog"
	"queen/broker/service"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/stages/record"
)

// serve mounts the routes on a broker in memory, without a sink.
func serve(t *testing.T) (*broker.Broker, http.Handler) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	wal := crashwal.New(nil)
	b, err := broker.New(broker.Options{
		Dir: "/data", NodeID: 1, Now: time.Now, Log: zerolog.Nop(), FS: crashdisk.New(),
		Fatal: func(err error) { t.Error("fatal:", err) },
		OpenStore: func(string) (raftlog.Store, error) {
			return raftlog.OpenWAL(crashwal.Dir, wal, wal.Meta(), 1<<20, zerolog.Nop())
		},
	})
	must(err)
	must(b.Open(t.Context()))
	t.Cleanup(func() { must(b.Close()) })

	svc, err := service.New(service.Options{Broker: b, MaxBody: 32 << 20, Now: time.Now, Rand: rand.Reader})
	must(err)
	handler, err := api.New(api.Options{
		Service: svc, Broker: b, Routes: Routes(Options{Broker: b, Confirm: b.Confirm}),
	})
	must(err)
	return b, handler
}

func TestChangesRejectUnknownParametersAndFields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, handler := serve(t)
		needsSetup := regexp.MustCompile(`/(resume|unregister|drop)$`) // these fail before the body
		for _, route := range Routes(Options{}) {
			if route.Method == "GET" {
				continue
			}

			expectRejected := func(query, body, want string) {
				w := httptest.NewRecorder()
				target := "http://localhost" + route.Pattern + query
				handler.ServeHTTP(w, httptest.NewRequest(route.Method, target, strings.NewReader(body)))
				if w.Code != 400 || !strings.Contains(w.Body.String(), want) {
					t.Errorf("%s %s%s %s: %d %s", route.Method, route.Pattern, query, body, w.Code, w.Body)
				}
			}
			expectRejected("?dryrun=true", "", `query parameter \"dryrun\"`)
			if !needsSetup.MatchString(route.Pattern) {
				expectRejected("", `{"dry":true}`, `unknown field \"dry\"`)
			}
			if route.Pattern == protocol.GiveUpPath {
				expectRejected("?dryRun=true", `{"queue":"q"}`, "dryRun")
				expectRejected("", `{"queue":"q","dry_run":true}`, "did you mean dryRun?")
				expectRejected("", `{"queue":"q"},"dryRun":true}`, "at byte 13")
			}
		}
	})
}

func TestListOfSinksWaitsForATurnAndEndsWithItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, handler := serve(t)
		var others sync.WaitGroup
		defer others.Wait()
		finish := make(chan struct{})
		defer close(finish)
		for range runtime.GOMAXPROCS(0) {
			others.Go(func() {
				_ = b.State().InTurn(t.Context(), record.DefaultTenant, func() error { <-finish; return nil })
			})
		}
		synctest.Wait()

		ctx, leave := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, leave)
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "http://localhost/api/v1/sinks", nil))
		if w.Code != 503 {
			t.Errorf("the request did not wait for a turn: %d %s", w.Code, w.Body)
		}
	})
}
