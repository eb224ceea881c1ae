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
	name  string
	fault harness.Fault
	says  string        // what `/status` says about it
	lasts time.Duration // at least
	lag   float64       // seconds that the queue must be behind meanwhile
}

// bucketFaults returns faults that last until status reports them. No setting shortens that: a
// temporary fault is retried for up to 31 s before the window is given up, a permanent one is
// reported at once. TestBucketFaults of package sink has two minutes of each in simulated time. It
// also has the store that accepts requests and never answers, which takes one or two minutes to be
// reported, too long for here.
func bucketFaults() []bucketFault {
	const brief, long = 10 * time.Second, 40 * time.Second
	return []bucketFault{
		{"down", harness.Down, "(check that http://127.0.0.1:", long, 30},
		{"busy", harness.NineOfTen(),
			"503 SlowDown: Please reduce your request rate (the store wants fewer requests; it is asked again, " +
				"more slowly)", long, 8},
		{"half-read bodies", harness.HalfRead, "(check that http://127.0.0.1:", long, 30},
		{"200 with an error",
			harness.Puts(harness.Refuse(200, "InternalError", "We encountered an internal error.", nil)),
			"500 InternalError: We encountered an internal error (the store or a proxy before it is busy or broken; " +
				"it is asked again)", long, 30},
		{"wrong clock", harness.Refuse(403, "RequestTimeTooSkewed", "The difference is too large.",
			map[string]string{"Date": harness.Ahead(2 * time.Hour)}),
			"behind the store's; the store takes about 15 minutes: set this machine's clock, with NTP for example)",
			brief, 6},
		{"wrong region", harness.Refuse(301, "PermanentRedirect", "Use another endpoint.",
			map[string]string{"X-Amz-Bucket-Region": "eu-west-1"}),
			"(the bucket is in region eu-west-1, requests are signed for us-east-1: set the region and its endpoint)",
			brief, 6},
		{"missing permission", harness.Puts(harness.Refuse(403, "AccessDenied", "Access Denied", nil)),
			"403 AccessDenied: Access Denied (the access key needs s3:PutObject on this bucket and prefix; " +
				"a wrong secret or clock can look the same)", brief, 6},
		// the object is there, and its window is not committed
		{"manifests alone",
			harness.Under("/_queen/", harness.Puts(harness.Refuse(403, "AccessDenied", "Access Denied", nil))),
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
		wg.Go(func() { t.Run(f.name, func(t *testing.T) { broken(t, f) }) })
	}
	wg.Wait()
}

func broken(t *testing.T, f bucketFault) {
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	b := harness.StartBroker(t, t.TempDir(), harness.SinkEnv(proxy.URL, "lake").
		With("QUEEN_S3_MAX_WINDOW_MS", "500", "QUEEN_S3_SAFE_GUARD_MS", "50",
			"QUEEN_S3_DISCOVERY_INTERVAL_MS", "50", "QUEEN_S3_MEMORY_MB", "64"))
	push := func(n int) {
		t.Helper()
		var items []harness.Item // at once: one stamp, one window
		for i := range 20 {
			items = append(items, harness.Item{
				Queue: "orders", Partition: fmt.Sprintf("p-%d", i%3), TxID: fmt.Sprintf("%d-%d",
					n, i), Payload: fmt.Sprintf(`{"n":%d.00,"pad":%q}`, i, strings.Repeat("x", 3000)),
			})
		}
		if err := b.Push(items...); err != nil {
			t.Fatal(err)
		}
	}
	push(0)
	b.WaitWindows(t, "orders", 1, 30*time.Second)
	proxy.Break(f.fault)
	push(1)
	worst, said, released := 0.0, "", false
	seen := func() bool { return worst >= f.lag && said != "" && released }
	// a slow machine reports it later
	for begun := time.Now(); time.Since(begun) < f.lasts ||
		!seen() && time.Since(begun) < 4*f.lasts; <-time.After(50 * time.Millisecond) {
		look := statusOf(t, b)
		worst = max(worst, look.lag)
		if strings.Contains(look.errors, f.says) {
			said = look.errors
		}
		released = released || said != "" && look.buffered == 0
	}
	if !seen() {
		t.Errorf("while it lasted: lag up to %.1f s (want %v), memory given back: %v, said: %s",
			worst, f.lag, released, statusOf(t, b).errors)
	}
	push(2)
	proxy.Break(nil)
	harness.Eventually(t, 150*time.Second, func() (bool, string) {
		look := statusOf(t, b)
		return look.lag < 2 && look.buffered == 0 && look.reachable, fmt.Sprintf("%+v", look)
	})
	if row, err := b.Row("orders"); err != nil || row.Records != 60 || row.RecordsLost != 0 {
		t.Errorf("%+v %v", row, err)
	}
	harness.MustBeClean(t, g.Lake("lake"), b.URL)
	t.Logf("lag up to %.1f s: %s", worst, said)
}

// look is what `/status` shows for a sink with one queue.
type look struct {
	lag       float64 // seconds; -1 = not known
	buffered  int64   // bytes of the memory that all sinks share
	reachable bool
	errors    string // of the bucket and of the queue
}

func statusOf(t *testing.T, b *harness.Broker) look {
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
				Queues []harness.QueueRow
			}
		}
	}
	if err := json.Unmarshal(out, &s); err != nil || len(s.S3.Sinks) != 1 || len(s.S3.Sinks[0].Queues) != 1 {
		t.Fatalf("%v in %s", err, out)
	}
	sink := s.S3.Sinks[0]
	row := sink.Queues[0]
	l := look{
		lag: -1, buffered: sink.Memory.BufferedBytes, reachable: sink.Bucket.Reachable,
		errors: fmt.Sprintf("bucket: %v", sink.Bucket.Error),
	}
	if row.LagSeconds != nil {
		l.lag = *row.LagSeconds
	}
	if row.LastError != nil {
		l.errors += "\nqueue: " + row.LastError.Message
	}
	return l
}

// TestAuditReadsOn checks that the audit of a lake in a real store continues where a connection
// broke, however often that happens.
func TestAuditReadsOn(t *testing.T) {
	t.Parallel()
	const most = 50_000 // a connection breaks after this many bytes of an answer
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	env := harness.SinkEnv(proxy.URL, "lake").With("QUEEN_S3_COMPRESSION", "none", "QUEEN_S3_MAX_WINDOW_MS", "500",
		"QUEEN_S3_SAFE_GUARD_MS", "50", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "50")
	b := harness.StartBroker(t, t.TempDir(), env)
	if err := b.Push(harness.Item{
		Queue: "orders", TxID: "a", Payload: fmt.Sprintf("%q", strings.Repeat("0123456789", most/2)),
	}); err != nil {
		t.Fatal(err)
	}
	b.WaitWindows(t, "orders", 1, 30*time.Second)
	var broken atomic.Int64
	proxy.Break(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		pass.ServeHTTP(&short{w, most, &broken}, r)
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

// short is an answer whose connection breaks after some bytes of its body.
type short struct {
	http.ResponseWriter
	left   int
	broken *atomic.Int64
}

func (s *short) Write(p []byte) (int, error) {
	if s.left -= len(p); s.left < 0 {
		s.broken.Add(1)
		_ = http.NewResponseController(s.ResponseWriter).Flush()
		panic(http.ErrAbortHandler)
	}
	return s.ResponseWriter.Write(p)
}
