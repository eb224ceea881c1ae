package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// nameCase is a name to try for a queue and a partition.
type nameCase struct {
	text      string
	path      string // the text after "queue=" in the object keys; "" if the queue is not mirrored
	rejected  bool   // the push must fail
	wantError string // expected in lastError, if the push succeeds but the queue is not mirrored
}

// nameCases returns the names that a lake must support.
func nameCases() []nameCase {
	same := func(texts ...string) (out []nameCase) {
		for _, text := range texts {
			out = append(out, nameCase{text: text, path: text})
		}
		return out
	}

	all := same("orders", "Orders", "a.b_c-1", ".", "..", "007", "1e5", "true", "NaN", "2024-01-01", "null", "NULL",
		"__HIVE_DEFAULT_PARTITION__",
		"_queen", "t1", "t10", "cust-1", "01a1007b-855d-7001-8107-adfdabd3e51c", strings.Repeat("n", 249))
	return append(all,
		nameCase{text: "a b", path: "a%20b"}, nameCase{text: "a/b", path: "a%2Fb"},
		nameCase{text: "a=b", path: "a%3Db"},
		nameCase{text: "a:b", path: "a%3Ab"},
		nameCase{text: "a+b", path: "a%2Bb"}, nameCase{text: "a~b", path: "a%7Eb"},
		nameCase{text: "a%20b", path: "a%2520b"},
		nameCase{text: "50%", path: "50%25"},
		nameCase{text: "../../etc", path: "..%2F..%2Fetc"}, nameCase{text: "a/../b", path: "a%2F..%2Fb"},
		nameCase{text: "tenant=x", path: "tenant%3Dx"},
		nameCase{text: "ключ", path: "%D0%BA%D0%BB%D1%8E%D1%87"}, nameCase{text: "注文", path: "%E6%B3%A8%E6%96%87"},
		nameCase{text: "🛒", path: "%F0%9F%9B%92"},
		nameCase{text: "\u00e9", path: "%C3%A9"}, nameCase{text: "e\u0301", path: "e%CC%81"},
		nameCase{text: "  ", path: "%20%20"},
		nameCase{text: "a\nb", path: "a%0Ab"}, nameCase{text: "a\x00b", path: "a%00b"},
		nameCase{text: "a\x1b[31mb", path: "a%1B%5B31mb"},
		nameCase{text: "'", path: "%27"}, nameCase{text: "{}", path: "%7B%7D"}, nameCase{text: `"`, path: "%22"},
		nameCase{text: "<script>", path: "%3Cscript%3E"},
		nameCase{text: "a+b@c.d", path: "a%2Bb%40c.d"}, nameCase{
			text: "https://x/y?z=1#f", path: "https%3A%2F%2Fx%2Fy%3Fz%3D1%23f",
		},
		nameCase{text: `{"a":1}`, path: "%7B%22a%22%3A1%7D"},
		nameCase{
			text: strings.Repeat("n", 250), wantError: "the segment queue= of its object keys would have 256 bytes",
		},
		nameCase{text: strings.Repeat("ж", 42), wantError: "after percent-encoding, the limit is 255"},
		nameCase{text: strings.Repeat("n", 1<<20), rejected: true},
		nameCase{text: "", rejected: true},
	)
}

// oneWindow matches the metric of a queue with one window, whatever its name.
var oneWindow = regexp.MustCompile(`^queen_s3_windows_committed_total\{queue="([^"\\\n]|\\["\\n])*"\} 1\n$`)

// TestUnusualQueueNamesAreMirrored mirrors a queue of each name, with a partition of that name,
// into a real store. Each queue gets its own key prefix. If a name is too long for an object key,
// that queue reports an error in its status, and the other queues are not affected.
func TestUnusualQueueNamesAreMirrored(t *testing.T) {
	t.Parallel()
	testUnusualQueueNames(t, harness.GatewayBucket)
}

func testUnusualQueueNames(t *testing.T, newBucket harness.NewBucket) {
	bucket := newBucket(t)
	env := harness.SinkEnv(bucket.URL, bucket.Name).With(bucket.Settings...).
		With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "100",
			"QUEEN_S3_DISCOVERY_INTERVAL_MS", "50")
	b := harness.StartBroker(t, t.TempDir(), env)

	mirrored := 0
	for _, n := range nameCases() {
		partition := n.text
		if len(partition) > 200 { // queue and partition may have 411 bytes together
			partition = "p"
		}
		status, out, err := b.Do("POST", "/api/v1/push",
			harness.PushBody([]harness.Item{{Queue: n.text, Partition: partition, TxID: "tx", Payload: "1"}}))
		switch {
		case err != nil:
			t.Fatalf("%.60q: %v", n.text, err)
		case n.rejected && (status < 400 || status >= 500):
			t.Errorf("%.60q: %d %.200s, want a rejection", n.text, status, out)
		case !n.rejected && status != 201:
			t.Errorf("%.60q: %d %.200s, want 201", n.text, status, out)
		}
		if n.path != "" {
			mirrored++
		}
	}

	for _, n := range nameCases() {
		switch {
		case n.path != "":
			if queue := b.WaitWindows(t, n.text, 1, 60*time.Second); queue.Records != 1 || queue.LastError != nil {
				t.Errorf("%.60q: %+v", n.text, queue)
			}
		case n.wantError != "":
			harness.Eventually(t, 60*time.Second, func() (bool, string) {
				queue, err := b.QueueStatus(n.text)
				return err == nil && queue.State == "failed" && queue.LastError != nil &&
						strings.Contains(queue.LastError.Message, n.wantError), fmt.Sprintf("%.80q: %+v %v",
						n.text, queue, err)
			})
		}
	}

	lake := bucket.Lake()
	checkQueueKeys(t, lake)
	_, metrics, err := b.Do("GET", "/metrics/prometheus", nil)
	if err != nil {
		t.Fatal(err)
	}

	series := map[string]bool{}
	for line := range strings.Lines(string(metrics)) {
		if strings.HasPrefix(line, "queen_s3_windows_committed_total{") && oneWindow.MatchString(line) {
			series[line] = true
		}
	}
	if len(series) != mirrored {
		t.Errorf("%d series of windows for %d queues, each on a line of its own: %s", len(series), mirrored, metrics)
	}

	harness.MustBeClean(t, lake, "")
	// This audit reads the store's own listing, in which the names are encoded once more.
	expectOutput(t, env, 0, fmt.Sprintf(" %d records", mirrored), "lake", "verify", "s3://"+bucket.Name)
}

// checkQueueKeys looks for the two keys of each name, and for unexpected keys.
func checkQueueKeys(t *testing.T, lake string) {
	t.Helper()
	keys := harness.Keys(t, lake)
	const tenant = "tenant=00000000-0000-0000-0000-000000000001/queue="
	seen := map[string]int{}

	for _, n := range nameCases() {
		if n.path == "" {
			continue
		}
		seen[n.path]++
		if seen[n.path] > 1 {
			t.Errorf("two names have the path %s", n.path)
		}

		data, manifests := 0, 0
		for key := range keys {
			if strings.HasPrefix(key, "queen/"+tenant+n.path+"/dt=") {
				data++
			}
			if strings.HasPrefix(key, "queen/_queen/"+tenant+n.path+"/windows/") {
				manifests++
			}
		}
		if data != 1 || manifests != 1 {
			t.Errorf("%.60q: %d objects and %d manifests under %s, want one each", n.text, data, manifests, n.path)
		}
	}

	if len(keys) != 2*len(seen) {
		t.Errorf("%d keys for %d names", len(keys), len(seen))
	}
}

// TestS3ClientAgainstRealServer runs the tests of package upload that need a running store.
func TestS3ClientAgainstRealServer(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}

	for _, args := range [][]string{
		{"vet", "-tags", "store", "./upload"}, {"test", "-tags", "store", "-count=1", "-v", "-run", "RealStore",
			"./upload"},
	} {
		cmd := exec.Command("go", args...)
		cmd.Dir = bins.Root
		cmd.Env = append(os.Environ(), "STORE_ENDPOINT="+g.URL, "STORE_BUCKET=lake",
			"STORE_ACCESS_KEY="+harness.AccessKey, "STORE_SECRET_KEY="+harness.SecretKey)

		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		if args[0] == "test" && strings.Count(string(out), "--- PASS: Test") != 4 {
			t.Errorf("want four passing tests:\n%s", out)
		}
	}
}
