package service

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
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

// stalledBroker applies no proposal while its caller waits.
type stalledBroker struct{ Broker }

func (stalledBroker) Propose(ctx context.Context, _ command.Kind, _ []byte) (any, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestAbandonedProposalKeepsItsReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, func(o *Options) {
			o.Broker = stalledBroker{Broker: o.Broker}
			o.Quotas = quota.NewLimiter(o.Broker.State(), time.Now)
		})
		client := admin(record.DefaultTenant)
		client.Quotas.StoredBytes = 1000

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		call, err := s.Begin(ctx, client, Request{})
		if err != nil {
			t.Fatal(err)
		}
		if err := call.ReserveStorage(600); err != nil {
			t.Fatal(err)
		}
		_, _ = Propose[any](ctx, call, command.KindKV, nil)
		call.End()

		next := begin(t, s, client)
		if err := next.ReserveStorage(600); err == nil || AsError(err).Code != CodeRateLimited {
			t.Errorf("while the command may still be applied: got %v, want rate_limited", err)
		}
		time.Sleep(abandonedHold + time.Second)
		if err := next.ReserveStorage(600); err != nil {
			t.Errorf("after the hold: %v", err)
		}
	})
}
