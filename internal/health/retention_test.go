package health

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"

	"queen/broker"
	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/sink"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

// The tests in this file run a real sink against a broker with a short retention. They are here, and not
// in internal/node, because they need minutes of simulated time, and a node has real sockets.

// outlastWait is longer than the allowed lag of a mirroredNode, which is about 62 s.
const outlastWait = 90 * time.Second

// mirroredNode is a node whose real sink mirrors all queues, with windows of a second.
type mirroredNode struct {
	*testNode
	wal      *crashwal.FS
	store    *fakes3.Server
	cfg      *config.Sink
	random   *lockedReader
	sink     atomic.Pointer[sink.Sink] // the last one that was started
	stopSink func()
	pushed   int64 // records
}

// runMirrored runs a test with a node whose sink is neither registered nor started yet.
func runMirrored(t *testing.T, test func(*mirroredNode), settings ...string) {
	rounds.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := &mirroredNode{
			testNode: &testNode{t: t, disk: &testDisk{FS: crashdisk.New()}, sealBytes: 64 << 10},
			wal:      crashwal.New(nil),
			store:    fakes3.New(fakes3.Options{Bucket: "lake"}),
			random:   &lockedReader{reader: rand.NewChaCha8([32]byte{})},
		}
		t.Cleanup(m.store.Close)

		cfg, err := config.FromEnv(slices.Concat(settings, []string{
			"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_ENDPOINT=" + m.store.Endpoint(),
			"QUEEN_S3_REGION=r", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_ACCESS_KEY=a",
			"QUEEN_S3_SECRET_KEY=s", "QUEEN_S3_FORMAT=jsonl", "QUEEN_S3_COMPRESSION=none", "QUEEN_S3_START=earliest",
			"QUEEN_S3_MAX_WINDOW_MS=1000", "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=1000",
		}))
		m.must(err)
		m.cfg = cfg.Sink
		m.openBroker()
		test(m)
	})
}

func (m *mirroredNode) openBroker() { m.open(m.wal, func(*testNode) Sinks { return nil }) }

// restoreBackup replaces the node with an unconfirmed one, which is restored from a backup.
func (m *mirroredNode) restoreBackup() {
	backup, _, err := m.broker.Backup()
	m.must(err)
	dir := m.t.TempDir()
	_, err = broker.Restore(m.t.Context(), dir, backup)
	m.must(err)
	m.must(backup.Close())
	m.close()
	m.disk = &testDisk{FS: crashdisk.New()}
	m.wal = crashwal.New(nil)
	_, err = vfs.Clone(vfs.Default, m.disk, dir, "/data", vfs.CloneSync)
	m.must(err)

	m.openBroker()
}

func (m *mirroredNode) startSink() {
	m.register(m.cfg.Spec())
	b, tenant := m.broker, record.DefaultTenant
	s, err := sink.New(sink.Options{
		Config: m.cfg, Log: b.Log(tenant), Binder: b.Binder(tenant), Applied: b.LocalKV(tenant),
		Queues: b.Queues(tenant, m.cfg.Name), Now: m.now, Logger: zerolog.Nop(), Rand: m.random, Dial: m.store.Dial,
	})
	m.must(err)
	m.sink.Store(s)

	ctx, cancel := context.WithCancel(m.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = s.Run(ctx) })
	m.stopSink = func() {
		cancel()
		running.Wait()
	}
	m.t.Cleanup(m.stopSink)
}

func (m *mirroredNode) failBucket() {
	m.store.Script(fakes3.Rule{Status: http.StatusServiceUnavailable, Code: "ServiceUnavailable"})
}

func (m *mirroredNode) configure(options string) {
	m.t.Helper()
	m.do("POST", "/api/v1/configure", `{"queue":"q","strict":true,"options":{`+options+`}}`)
}

// tryPush pushes a record to the queue q, with a payload that takes about size bytes on disk.
func (m *mirroredNode) tryPush(size int) *httptest.ResponseRecorder {
	payload := make([]byte, size/2)
	_, _ = io.ReadFull(m.random, payload)
	body := fmt.Sprintf(`{"items":[{"queue":"q","partition":"0","payload":"%x"}]}`, payload)
	w := httptest.NewRecorder()
	m.handler.ServeHTTP(w, httptest.NewRequest("POST", "http://localhost/api/v1/push", strings.NewReader(body)))
	if w.Code == http.StatusCreated {
		m.pushed++
	}
	return w
}

// pushWindows pushes records that are far enough apart to get a window each.
func (m *mirroredNode) pushWindows(records int) {
	m.t.Helper()
	for range records {
		if w := m.tryPush(10); w.Code != http.StatusCreated {
			m.t.Fatal(w.Code, w.Body)
		}
		time.Sleep(2 * time.Second)
	}
}

// await waits until done returns true.
func (m *mirroredNode) await(what string, limit time.Duration, done func() bool) {
	m.t.Helper()
	for start := time.Now(); !done(); time.Sleep(5 * time.Second) {
		if time.Since(start) > limit {
			m.t.Fatalf("%s: not within %v", what, limit)
		}
	}
}

// awaitLake waits until the manifests account for every record, and returns how many they list as lost.
func (m *mirroredNode) awaitLake() (lost int64) {
	m.t.Helper()
	m.await("the manifests account for every record", 10*time.Minute, func() bool {
		var mirrored int64
		lost = 0
		for _, key := range m.store.Keys() {
			var manifest upload.Manifest
			if text, _ := m.store.Object(key); strings.Contains(key, "/windows/") {
				m.must(json.Unmarshal(text, &manifest))
			}
			mirrored += int64(manifest.Records)
			for _, r := range manifest.Lost {
				lost += r.To - r.From + 1
			}
		}
		return mirrored+lost == m.pushed
	})
	return lost
}

// expectAllMirrored checks that every record reaches the lake, and that retention then removes it.
func (m *mirroredNode) expectAllMirrored() {
	m.t.Helper()
	if lost := m.awaitLake(); lost > 0 {
		m.t.Fatalf("the lake has %d of %d records", m.pushed-lost, m.pushed)
	}
	m.expectLogStart(10*time.Second, "q", m.pushed)
	m.expectProblems(6*time.Second, "")
}

func TestRetentionWaitsForASlowBackfill(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		for range 8 {
			m.pushWindows(1)
			m.pass(time.Hour) // a backfill has a window for each hour
		}
		time.Sleep(outlastWait)
		m.store.Script(fakes3.Rule{Op: "put", Delay: 2 * time.Second})
		m.startSink()
		m.configure(oneSecondOfRetention)
		m.expectAllMirrored()
	})
}

func TestRetentionWaitsForALongOutage(t *testing.T) {
	for name, options := range map[string]string{
		"by age":  oneSecondOfRetention,
		"by size": oneSecondOfRetention + `,"retentionBytes":1`,
	} {
		t.Run(name, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				m.startSink()
				m.configure(options)
				m.pushWindows(3)
				m.failBucket()
				m.pushWindows(6)
				time.Sleep(outlastWait)
				m.store.ClearRules()
				m.expectAllMirrored()
			})
		})
	}
}

func TestRetentionWaitsForASinkThatCannotStartAfterARestore(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.startSink()
		m.configure(oneSecondOfRetention)
		m.pushWindows(3)
		m.awaitLake()
		m.stopSink()
		m.pushWindows(3)

		m.restoreBackup()
		_, err := m.broker.Confirm(m.t.Context(), protocol.AnswerOriginalStopped)
		m.must(err)
		time.Sleep(outlastWait)
		m.startSink()
		m.expectAllMirrored()
	})
}

func TestRetentionWaitsUntilTheDirectoriesOfARemirrorAreEmptied(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.startSink()
		m.pushWindows(3)
		m.awaitLake()
		time.Sleep(5 * time.Second) // the last commit follows its manifest
		paused, err := m.broker.Remirror(m.t.Context(), record.DefaultTenant, protocol.RemirrorRequest{Queue: "q"})
		m.must(err)
		m.configure(oneSecondOfRetention)
		m.pushWindows(3)

		time.Sleep(7 * time.Minute)
		for _, key := range m.store.Keys() {
			isInside := func(dir string) bool { return strings.HasPrefix("s3://lake/"+key, dir) }
			if slices.ContainsFunc(paused.Directories, isInside) {
				m.store.Delete(key)
			}
		}
		m.expectAllMirrored()
	})
}

func TestRetentionWaitsForTheLeaseOfADeadOwner(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.startSink()
		m.configure(oneSecondOfRetention)
		m.pushWindows(3)
		m.awaitLake()

		m.close() // so the sink cannot release its lease
		m.stopSink()
		m.openBroker()
		m.cfg.Instance = "another node"
		m.startSink()
		m.pushWindows(3)
		m.expectAllMirrored()
	}, "QUEEN_S3_LEASE_TTL_MS=100000")
}
