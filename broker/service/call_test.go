package service

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/service/quota"
	"queen/stages/record"
)

// Nobody reads from a connection while its request waits for a quota, so the broker cannot see the
// client leave. The wait must end by itself.
func TestCallWaitsForAQuotaOnlyAsLongAsItsClientWould(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, func(o *Options) { o.Quotas = quota.NewLimiter(o.Broker.State(), time.Now) })
		client := Client{Principal: Principal{Tenant: record.DefaultTenant, Quotas: quota.Limits{BytesPerSecond: 1000}}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		for i, c := range []struct {
			size    int64
			wait    time.Duration
			refused bool
		}{
			{size: 21_000},
			{size: 3_600_000, wait: 20 * time.Second},
			{size: 1, wait: time.Second, refused: true},
		} {
			start := time.Now()
			call, err := s.Begin(ctx, client, Request{Size: c.size, Stores: true, Throttle: true})
			waited := time.Since(start).Round(time.Second)
			if waited != c.wait || (err != nil && AsError(err).Code == CodeRateLimited) != c.refused {
				t.Fatalf("request %d: %v after %v", i, err, waited)
			}
			if err == nil {
				call.End()
			}
		}
	})
}
