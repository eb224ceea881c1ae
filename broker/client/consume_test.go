package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
)

func TestLeaseIsKeptUntilExtensionsFailForItsLength(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		c, err := New(Options{Transport: roundTripper(func(*http.Request) (*http.Response, error) {
			if down.Load() {
				return nil, errors.New("no route to host")
			}
			body := io.NopCloser(strings.NewReader(`{"success":true}`))
			return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
		})})
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		leased, stop := c.KeepAlive(t.Context(), Lease{ID: "id"}, 30*time.Second)
		defer stop()
		time.AfterFunc(65*time.Second, func() { down.Store(true) })
		<-leased.Done()
		if kept := time.Since(start); kept != 90*time.Second {
			t.Errorf("kept for %v, want 30 s after the last extension at 60 s", kept)
		}
	})
}

func TestStoppedConsumerReleasesItsLastPopAndGivesUpOnHungBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var acks []byte
		broker := func(r *http.Request) (*http.Response, error) {
			if r.Method == http.MethodPost {
				acks, _ = io.ReadAll(r.Body)
				<-r.Context().Done()
			}
			stop()
			if err := r.Context().Err(); err != nil {
				return nil, err
			}
			body := io.NopCloser(strings.NewReader(`{"leaseId":"id","messages":[{"data":1}]}`))
			return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
		}
		c, err := New(Options{Transport: roundTripper(broker)})
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		err = c.Consume(ctx, PopRequest{Queue: "q"}, nil)
		if took := time.Since(start); err != ctx.Err() || took != ackGrace || !bytes.Contains(acks, []byte(Released)) {
			t.Errorf("got %v after %v, and the acks %s", err, took, acks)
		}
	})
}

// ackFault describes what happens to the acks of a consumer.
type ackFault struct {
	outage time.Duration // how long acks fail, from the start
	hangs  bool          // they fail by getting no response
	delay  time.Duration // how long each later ack takes
}

// consume runs a consumer until an ack succeeds. It returns when that happened, and when the consumer
// last extended its lease.
func (f ackFault) consume(t *testing.T) (acked, extended time.Duration) {
	ctx, stop := context.WithTimeout(t.Context(), time.Hour)
	defer stop()
	start := time.Now()
	broker := func(r *http.Request) (*http.Response, error) {
		body := `[{"success":true}]`
		switch {
		case r.Method == http.MethodGet:
			body = `{"leaseId":"id","messages":[{"data":1}]}`
		case r.URL.Path != protocol.AckBatchPath:
			body = `{"success":true}`
			extended = time.Since(start)
		case time.Since(start) >= f.outage:
			if err := retry.Sleep(r.Context(), f.delay); err != nil {
				return nil, err
			}
			stop()
		case f.hangs:
			<-r.Context().Done()
			return nil, r.Context().Err()
		default:
			return nil, errors.New("connection refused")
		}
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
	c, err := New(Options{Transport: roundTripper(broker)})
	if err != nil {
		t.Fatal(err)
	}

	handled := 0
	err = c.Consume(ctx, PopRequest{Queue: "q"}, func(context.Context, Message) error {
		handled++
		return nil
	})
	if !errors.Is(err, context.Canceled) || handled != 1 {
		t.Errorf("handled %d batches (%v), want 1", handled, err)
	}
	return time.Since(start), extended
}

func TestConsumerRepeatsAnAckThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if acked, _ := (ackFault{outage: time.Second, hangs: true}).consume(t); acked > defaultLeaseTime/2 {
			t.Errorf("acked after %v, want it within half of the lease", acked)
		}
	})
}

func TestConsumerKeepsItsLeaseWhileAcksAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if acked, extended := (ackFault{delay: 25 * time.Second}).consume(t); acked > extended+defaultLeaseTime {
			t.Errorf("acked after %v, but last extended the lease after %v", acked, extended)
		}
	})
}

func TestConsumerAcksAfterALongOutageWithoutKeepingItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const outage = 10 * time.Minute
		acked, extended := (ackFault{outage: outage}).consume(t)
		if acked > outage+5*time.Second || extended > RetryTime {
			t.Errorf("acked after %v, and last extended the lease after %v", acked, extended)
		}
	})
}
