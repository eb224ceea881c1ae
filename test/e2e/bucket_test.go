package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/test/harness"
)

// bucketFault is one way in which a bucket, or the connection to it, can fail.
type bucketFault struct {
	name      string
	fault     harness.Fault
	wantError string        // expected in `/status`
	duration  time.Duration // the minimum duration of the fault
	lag       float64       // the lake lag, in seconds, that the fault must cause
}

// bucketFaults returns the faults to test. Each fault must last until /status reports it. The sink
// reports a permanent fault at once, but first retries a temporary fault for up to 31 s, and no
// setting shortens that time. A store that accepts requests and never responds is left out, because
// it takes one or two minutes to be reported. TestBucketFaults in package sink covers that case in
// simulated time.
func bucketFaults() []bucketFault {
	const brief, long = 10 * time.Second, 40 * time.Second
	return []bucketFault{
		{"down", harness.Down, "no response: ", long, 30},
		{"busy", harness.ThrottleNineOfTen(),
			"503 SlowDown: Please reduce your request rate (throttled by the store; retrying at a lower rate)", long,
			8},
		{"half-read bodies", harness.HalfRead, "no response: ", long, 30},
		{"200 with an error",
			harness.OnlyUploads(harness.Reject(200, "InternalError", "We encountered an internal error.", nil)),
			"500 InternalError: We encountered an internal error (the store or a proxy is overloaded or " +
				"failing; retrying)", long, 30},
		{"wrong clock", harness.Reject(403, "RequestTimeTooSkewed", "The difference is too large.",
			map[string]string{"Date": harness.DateAhead(2 * time.Hour)}),
			"behind the store's; the allowed skew is about 15 minutes: set this machine's clock, with NTP for example)",
			brief, 6},
		{"wrong region", harness.Reject(301, "PermanentRedirect", "Use another endpoint.",
			map[string]string{"X-Amz-Bucket-Region": "eu-west-1"}),
			"(the bucket is in region eu-west-1, requests are signed for us-east-1: set the region and its endpoint)",
			brief, 6},
		{"missing permission", harness.OnlyUploads(harness.Reject(403, "AccessDenied", "Access Denied", nil)),
			"403 AccessDenied: Access Denied (the access key needs s3:PutObject on this bucket and prefix)",
			brief, 6},
		// The data object is uploaded, but its manifest is rejected, so the window is not
		// committed.
		{"manifests only",
			harness.OnlyKeysWith("/_queen/",
				harness.OnlyUploads(harness.Reject(403, "AccessDenied", "Access Denied", nil))),
			"windows/0000000002.json: 403 AccessDenied: Access Denied (the access key needs s3:PutObject", brief, 6},
	}
}

// TestBucketFaults breaks the connection to a real store while the broker gets pushes. During the
// fault the lag grows, `/status` explains the cause, and failed windows release their memory.
// Afterwards every record arrives once. The faults run concurrently, because they mostly wait.
func TestBucketFaults(t *testing.T) {
	t.Parallel() // it mostly waits
	var wg sync.WaitGroup
	for _, f := range bucketFaults() {
		wg.Go(func() { t.Run(f.name, func(t *testing.T) { testBucketFault(t, f) }) })
	}
	wg.Wait()
}

func testBucketFault(t *testing.T, f bucketFault) {
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	b := harness.StartBroker(t, t.TempDir(), harness.SinkEnv(proxy.URL, "lake").
		With("QUEEN_S3_MAX_WINDOW_MS", "500", "QUEEN_S3_SAFE_GUARD_MS", "50",
			"QUEEN_S3_DISCOVERY_INTERVAL_MS", "50", "QUEEN_S3_MEMORY_MB", "64"))

	push := func(n int) {
		t.Helper()
		var items []harness.Item // one push, so that all records are in one window
		for i := range 20 {
			items = append(items, harness.Item{
				Queue: "orders", Partition: fmt.Sprintf("p-%d", i%3),
				TxID: fmt.Sprintf("%d-%d", n, i), Payload: fmt.Sprintf(`{"n":%d.00,"pad":%q}`,
					i, strings.Repeat("x", 3000)),
			})
		}
		if err := b.Push(items...); err != nil {
			t.Fatal(err)
		}
	}

	push(0)
	b.WaitWindows(t, "orders", 1, 30*time.Second)
	proxy.SetFault(f.fault)
	push(1)

	maxLag, reported, released := 0.0, "", false
	seen := func() bool { return maxLag >= f.lag && reported != "" && released }
	// Keep the fault for f.duration. A slow machine gets up to four times as long to show all the
	// effects.
	for start := time.Now(); time.Since(start) < f.duration ||
		(!seen() && time.Since(start) < 4*f.duration); <-time.After(50 * time.Millisecond) {
		status := statusOf(t, b)
		maxLag = max(maxLag, status.lag)
		if strings.Contains(status.errors, f.wantError) {
			reported = status.errors
		}
		released = released || (reported != "" && status.buffered == 0)
	}
	if !seen() {
		t.Errorf("during the fault: lag up to %.1f s (want %v), memory released: %v, errors: %s",
			maxLag, f.lag, released, statusOf(t, b).errors)
	}

	push(2)
	proxy.SetFault(nil)
	harness.Eventually(t, 150*time.Second, func() (bool, string) {
		status := statusOf(t, b)
		queue, err := b.QueueStatus("orders")
		hasAll := queue.Records == 60 && queue.RecordsLost == 0
		return hasAll && status.lag < 2 && status.buffered == 0 && status.reachable,
			fmt.Sprintf("%+v %+v %v", status, queue, err)
	})
	harness.MustBeClean(t, g.Lake("lake"), b.URL)
	t.Logf("lag up to %.1f s: %s", maxLag, reported)
}

// sinkStatus is what `/status` shows for a sink with one queue.
type sinkStatus struct {
	lag       float64 // seconds; -1 = not known
	buffered  int64   // bytes of the memory that all sinks share
	reachable bool
	errors    string // the errors of the bucket and of the queue
}

func statusOf(t *testing.T, b *harness.Broker) sinkStatus {
	t.Helper()
	_, out, err := b.Do("GET", "/status", nil)
	if err != nil {
		t.Fatal(err)
	}

	var s struct {
		S3 struct {
			Sinks []struct {
				Bucket struct {
					Reachable bool
					Error     any
				}
				Memory struct{ BufferedBytes int64 }
				Queues []harness.QueueStatus
			}
		}
	}
	if err := json.Unmarshal(out, &s); err != nil || len(s.S3.Sinks) != 1 || len(s.S3.Sinks[0].Queues) != 1 {
		t.Fatalf("%v in %s", err, out)
	}

	sink := s.S3.Sinks[0]
	queue := sink.Queues[0]
	l := sinkStatus{
		lag: -1, buffered: sink.Memory.BufferedBytes, reachable: sink.Bucket.Reachable,
		errors: fmt.Sprintf("bucket: %v", sink.Bucket.Error),
	}
	if queue.LagSeconds != nil {
		l.lag = *queue.LagSeconds
	}
	if queue.LastError != nil {
		l.errors += "\nqueue: " + queue.LastError.Message
	}
	return l
}

// TestAuditResumesBrokenDownloads breaks the connection several times during one download. `queen
// lake verify` must resume the download each time.
func TestAuditResumesBrokenDownloads(t *testing.T) {
	t.Parallel()
	const maxBytes = 50_000 // a connection breaks after this many bytes of a response
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	env := harness.SinkEnv(proxy.URL, "lake").With("QUEEN_S3_COMPRESSION", "none", "QUEEN_S3_MAX_WINDOW_MS", "500",
		"QUEEN_S3_SAFE_GUARD_MS", "50", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "50")

	b := harness.StartBroker(t, t.TempDir(), env)
	if err := b.Push(harness.Item{
		Queue: "orders", TxID: "a", Payload: fmt.Sprintf("%q", strings.Repeat("0123456789", maxBytes/2)),
	}); err != nil {
		t.Fatal(err)
	}
	b.WaitWindows(t, "orders", 1, 30*time.Second)

	var broken atomic.Int64
	proxy.SetFault(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		pass.ServeHTTP(&truncatingWriter{w, maxBytes, &broken}, r)
	})

	built, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(built.Queen, "lake", "verify", "s3://lake")
	cmd.Env = append(os.Environ(), env.List()...)
	if out, err := cmd.CombinedOutput(); err != nil || broken.Load() < 4 {
		t.Errorf("%v after %d broken connections: %s", err, broken.Load(), out)
	}
}

// truncatingWriter is a response whose connection breaks after some bytes of its body.
type truncatingWriter struct {
	http.ResponseWriter
	left   int
	broken *atomic.Int64
}

func (s *truncatingWriter) Write(p []byte) (int, error) {
	s.left -= len(p)
	if s.left < 0 {
		s.broken.Add(1)
		_ = http.NewResponseController(s.ResponseWriter).Flush()
		panic(http.ErrAbortHandler)
	}
	return s.ResponseWriter.Write(p)
}
