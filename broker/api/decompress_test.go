package api

import (
	"bytes"
	"encoding/base64"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// One tenant sends 30 compressed pushes, and then another tenant sends one. A single decoder serves
// the pushes that are waiting for it, and is then taken away again.
func TestTenantsTakeTurnsAtTheDecoders(t *testing.T) {
	body := compress(t, "gzip", pushBody([]byte("1")))
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		pool := f.handler.decoders
		for range maxDecoders {
			<-pool
		}
		var clients sync.WaitGroup
		defer clients.Wait()
		push := func(tenant string, stored *atomic.Int64) {
			ctx := WithPrincipal(t.Context(), Principal{Tenant: tenant, Levels: []Access{AccessAdmin}})
			r := httptest.NewRequestWithContext(ctx, "POST", "/api/v1/push", bytes.NewReader(body))
			r.Header.Set("Content-Encoding", "gzip")
			clients.Go(func() {
				w := httptest.NewRecorder()
				f.handler.ServeHTTP(w, r)
				if w.Code == 201 {
					stored.Add(1)
				}
			})
			synctest.Wait()
		}
		var flood, other atomic.Int64
		for range 30 {
			push("11111111-1111-4111-8111-111111111111", &flood)
		}
		push("22222222-2222-4222-8222-222222222222", &other)

		clients.Go(func() { <-pool })
		synctest.Wait()
		pool <- &decoder{}
		synctest.Wait()
		if other.Load() != 1 || flood.Load() >= maxDecoders {
			t.Errorf("%d pushes of the other tenant were stored after %d of the flood", other.Load(), flood.Load())
		}
		pool <- &decoder{}
	})
}

// Whitespace around a payload is not stored, but it has to be decompressed.
func TestCompressedTimerPayloadsShareTheBodyLimit(t *testing.T) {
	f := newFixture(t, func(o *Options) { o.MaxBody = 100_000 })
	payload := base64.StdEncoding.EncodeToString(compress(t, "zstd", []byte("1"+strings.Repeat(" ", 40_000))))
	timer := `{"op":"schedule","queue":"q","timerKey":"#","delayMs":1,"payloadZstd":true,"payload":"` + payload + `"}`
	f.contains(t, 200, "POST timers", `{"operations":[`+repeatJSON(2, timer)+`]}`)
	f.contains(t, 413, "POST timers", `{"operations":[`+repeatJSON(3, timer)+`]}`, "QUEEN_MAX_BODY_BYTES")
}
