package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"queen/internal/base/logline"
	"queen/internal/config"
	"queen/internal/lake"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/proxytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// logBuffer is a log that a test reads while the node writes it.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (o *logBuffer) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *logBuffer) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// openNode starts a node on a free port with these settings.
func openNode(t *testing.T, dir string, settings ...string) (*Node, *logBuffer) {
	t.Helper()
	return openNodeWithClock(t, dir, time.Now, settings...)
}

func openNodeWithClock(t *testing.T, dir string, now func() time.Time, settings ...string) (*Node, *logBuffer) {
	t.Helper()
	c, err := config.FromEnv(append(settings, "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+dir))
	if err != nil {
		t.Fatal(err)
	}

	logs := &logBuffer{}
	n, err := New(Options{
		Config:           c,
		Now:              now,
		Log:              logline.New(logs, false, time.Now).Level(c.LogLevel),
		Fatal:            func(err error) { t.Error("fatal:", err) },
		Restart:          func() { t.Error("unexpected restart") },
		AuthFailureDelay: time.Microsecond,
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := n.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(context.Background()); err != nil {
			t.Error("close:", err)
		}
	})
	return n, logs
}

// proxyFixture is a node with the proxy. It checks that no response or log line has a secret.
type proxyFixture struct {
	proxytest.Client
	node *Node
}

// openProxy starts a node with the proxy. The given settings override the defaults of the fixture.
func openProxy(t *testing.T, dir string, settings ...string) *proxyFixture {
	t.Helper()
	n, logs := openNode(t, dir, proxytest.Settings(settings...)...)
	secrets := []string{proxytest.Token, proxytest.S3Secret}
	f := &proxyFixture{Client: proxytest.Client{T: t, URL: n.ProxyURL(), Secrets: secrets}, node: n}
	t.Cleanup(func() { f.CheckNoSecret(logs.String()) })
	return f
}

func (f *proxyFixture) close() {
	f.T.Helper()
	if err := f.node.Close(context.Background()); err != nil {
		f.T.Fatal(err)
	}
}

func doRequest(t *testing.T, method, url, body string) (int, string) {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

func TestRecordsSurviveRestart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "data")
	n, logs := openNode(t, dir)
	if status, text := doRequest(t, "POST", n.URL()+"/api/v1/push", proxytest.GuidePush); status/100 != 2 {
		t.Fatalf("push: %d %s", status, text)
	}

	if status, text := doRequest(t, "GET", n.URL()+"/health", ""); status != 200 ||
		!strings.Contains(text, `"version":"`+Version+`"`) {
		t.Errorf("health: %d %s", status, text)
	}
	if _, text := doRequest(t, "GET", n.URL()+"/status", ""); strings.Contains(text, `"s3"`) {
		t.Errorf("status shows a sink that is off: %s", text)
	}
	for _, want := range []string{
		" INFO queen: listening url=" + n.URL() + " listen=" + n.Addr().String() + " version=",
		" INFO queen: using data directory dir=" + dir + " node=1", " INFO queen: the S3 sink is off",
	} {
		if !strings.Contains(logs.String(), want) {
			t.Errorf("no line %q in\n%s", want, logs)
		}
	}

	if err := n.Close(context.Background()); err != nil {
		t.Fatal(err)
	}
	if err := n.Close(context.Background()); err != nil {
		t.Errorf("closed twice: %v", err)
	}

	restarted, _ := openNode(t, dir)
	status, text := doRequest(t, "POST", restarted.URL()+"/api/v1/fetch",
		`{"entries":[{"queue":"orders","partition":"cust-1","offset":1}]}`)
	if status != 200 || !strings.Contains(text, `"payload":{"order":1,"status":"paid","total":42.00}`) {
		t.Errorf("after a restart: %d %s", status, text)
	}
}

func TestUnknownSettingWarnsOnce(t *testing.T) {
	_, logs := openNode(t, t.TempDir(), "QUEEN_RAFT_DIRR=x")
	if got := strings.Count(logs.String(),
		" WARN boot: QUEEN_RAFT_DIRR is not a setting, and is ignored; did you mean QUEEN_RAFT_DIR?\n"); got != 1 {
		t.Errorf("%d warnings in\n%s", got, logs)
	}
}

// TestPublicBindAddressWarns checks that a node warns once if other machines can reach it, and not
// if it binds to loopback.
func TestPublicBindAddressWarns(t *testing.T) {
	for bind, want := range map[string]int{"0.0.0.0": 1, "127.0.0.1": 0, "localhost": 0} {
		n, logs := openNode(t, t.TempDir(), "QUEEN_BIND_ADDR="+bind) // overrides the default of openNode
		_, port, _ := net.SplitHostPort(n.Addr().String())
		if got := strings.Count(logs.String(), " WARN "); got != want ||
			strings.Count(logs.String(), "QUEEN_BIND_ADDR") != want {
			t.Errorf("%s: %d warnings in\n%s", bind, got, logs)
		}
		line := "listening url=http://localhost:" + port + " listen=" + n.Addr().String() + " "
		if want > 0 && !strings.Contains(logs.String(), line) {
			t.Errorf("%s: no line with the address in\n%s", bind, logs)
		}
	}
}

func TestOpenFailsIfPortIsInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	dir := filepath.Join(t.TempDir(), "data")
	n, err := New(Options{
		Config: config.Config{
			Bind: "127.0.0.1", Port: l.Addr().(*net.TCPAddr).Port, Dir: dir, NodeID: 1, MaxBody: 1 << 20,
		},
		Now: time.Now, Fatal: func(error) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Open(t.Context()); err == nil || !strings.Contains(err.Error(), "listen on "+l.Addr().String()) {
		t.Errorf("%v", err)
	}
}

func TestOpenFailsIfDataDirIsInUse(t *testing.T) {
	dir := t.TempDir()
	openNode(t, dir)
	n, err := New(Options{
		Config: config.Config{Bind: "127.0.0.1", Dir: dir, NodeID: 1, MaxBody: 1 << 20}, Now: time.Now,
		Fatal: func(error) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Open(t.Context()); err == nil || !strings.Contains(err.Error(), dir) {
		t.Errorf("two nodes in one directory: %v", err)
	}
}

func TestValidate(t *testing.T) {
	_, err := New(Options{Config: config.Config{Sink: &config.Sink{CrashAt: "after_intent"}}})
	for _, want := range []string{"Now is required", "Fatal is required", "Abort is required"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not contain %q", err, want)
		}
	}
}

func TestHTTP1Only(t *testing.T) {
	n, _ := openNode(t, t.TempDir())
	c, err := net.Dial("tcp", n.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := io.WriteString(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	resp, err := io.ReadAll(c)
	if err != nil || !bytes.HasPrefix(resp, []byte("HTTP/1.1 ")) {
		t.Errorf("response to cleartext HTTP/2: %q %v", resp, err)
	}
}

// TestStalledRequestDoesNotBlockShutdown checks that a client that stalls in the middle of a
// request delays shutdown only briefly, and is not logged as a failure.
func TestStalledRequestDoesNotBlockShutdown(t *testing.T) {
	n, logs := openNode(t, t.TempDir())
	for _, half := range []string{
		"POST /api/v1/push HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3000\r\n\r\n{",
		"POST /api/v1/push HTTP/1.1\r\nHo",
	} {
		c, err := net.Dial("tcp", n.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := io.WriteString(c, half); err != nil {
			t.Fatal(err)
		}
	}

	for { // wait until the handler is reading the first request's body
		if phases := countPhases(n.client.listener); phases[phaseReceiving] == 1 && phases[phaseNew] == 1 {
			break
		}
		runtime.Gosched()
	}

	start := time.Now()
	if err := n.Close(context.Background()); err != nil {
		t.Errorf("stop: %v", err)
	}
	if took := time.Since(start); took < bodyGrace { // reaching listenerGrace would log a second warning
		t.Errorf("shutdown took %s", took)
	}
	if text := logs.String(); strings.Count(text, " WARN queen: ") != 1 ||
		!strings.Contains(text, " WARN queen: aborted incomplete requests at shutdown requests=2\n") ||
		!strings.Contains(text, " INFO queen: stopped\n") {
		t.Errorf("unexpected log:\n%s", text)
	}
}

// fakeLakeStore reads the fake store as a lake.
type fakeLakeStore struct{ *fakes3.Server }

var _ lake.Store = fakeLakeStore{}

func (b fakeLakeStore) List(_ context.Context, prefix string) iter.Seq2[lake.Object, error] {
	return func(yield func(lake.Object, error) bool) {
		for _, key := range b.Keys() {
			data, _ := b.Object(key)
			if strings.HasPrefix(key, prefix) && !yield(lake.Object{Key: key, Size: int64(len(data))}, nil) {
				return
			}
		}
	}
}

func (b fakeLakeStore) Open(_ context.Context, key string) (io.ReadCloser, error) {
	data, ok := b.Object(key)
	if !ok {
		return nil, fmt.Errorf("no object %s", key)
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

// TestSinkMirrorsPushedRecords pushes the records of Queen MQ's guide to a whole node, and audits
// the objects in the store against the log.
func TestSinkMirrorsPushedRecords(t *testing.T) {
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "queen-secret-key"})
	defer store.Close()
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}

	n, logs := openNode(t, t.TempDir(), "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_ENDPOINT="+endpoint,
		"QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_ACCESS_KEY=queen",
		"QUEEN_S3_SECRET_KEY=queen-secret-key",
		"QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=100", "QUEEN_S3_SAFE_GUARD_MS=0",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=20")

	if status, text := doRequest(t, "POST", n.URL()+"/api/v1/push", proxytest.GuidePush); status/100 != 2 {
		t.Fatalf("push: %d %s", status, text)
	}
	awaitRecords(t, n, 3)
	if _, text := doRequest(t, "GET", n.URL()+"/metrics/prometheus", ""); !strings.Contains(text,
		`queen_s3_records_written_total{queue="orders"} 3`) {
		t.Errorf("metrics do not count the records:\n%.2000s", text)
	}
	verifyLake(t, n, store, 3)

	if err := n.Close(context.Background()); err != nil {
		t.Error(err)
	}
	if strings.Contains(logs.String(), "queen-secret-key") {
		t.Error("the secret is in the log")
	}
	if !strings.Contains(logs.String(), " INFO queen-s3: window committed queue=orders k=1 records=3") {
		t.Errorf("the commit is not logged:\n%s", logs)
	}
}

func newClient() *http.Client {
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
}

func awaitRecords(t *testing.T, n *Node, want int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()

	for {
		_, text := doRequest(t, "GET", n.URL()+"/status", "")
		var s struct {
			S3 struct {
				Sinks []struct{ Queues []struct{ Records int } }
			}
		}
		if err := json.Unmarshal([]byte(text), &s); err != nil {
			t.Fatal(err)
		}

		got := 0
		for _, sink := range s.S3.Sinks {
			for _, q := range sink.Queues {
				got += q.Records
			}
		}
		if got == want {
			return
		}

		select {
		case <-ctx.Done():
			t.Fatalf("%d of %d records: %s", got, want, text)
		case <-tick.C:
		}
	}
}

func TestProxyPortInUseIsReported(t *testing.T) {
	address := strings.TrimPrefix(openProxy(t, t.TempDir()).node.ProxyURL(), "http://")
	host, port, _ := strings.Cut(address, ":")
	c, configErr := config.FromEnv([]string{
		"PORT=0", "QUEEN_BIND_ADDR=localhost", "QUEEN_RAFT_DIR=" + t.TempDir(),
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_BIND_ADDR=" + host, "QUEEN_PROXY_PORT=" + port,
	})
	n, err := New(Options{Config: c, Now: time.Now, Fatal: func(err error) { t.Error(err) }})
	if err := cmp.Or(configErr, err); err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(n.Open(t.Context()))
	if !strings.Contains(got, address) || !strings.Contains(got, "QUEEN_PROXY_PORT") {
		t.Error(got)
	}
}
