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

func TestConsumerRepeatsItsAckInsteadOfItsBatch(t *testing.T) {
	for name, tc := range map[string]struct {
		hangs          bool
		outage, within time.Duration
	}{
		"one request hangs":            {hangs: true, outage: time.Second, within: defaultLeaseTime / 2},
		"an outage outlasts the lease": {outage: defaultLeaseTime + 10*time.Second, within: RetryTime},
	} {
		test := func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			start := time.Now()
			broker := func(r *http.Request) (*http.Response, error) {
				body := `[{"success":true}]`
				switch {
				case r.Method == http.MethodGet:
					body = `{"leaseId":"id","messages":[{"data":1}]}`
				case time.Since(start) >= tc.outage:
					stop()
				case tc.hangs:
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
			if took := time.Since(start); !errors.Is(err, context.Canceled) || handled != 1 || took > tc.within {
				t.Errorf("handled %d batches in %v (%v), want 1 within %v", handled, took, err, tc.within)
			}
		}
		t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
	}
}
