package e2e

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// lakeFixture is a bucket behind a proxy, and the settings of a sink with short windows.
type lakeFixture struct {
	t      *testing.T
	dir    string
	proxy  *harness.Proxy
	env    harness.Env
	pushed int
}

func newLakeFixture(t *testing.T) *lakeFixture {
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	env := harness.SinkEnv(proxy.URL, "lake").With("QUEEN_S3_MAX_WINDOW_MS", "200", "QUEEN_S3_SAFE_GUARD_MS", "20",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS", "20", "QUEEN_S3_LEASE_TTL_MS", "3000")
	return &lakeFixture{t: t, dir: g.Lake("lake"), proxy: proxy, env: env}
}

// push pushes three records with payloads that no other push has.
func (l *lakeFixture) push(b *harness.Broker) {
	l.t.Helper()
	var items []harness.Item
	for range 3 {
		items = append(items, harness.Item{Queue: "orders", Partition: "p", Payload: fmt.Sprint(l.pushed)})
		l.pushed++
	}
	if err := b.Push(items...); err != nil {
		l.t.Fatal(err)
	}
}

// commit pushes three records and waits until window k is committed.
func (l *lakeFixture) commit(b *harness.Broker, k int64) {
	l.t.Helper()
	l.push(b)
	b.WaitWindows(l.t, "orders", k, time.Minute)
}

// run runs `queen lake` and returns its output, which must contain want.
func (l *lakeFixture) run(want string, args ...string) string {
	l.t.Helper()
	code, out := harness.RunCommand(l.t, append([]string{"lake"}, args...)...)
	if code != 0 || !strings.Contains(out, want) {
		l.t.Fatalf("queen lake %q: exit code %d; want %q in:\n%s", args, code, want, out)
	}
	return out
}

// fail is like run, for a command that must exit with code 1.
func (l *lakeFixture) fail(want string, args ...string) {
	l.t.Helper()
	code, out := harness.RunCommand(l.t, append([]string{"lake"}, args...)...)
	if code != 1 || !strings.Contains(out, want) {
		l.t.Fatalf("queen lake %q: exit code %d; want 1 and %q in:\n%s", args, code, want, out)
	}
}

// remove deletes the objects whose keys contain one of the parts.
func (l *lakeFixture) remove(parts ...string) {
	l.t.Helper()
	for key := range harness.Keys(l.t, l.dir) {
		if slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(key, part) }) {
			if err := os.Remove(filepath.Join(l.dir, key)); err != nil {
				l.t.Fatal(err)
			}
		}
	}
}

// resume follows the runbook "Resume the lake" in docs/recovery.md, on a broker that is behind the
// lake. The map before holds the bucket's objects from the time when that broker started.
func (l *lakeFixture) resume(b *harness.Broker, before map[string]string, wantSkipped string, flags ...string) {
	l.t.Helper()
	waitForText(l.t, b, "/status", `"reason":"failed"`, "queen lake resume")
	waitForText(l.t, b, "/metrics/prometheus", "\nqueen_s3_healthy 0")
	command := append([]string{"resume", "--broker", b.URL}, flags...)
	if out := l.run(wantSkipped, append(command, "--dry-run")...); strings.Contains(out, "NOT in the lake") {
		l.t.Fatal(out)
	}
	if !maps.Equal(before, harness.Keys(l.t, l.dir)) {
		l.t.Fatal("the bucket has changed before the resume")
	}
	l.run("resumed after", command...)
	l.run("nothing to resume", command...)
	waitForText(l.t, b, "/metrics/prometheus", "\nqueen_s3_healthy 1")
}

// takeOver confirms the sink of a broker that has started empty, beside a lake without a roster.
func (l *lakeFixture) takeOver(b *harness.Broker, before map[string]string) {
	l.t.Helper()
	waitForText(l.t, b, "/status", `"reason":"unconfirmed"`, "queen cluster confirm --original-stopped")
	waitForText(l.t, b, "/metrics/prometheus", "\nqueen_s3_healthy 0")
	l.confirm(b, before)
}

// confirm confirms a cluster that is behind the lake, which must also resume the lake. before is as in resume.
func (l *lakeFixture) confirm(b *harness.Broker, before map[string]string) {
	l.t.Helper()
	if !maps.Equal(before, harness.Keys(l.t, l.dir)) {
		l.t.Fatal("the bucket has changed before the confirmation")
	}
	code, out := harness.RunCommand(l.t, "cluster", "confirm", "--original-stopped", "--broker", b.URL)
	if code != 0 || !strings.Contains(out, "the lake continues") {
		l.t.Fatalf("confirm: exit code %d:\n%s", code, out)
	}
	l.run("nothing to resume", "resume", "--broker", b.URL)
	waitForText(l.t, b, "/metrics/prometheus", "\nqueen_s3_healthy 1")
}

// waitFor waits until the lake has each of the payloads exactly once.
func (l *lakeFixture) waitFor(payloads ...any) {
	l.t.Helper()
	harness.Eventually(l.t, time.Minute, func() (bool, string) {
		_, lines := harness.RunCommand(l.t, "lake", "cat", l.dir)
		for _, payload := range payloads {
			if count := strings.Count(lines, fmt.Sprintf(`"payload":%#v}`, payload)); count != 1 {
				return false, fmt.Sprintf("%#v is in the lake %d times", payload, count)
			}
		}
		return true, ""
	})
}

// audit waits until the lake has every record that l.push has sent, starting with number first.
// Then it checks that both audits pass, and that the objects listed in before are unchanged.
func (l *lakeFixture) audit(b *harness.Broker, before map[string]string, first int) {
	l.t.Helper()
	for n := first; n < l.pushed; n++ {
		l.waitFor(n)
	}
	harness.MustBeClean(l.t, l.dir, b.URL)
	after := harness.Keys(l.t, l.dir)
	for key, sum := range before {
		if after[key] != sum {
			l.t.Errorf("%s has changed", key)
		}
	}
}

// waitForText waits until the response to a GET contains each of the texts.
func waitForText(t *testing.T, b *harness.Broker, path string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			_, body, err := b.Do("GET", path, nil)
			return strings.Contains(string(body), text), fmt.Sprintf("want %q: %v %s", text, err, body)
		})
	}
}

func TestOldCopyOfDataDirectoryDoesNotOverwriteLake(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	dir, copied := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	b := harness.StartBroker(t, dir, l.env)
	l.commit(b, 1)
	b.Kill()
	b = harness.StartBroker(t, dir, nil)
	l.push(b)
	b.Kill()
	harness.CopyDir(t, dir, copied)
	b = harness.StartBroker(t, dir, l.env)
	b.WaitWindows(t, "orders", 2, time.Minute)
	l.commit(b, 3)
	b.Kill()

	before := harness.Keys(t, l.dir)
	b = harness.StartBroker(t, copied, l.env)
	l.push(b) // repeats the offsets of window 3
	l.resume(b, before, `partition "p": offsets 3 to 5: in the lake`)
	l.audit(b, before, 0)
}

// There are two copies of a data directory, and the older copy continues the lake. The newer copy
// has records that were never mirrored, so a resume from the newer copy must report them.
func TestResumeNamesRecordsThatWereNeverMirrored(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	newer, older := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	b := harness.StartBroker(t, newer, l.env)
	l.commit(b, 1)
	b.Kill()
	harness.CopyDir(t, newer, older)
	b = harness.StartBroker(t, newer, nil)
	l.push(b)
	b.Kill()
	b = harness.StartBroker(t, older, l.env)
	l.commit(b, 2)
	b.Kill()

	before := harness.Keys(t, l.dir)
	b = harness.StartBroker(t, newer, l.env)
	waitForText(t, b, "/status", `"reason":"failed"`)
	const named = `partition "p": offsets 3 to 5: NOT in the lake`
	l.fail(named, "resume", "--broker", b.URL)
	l.run(named, "resume", "--broker", b.URL, "--accept-loss")
	l.commit(b, 3)
	l.audit(b, before, 6)
}

func TestVerifyReportsDeletedNewestWindows(t *testing.T) {
	t.Parallel()
	l := newLakeFixture(t)
	b := harness.StartBroker(t, t.TempDir(), l.env)
	l.commit(b, 1)
	l.commit(b, 2)
	l.remove("/w-0000000002-", "/0000000002.json")
	l.fail("windows 2 to 2 are committed but have no manifest", "verify", l.dir, "--broker", b.URL)
	l.remove("/w-0000000001-")
	l.fail("too recently to have expired", "verify", l.dir, "--broker", b.URL)
	l.run("no record was verified", "verify", l.dir)
	l.remove("queen/")
	l.fail("FAULTS: 1", "verify", l.dir, "--broker", b.URL)
	l.commit(b, 3)
	l.fail("windows 1 to 2 are missing", "verify", l.dir, "--broker", b.URL)
}

// This test follows the runbook "Start again without the data directory" in
// docs/reference/operations.md, on a lake whose first window has expired.
func TestRunbookLostDataDirectory(t *testing.T) {
	t.Parallel()
	for _, listing := range []string{"allowed", "denied"} {
		t.Run("listing "+listing, func(t *testing.T) {
			t.Parallel()
			l := newLakeFixture(t)
			l.proxy.SetFault(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				_, err := os.Stat(filepath.Join(filepath.Dir(l.dir), r.URL.Path))
				if listing == "denied" && (r.URL.Query().Has("list-type") || (r.Method == "GET" && err != nil)) {
					harness.Reject(403, "AccessDenied", "Access Denied", nil)(w, r, next)
					return
				}
				next.ServeHTTP(w, r)
			})

			b := harness.StartBroker(t, t.TempDir(), l.env)
			for k := range int64(3) {
				l.commit(b, k+1)
			}
			b.Kill()
			l.remove("/w-0000000001-", "/0000000001.json")

			before := harness.Keys(t, l.dir)
			b = harness.StartBroker(t, t.TempDir(), l.env)
			l.push(b)
			l.takeOver(b, before)
			l.audit(b, before, 3)
			for _, command := range [][]string{{"ls"}, {"stats"}, {"ddl", "--for", "duckdb"}} {
				l.run("1 earlier window expired", append(command, l.dir)...)
			}
		})
	}
}

func TestRedoFinishesInABucketThatRejectsOverwrites(t *testing.T) {
	t.Parallel()
	for _, layout := range []string{"merged", "per-partition"} {
		l := newLakeFixture(t)
		l.proxy.SetFault(harness.OnlyUploads(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if _, err := os.Stat(filepath.Join(filepath.Dir(l.dir), r.URL.Path)); err == nil {
				harness.Reject(400, "InvalidRequest", "Object is WORM protected", nil)(w, r, next)
				return
			}
			next.ServeHTTP(w, r)
		}))

		b := harness.StartBroker(t, t.TempDir(),
			l.env.With("QUEEN_S3_LAYOUT", layout, "QUEEN_S3_CRASH_AT", "mid_upload"))
		l.push(b)
		if code, err := b.Wait(time.Minute); err != nil || code != 128+int(syscall.SIGABRT) {
			t.Fatalf("exit code %d, %v", code, err)
		}

		before := harness.Keys(t, l.dir)
		b = harness.StartBroker(t, b.Dir, l.env)
		b.WaitWindows(t, "orders", 1, 30*time.Second)
		l.audit(b, before, 0)
	}
}

func TestWrongSecretOrEncryptionKeyIsUnhealthy(t *testing.T) {
	t.Parallel()
	key, otherKey := strings.Repeat("ab", 32), strings.Repeat("cd", 32)
	for reason, wrong := range map[string][]string{
		"bucket": {"QUEEN_S3_SECRET_KEY", "not-the-secret", "QUEEN_ENCRYPTION_KEY", key, "QUEEN_S3_QUEUES", "*"},
		"failed": {"QUEEN_ENCRYPTION_KEY", otherKey},
	} {
		t.Run(reason, func(t *testing.T) {
			l := newLakeFixture(t)
			b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_ENCRYPTION_KEY": key})
			body := []byte(`{"queue":"orders","options":{"encryptionEnabled":true}}`)
			if status, out, err := b.Do("POST", "/api/v1/configure", body); status != 200 {
				t.Fatalf("configure: %d %s %v", status, out, err)
			}
			l.push(b)
			b.Kill()

			b = harness.StartBroker(t, b.Dir, l.env.With(wrong...))
			waitForText(t, b, "/metrics/prometheus",
				`queen_s3_lag_seconds{queue="orders"}`, `queen_s3_queue_healthy{queue="orders"} 0`)
			waitForText(t, b, "/status", `"ok":false,"queue":"orders","reason":"`+reason+`"`)
		})
	}
}

func TestLossOnAQuietQueueIsCountedWithoutAWindow(t *testing.T) {
	t.Parallel() // it mostly waits
	o := newRetentionFixture(t, "earliest")
	o.withBroker(func(b *harness.Broker) { o.push(b, 1) })
	o.runUntilWindow(1)
	o.pushAndExpire(3)
	b := harness.StartBroker(t, o.dir, o.env)
	const counted = "queen_s3_records_lost_total{queue=\"orders\"} 6\n"
	waitForText(t, b, "/metrics/prometheus", counted)
	o.push(b, 1)
	b.WaitWindows(t, "orders", 2, time.Minute)
	waitForText(t, b, "/metrics/prometheus", counted)
}
