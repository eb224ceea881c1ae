package api

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/stages/record"
)

const (
	tokenLifetime = 2500 * time.Millisecond
	waitingPop    = "/api/v1/pop/queue/q?wait=true&consumerGroup=g&subscriptionMode=all"
	waitingFetch  = `{"entries":[{"queue":"q","offset":0}],"maxWaitMs":30000,"minBytes":1}`
)

// newExpiringFixture returns a fixture with an empty queue q. The token "short" is valid for
// tokenLifetime. Any other token never expires.
func newExpiringFixture(t *testing.T) *fixture {
	expires := time.Now().Add(tokenLifetime)
	f := newFixture(t, func(o *options) {
		o.Now = time.Now
		o.Security.Verify = func(token string) (service.Principal, error) {
			p := service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}}
			if token != "short" {
				return p, nil
			}
			if !time.Now().Before(expires) {
				return service.Principal{}, errors.New("expired")
			}
			p.VerifyAt = time.Now().Add(tokenLifetime / 5) // as for a key that is removed later
			return p, nil
		}
	})
	f.send(nil, "POST", "/api/v1/configure", `{"queue":"q"}`, "Authorization: long")
	return f
}

func expectExpired(t *testing.T, w *httptest.ResponseRecorder) {
	t.Helper()
	if w.Code != 401 || w.Body.String() != `{"error":"expired"}` || w.Header().Get("WWW-Authenticate") == "" {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}

func TestLongPollEndsWhenItsTokenExpires(t *testing.T) {
	for _, request := range [][3]string{
		{"GET", waitingPop, ""}, {"GET", waitingPop + "&autoAck=true", ""}, {"POST", "/api/v1/fetch", waitingFetch},
	} {
		for _, pushAfter := range []time.Duration{tokenLifetime, time.Minute} {
			synctest.Test(t, func(t *testing.T) {
				f := newExpiringFixture(t)
				pushed := make(chan struct{})
				time.AfterFunc(pushAfter, func() {
					f.send(nil, "POST", "/api/v1/push", string(pushBody([]byte("7"))), "Authorization: long")
					close(pushed)
				})

				start := time.Now()
				expectExpired(t, f.send(nil, request[0], request[1], request[2], "Authorization: short"))
				waited := time.Since(start)
				if waited < tokenLifetime || waited > tokenLifetime+service.RecheckInterval {
					t.Errorf("%s ended after %v", request[1], waited)
				}

				<-pushed
				w := f.send(nil, "GET", waitingPop+"&timeout=1", "", "Authorization: long")
				if w.Code != 200 {
					t.Errorf("%s has taken the message: %d %s", request[1], w.Code, w.Body)
				}
			})
		}
	}
}

func TestPopEndsWhenItsTokenExpiresDuringAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newExpiringFixture(t)
		f.proposeErr = raftnode.ErrNoLeader
		expectExpired(t, f.send(nil, "GET", waitingPop, "", "Authorization: short"))
	})
}

func TestSlowBodyDoesNotOutlastItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newExpiringFixture(t)
		f.proposed = 0
		body, client := io.Pipe()
		time.AfterFunc(tokenLifetime, func() {
			_, err := io.Copy(client, strings.NewReader(string(pushBody([]byte("7")))))
			client.CloseWithError(err)
		})
		r := httptest.NewRequest(http.MethodPost, "/api/v1/push", body)
		r.Header.Set("Authorization", "short")
		w := httptest.NewRecorder()
		f.handler.ServeHTTP(w, r)
		expectExpired(t, w)
		f.checkNoProposals(t, "a push with an expired token")
	})
}
