package sink

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/fakes3"
)

func TestOneFailedProbeIsNoOutage(t *testing.T) {
	for name, rule := range map[string]fakes3.Rule{
		"500":        {Status: 500},
		"disconnect": {Disconnect: fakes3.BeforeBody},
		"hangs":      {Delay: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				rule.Op, rule.Key, rule.Times = "head", "queen/", 1
				w.s3.Script(rule)
				l := w.start(nil)
				defer l.stop()

				watch := func(d time.Duration) {
					for start := time.Now(); time.Since(start) < d; elapse(100 * time.Millisecond) {
						if r := l.report(); !r.OK {
							w.t.Fatalf("health %+v, bucket %+v", r.Health, r.Bucket)
						}
					}
				}
				watch(5 * time.Second)

				// The end of an outage would restart this upload.
				w.s3.Script(rule, fakes3.Rule{Op: "put", Key: "w-*", Delay: 15 * time.Second})
				w.broker.push("orders", "p", 5)
				watch(40 * time.Second)
				if n := w.requests("put"); l.k("orders") != 1 || n != 2 {
					w.t.Errorf("%d PUTs for %d windows, want 2 for 1", n, l.k("orders"))
				}
			})
		})
	}
}

// A probe needs no PUT to find out what the sink's own PUTs show.
func TestProbeDoesNotWriteAfterASuccessfulUpload(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		defer l.stop()
		l.mirror(1)

		before := len(w.s3.Requests())
		bucket := l.s.output.bucket
		bucket.RequestProbe()
		elapse(time.Millisecond)
		bucket.RequestProbe() // waits for the delay between two probes
		if err := l.s.output.client.Put(w.t.Context(), "other", "text/plain", nil); err != nil {
			w.t.Fatal(err)
		}

		elapse(maxProbeDelay + time.Second)
		sent := fakes3.Transcript(w.s3.Requests()[before:])
		if strings.Count(sent, "head queen/ ") != 2 || strings.Count(sent, "put queen/_queen/probe") != 1 {
			w.t.Errorf("want two probes, of which the first writes:\n%s", sent)
		}
	})
}

func TestUnconfirmedEncryptionIsReportedAndMirroringContinues(t *testing.T) {
	withManager(t, 1, func(n *managedNode) {
		tenant := n.tenants[t0]
		tenant.s3.Script(fakes3.Rule{EditHeader: func(h http.Header) { h.Del("X-Amz-Server-Side-Encryption") }})
		for i, c := range []struct {
			fields           string
			encrypts, warned bool
		}{
			{fields: ""},
			{fields: `,"sse":"AES256"`, warned: true},
			{fields: `,"sse":"AES256"`, encrypts: true},
		} {
			if c.encrypts {
				tenant.s3.ClearRules()
			} else {
				n.put(t0, testSecret, c.fields)
			}

			tenant.broker.push("orders", "p", 1)
			got := n.after(time.Minute, t0)
			if !got.OK || got.Error != "" || got.Queues[0].K != uint64(i+1) ||
				(got.Bucket.EncryptionError != "") != c.warned {
				n.t.Errorf("%+v: %+v", c, got)
			}
		}
	})
}
