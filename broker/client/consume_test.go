package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/brokerhttp"
)

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

func respond(status int, body string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}
}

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
		if acked > outage+5*time.Second || extended > brokerhttp.RetryTime {
			t.Errorf("acked after %v, and last extended the lease after %v", acked, extended)
		}
	})
}

// timeline consumes from one partition until a deadline, and returns when it has sent which acks. The broker
// delivers batches of the given size, each when the last one is acked.
func timeline(t *testing.T, batch int, deadline time.Duration, handle func() error) string {
	start := time.Now()
	var events []string
	free := make(chan bool, 1)
	free <- true
	broker := func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodGet {
			select {
			case <-free:
				return respond(200, `{"leaseId":"id","messages":[`+strings.Repeat(`{},`, batch-1)+`{}]}`), nil
			case <-r.Context().Done():
				return nil, r.Context().Err()
			}
		}
		if r.URL.Path != protocol.AckBatchPath {
			return respond(200, `{"success":true}`), nil
		}

		var request struct{ Acknowledgments []struct{ Status string } }
		err := json.NewDecoder(r.Body).Decode(&request)
		acks := request.Acknowledgments
		events = append(events, fmt.Sprint(time.Since(start), ": ", len(acks), " ", acks[0].Status))
		if len(acks) == batch && time.Since(start) < deadline {
			free <- true
		}
		return respond(200, "["+strings.Repeat(`{"success":true},`, len(acks)-1)+`{"success":true}]`), err
	}
	c, err := New(Options{Transport: roundTripper(broker), Warn: func(error) {}})
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithTimeout(t.Context(), deadline)
	defer stop()
	err = c.Consume(ctx, PopRequest{Queue: "q"}, func(context.Context, Message) error { return handle() })
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	return strings.Join(events, ", ")
}

func TestFailureDelayDoublesUntilASuccessOrACancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		got := timeline(t, 1, 25*time.Second, func() error {
			calls++
			if calls == 6 {
				return nil
			}
			return errors.New("down")
		})
		const want = "1s: 1 failed, 3s: 1 failed, 7s: 1 failed, 15s: 1 failed, 23s: 1 failed, 23s: 1 completed, " +
			"24s: 1 failed, 25s: 1 failed"
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestConsumerAcksDuringABatchEvenIfTheHandlerIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seconds := []float64{0.75, 0.75, 0.75, 20}
		got := timeline(t, len(seconds), time.Minute, func() error {
			time.Sleep(time.Duration(seconds[0] * float64(time.Second)))
			seconds = seconds[1:]
			return nil
		})
		if want := "2s: 2 completed, 4s: 1 completed, 22.25s: 1 completed"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestConsumerWaitsForTheBrokerAndHonoursRetryAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var limited time.Time
		broker := func(*http.Request) (*http.Response, error) {
			switch {
			case time.Since(start) < 150*time.Second:
				return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
			case limited.IsZero():
				limited = time.Now()
				resp := respond(http.StatusTooManyRequests, "")
				resp.Header.Set("Retry-After", "90")
				return resp, nil
			}
			return respond(http.StatusForbidden, ""), nil
		}
		warnings := 0
		c, err := New(Options{Transport: roundTripper(broker), Warn: func(error) { warnings++ }})
		if err != nil {
			t.Fatal(err)
		}

		err = c.Consume(t.Context(), PopRequest{Queue: "q"}, nil)
		if !brokerhttp.HasStatus(err, http.StatusForbidden) || warnings != 3 || time.Since(limited) != 90*time.Second {
			t.Errorf("got %v and %d warnings, %v after the 429", err, warnings, time.Since(limited))
		}
	})
}

func TestClientLeavesANodeThatHangsButNotOneThatIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broker := func(r *http.Request) (*http.Response, error) {
			if trace := httptrace.ContextClientTrace(r.Context()); trace != nil {
				trace.WroteHeaders()
			}
			var delay time.Duration
			if r.URL.Hostname() == "hangs" {
				delay = time.Hour
			} else if r.URL.Path != protocol.LivenessPath {
				delay = 30 * time.Second
			}
			if err := retry.Sleep(r.Context(), delay); err != nil {
				return nil, err
			}
			return respond(200, "{}"), nil
		}
		c, err := New(Options{Address: "hangs,slow", Transport: roundTripper(broker), Warn: func(error) {}})
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		if err := c.Configure(t.Context(), "q", nil); err != nil || time.Since(start) > 39*time.Second {
			t.Errorf("got %v after %v", err, time.Since(start))
		}
	})
}
