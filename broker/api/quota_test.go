package api

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"queen/broker/service/quota"
)

// notifyingWriter calls onWrite when a client could have got a part of the response.
type notifyingWriter struct {
	http.ResponseWriter
	onWrite func()
}

func (w notifyingWriter) Write(p []byte) (int, error) {
	defer w.onWrite()
	return w.ResponseWriter.Write(p)
}

// A large response reaches the client before its handler returns. The client may then disconnect,
// and send its next request.
func TestAnsweredRequestReservesNoStorage(t *testing.T) {
	const items = `"items":[{"queue":"q","payload":1}]`
	padding := strings.Repeat(" ", 20_000) // is reserved, but not stored
	tenant := adminPrincipal(false)
	tenant.Quotas.StoredBytes = 30_000

	for _, c := range []struct {
		method, path, body string
		streamed           bool
	}{
		{method: "POST", path: "push", body: "{" + items + "}", streamed: true},
		{method: "POST", path: "transaction", body: operations(`{"type":"push",` + items + "}"), streamed: true},
		{method: "PUT", path: "kv/n/k", body: `{"value":1,"forever":true}`, streamed: true},
		{method: "POST", path: "configure", body: `{"queue":"q","options":{}}`},
	} {
		t.Run(c.path, func(t *testing.T) {
			f := newFixture(t, func(o *options) { o.Quotas = quota.NewLimiter(o.Broker.State(), o.Now) })
			expectRoom := func() {
				if w := f.send(tenant, "POST", "/api/v1/push", "{"+items+"}"+padding); w.Code != http.StatusCreated {
					t.Errorf("the next request got %d %s", w.Code, w.Body)
				}
			}

			ctx, disconnect := context.WithCancel(WithPrincipal(t.Context(), *tenant))
			defer disconnect()
			r := httptest.NewRequestWithContext(ctx, c.method, "/api/v1/"+c.path, strings.NewReader(c.body+padding))
			w := httptest.NewRecorder()
			f.handler.ServeHTTP(notifyingWriter{ResponseWriter: w, onWrite: func() {
				disconnect()
				if c.streamed {
					expectRoom()
				}
			}}, r)
			if w.Code/100 != 2 {
				t.Fatalf("got %d %s", w.Code, w.Body)
			}
			expectRoom()
		})
	}
}
