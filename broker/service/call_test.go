package service

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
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
			if waited != c.wait || (err != nil && AsError(err).Code == protocol.CodeRateLimited) != c.refused {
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
	payload := []byte(`"` + strings.Repeat("x", 598) + `"`)
	batch := Batch{Queue: "q", Partition: "0", Data: payload, Records: []RecordSize{{Payload: 600}}}
	propose := func(call *Call) {
		_ = call.ReserveStorage(600) // the next call's error shows that it has succeeded
		_, _ = Propose[any](call.ctx, call, command.KindKV, nil)
	}

	for name, abandon := range map[string]func(*Call){
		"a command":       propose,
		"a Kafka produce": func(call *Call) { _, _ = call.PushBatches([]Batch{batch}) },
		"a command whose response is streamed": func(call *Call) {
			propose(call)
			call.ReleaseStorage()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testAbandonedProposal(t, abandon) })
		})
	}
}

func testAbandonedProposal(t *testing.T, abandon func(*Call)) {
	var stalled stalledBroker
	s := newService(t, func(o *Options) {
		stalled.Broker = o.Broker
		o.Quotas = quota.NewLimiter(o.Broker.State(), time.Now)
	})
	client := admin(record.DefaultTenant)
	first := Batch{Queue: "q", Partition: "0", Data: []byte("1"), Records: []RecordSize{{Payload: 1}}}
	if _, err := begin(t, s, client).PushBatches([]Batch{first}); err != nil {
		t.Fatal(err) // a push that creates a partition would not be cancelled
	}
	s.opts.Broker = stalled
	stored, err := stalled.State().Storage(t.Context(), record.DefaultTenant, 0)
	if err != nil {
		t.Fatal(err)
	}
	client.Quotas.StoredBytes = stored.Total() + 1000

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	call, err := s.Begin(ctx, client, Request{})
	if err != nil {
		t.Fatal(err)
	}
	abandon(call)
	call.End()

	next := begin(t, s, client)
	if err := next.ReserveStorage(600); err == nil || AsError(err).Code != protocol.CodeRateLimited {
		t.Errorf("while the command may still be applied: got %v, want rate_limited", err)
	}
	time.Sleep(abandonedHold + time.Second)
	if err := next.ReserveStorage(600); err != nil {
		t.Errorf("after the hold: %v", err)
	}
	if err := begin(t, s, client).ReserveStorage(600); err == nil {
		t.Error("the reservation was released twice")
	}
}
