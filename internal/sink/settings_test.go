package sink

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// observer runs a sink with the settings of r, and describes the effect of one setting as text.
type observer func(r *settingsFixture) string

// settingCase is one value of a setting, and the effect that the value must have.
type settingCase struct {
	with    []string // other settings that the case needs
	env     string   // the value of the setting; "" means its default
	want    string
	observe observer
}

// settingsFixture is a fixture and the settings of its sink, which come from an environment.
type settingsFixture struct {
	*fixture
	cfg *config.Sink
}

// environment returns the settings of a sink, parsed from the required environment variables and
// those in more. All other settings have their defaults.
func (w *fixture) environment(more ...string) *config.Sink {
	w.t.Helper()
	got, err := config.FromEnv(append(more, "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders",
		"QUEEN_S3_ENDPOINT="+w.s3.Endpoint(), "QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_BUCKET=lake", "QUEEN_S3_ACCESS_KEY=key", "QUEEN_S3_SECRET_KEY="+testSecret,
		"QUEEN_S3_PATH_STYLE=true",
		"QUEEN_S3_THREADS=2", "HOSTNAME=h"))
	if err != nil {
		w.t.Fatal(err)
	}
	return got.Sink
}

func (r *settingsFixture) run() *process { return r.start(func(cfg *config.Sink) { *cfg = *r.cfg }) }

// first runs a sink until window 1 of orders is committed.
func (r *settingsFixture) first() *process {
	l := r.run()
	r.waitFor(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
	return l
}

// TestEverySetting checks that each setting has a visible effect on a running sink, at its
// default and at another value. The test fails if a sink setting has no case. The broker's settings
// are tested in internal/cli/serve.
func TestEverySetting(t *testing.T) {
	rounds.Slow(t)
	cases := map[string][]settingCase{}
	for _, group := range []map[string][]settingCase{
		requestCases(), awsCases(), objectCases(), windowCases(), nodeCases(),
	} {
		for env := range group {
			if cases[env] != nil {
				t.Errorf("%s is in two groups", env)
			}
		}
		maps.Copy(cases, group)
	}

	known := map[string]bool{}
	for _, s := range config.Settings() {
		known[s.Env] = true
		isTestedInNode := s.Env == "QUEEN_S3_HISTORY_CACHE_MB" || s.Env == "QUEEN_S3_WAIT_FOR_ROSTER"
		if s.Scope != config.Broker && !isTestedInNode && len(cases[s.Env]) < 2 {
			t.Errorf("%s has no test case", s.Env)
		}
	}

	for _, env := range slices.Sorted(maps.Keys(cases)) {
		if !known[env] {
			t.Errorf("%s is no setting", env)
		}

		seen := map[string]bool{}
		for _, f := range cases[env] {
			t.Run(env+"="+f.env, func(t *testing.T) {
				withFixture(t, func(w *fixture) {
					var set []string
					if f.env != "" {
						set = append(set, env+"="+f.env)
					}
					if got := f.observe(&settingsFixture{w, w.environment(append(set, f.with...)...)}); got != f.want {
						t.Errorf("saw %q, want %q", got, f.want)
					}
				})
			})
			seen[f.want] = true
		}

		if len(seen) < 2 {
			t.Errorf("%s: whatever it is, the same is seen", env)
		}
	}
}

// sent returns an observer that mirrors records of 50 KB each, and passes the request with the
// first data object to inspect.
func sent(records int, inspect func(data fakes3.Request, all []fakes3.Request) string) observer {
	return func(r *settingsFixture) string {
		r.s3.SetCredentials(fakes3.Credentials{
			Access: r.cfg.AccessKey, Secret: r.cfg.SecretKey.Reveal(), Token: r.cfg.SessionToken.Reveal(),
		})
		r.broker.pad = 50_000
		r.broker.push("orders", "p", records)
		r.first().stop()
		all := r.s3.Requests()
		for _, q := range all {
			if (q.Op == "put" || q.Op == "multipart_create") && strings.Contains(q.Key, "/dt=") {
				return inspect(q, all)
			}
		}
		return "no data object was sent"
	}
}

func header(name string) observer {
	return sent(1, func(data fakes3.Request, _ []fakes3.Request) string { return strings.Join(data.Header[name], "|") })
}

func where(data fakes3.Request, _ []fakes3.Request) string {
	path, _, _ := strings.Cut(data.Path, "/tenant")
	return data.Host + path
}

// signed returns the access key and the region of the signature, and the status of the response.
func signed(data fakes3.Request, _ []fakes3.Request) string {
	_, rest, _ := strings.Cut(data.Header.Get("Authorization"), "Credential=")
	fields := strings.Split(rest, "/")
	return fmt.Sprint(fields[0], " ", fields[2], " ", data.Status)
}

func parts(_ fakes3.Request, all []fakes3.Request) string {
	n := 0
	for _, r := range all {
		if r.Op == "multipart_part" {
			n++
		}
	}
	return fmt.Sprint(n)
}

// requestCases returns the cases for settings that affect the requests to the bucket.
func requestCases() map[string][]settingCase {
	const (
		token = "X-Amz-Security-Token"
		sse   = "X-Amz-Server-Side-Encryption"
		kms   = sse + "-Aws-Kms-Key-Id"
	)
	big := []string{"QUEEN_S3_COMPRESSION=none"}
	small := append(big, "QUEEN_S3_MULTIPART_THRESHOLD_MB=5")

	return map[string][]settingCase{
		"QUEEN_S3_ENDPOINT": {{nil, "", "fakes3.test/lake/queen", sent(1, where)},
			{nil, "http://other.test:9000", "other.test:9000/lake/queen", sent(1, where)}},
		"QUEEN_S3_REGION": {{nil, "", "key us-east-1 200", sent(1, signed)},
			{nil, "auto", "key auto 200", sent(1, signed)}},
		"QUEEN_S3_BUCKET": {{nil, "", "fakes3.test/lake/queen", sent(1, where)},
			{nil, "Other.b-1", "fakes3.test/Other.b-1/queen", sent(1, where)}},
		"QUEEN_S3_ACCESS_KEY": {{nil, "", "key us-east-1 200", sent(1, signed)},
			{nil, "key2", "key2 us-east-1 200", sent(1, signed)}},
		"QUEEN_S3_SECRET_KEY": {{nil, "s=2", "key us-east-1 200", sent(1, signed)},
			{nil, "s=2", "403", func(r *settingsFixture) string {
				r.broker.push("orders", "p", 1)
				l := r.run() // the store expects another secret
				defer l.killAndWait()
				r.waitFor(10*time.Minute, "rejected", func() bool { return failingBucket(r.fixture, l) })
				return fmt.Sprint(r.s3.Requests()[0].Status)
			}}},
		"QUEEN_S3_SESSION_TOKEN": {{nil, "", "", header(token)}, {nil, "t=1", "t=1", header(token)}},
		"QUEEN_S3_PREFIX": {{nil, "", "fakes3.test/lake/queen", sent(1, where)}, {nil, "/a b/%2F+é/",
			"fakes3.test/lake/a%20b/%252F%2B%C3%A9", sent(1, where)}},
		"QUEEN_S3_PATH_STYLE": {{nil, "true", "fakes3.test/lake/queen", sent(1, where)},
			{nil, "false", "lake.fakes3.test/queen", sent(1, where)}},
		"QUEEN_S3_SSE": {{nil, "", "", header(sse)}, {nil, "aes256", "AES256", header(sse)},
			{nil, "kms", "aws:kms", header(sse)}},
		"QUEEN_S3_SSE_KMS_KEY_ID": {{[]string{"QUEEN_S3_SSE=kms"}, "", "", header(kms)},
			{[]string{"QUEEN_S3_SSE=kms"}, "k1", "k1", header(kms)}},
		"QUEEN_S3_MULTIPART_THRESHOLD_MB": {{big, "", "0", sent(220, parts)}, {big, "5", "1", sent(220, parts)}},
		"QUEEN_S3_MEMORY_MB":              {{small, "", "1", sent(220, parts)}, {small, "64", "3", sent(220, parts)}},
	}
}

// stored returns an observer that mirrors one window with two partitions, and passes its manifest
// and first object to inspect.
func stored(inspect func(r *settingsFixture, m upload.Manifest, data []byte) string) observer {
	return func(r *settingsFixture) string {
		r.broker.push("orders", "p1", 3)
		r.broker.push("orders", "p2", 4)
		r.first().stop()
		text, _ := r.s3.Object(upload.ManifestKey(r.cfg.Prefix, record.DefaultTenant, "orders", 1))
		m, err := upload.ParseManifest(text)
		if err != nil {
			r.t.Fatal(err)
		}
		data, _ := r.s3.Object(m.Objects[0].Key)
		return inspect(r, *m, data)
	}
}

// magicAndExtension returns the first bytes of the object and the extension of its key.
func magicAndExtension(_ *settingsFixture, m upload.Manifest, data []byte) string {
	return fmt.Sprintf("%q %s", data[:4], m.Objects[0].Key[strings.LastIndexByte(m.Objects[0].Key, '.')+1:])
}

// datePath returns the part of the key's directories that is a date or time.
func datePath(_ *settingsFixture, m upload.Manifest, _ []byte) string {
	_, after, _ := strings.Cut(m.Objects[0].Key, "/dt=")
	levels := strings.Split(after, "/")
	return strings.Join(levels[:len(levels)-1], "/")
}

// objectCases returns the cases for settings that affect keys and objects.
func objectCases() map[string][]settingCase {
	parquet := []string{"QUEEN_S3_FORMAT=parquet"}
	objects := stored(func(_ *settingsFixture, m upload.Manifest, _ []byte) string {
		return fmt.Sprint(len(m.Objects))
	})
	codec := stored(func(_ *settingsFixture, m upload.Manifest, data []byte) string {
		if strings.Contains(string(data), "\x28\xb5\x2f\xfd") { // the magic bytes of zstd in a page
			return m.Compression + ", zstd"
		}
		return m.Compression + ", no zstd"
	})

	return map[string][]settingCase{
		"QUEEN_S3_FORMAT": {{nil, "", `"(\xb5/\xfd" zst`, stored(magicAndExtension)},
			{nil, "parquet", `"PAR1" parquet`, stored(magicAndExtension)}},
		"QUEEN_S3_COMPRESSION": {{nil, "", `"(\xb5/\xfd" zst`, stored(magicAndExtension)},
			{nil, "gzip", `"\x1f\x8b\b\x00" gz`, stored(magicAndExtension)},
			{nil, "none", `"{\"pa" jsonl`, stored(magicAndExtension)}},
		"QUEEN_S3_COMPRESSION_LEVEL": {{nil, "", "1 fastest", stored(level)}, {nil, "4", "3 default", stored(level)},
			{parquet, "9", "6 better", stored(level)}},
		"QUEEN_S3_PARQUET_CODEC": {{parquet, "", "zstd, zstd", codec}, {parquet, "snappy", "snappy, no zstd", codec}},
		"QUEEN_S3_LAYOUT":        {{nil, "", "1", objects}, {nil, "per-partition", "2", objects}},
		"QUEEN_S3_ALIGN": {{nil, "", "2000-01-01/hour=00", stored(datePath)},
			{nil, "day", "2000-01-01", stored(datePath)}},
		"QUEEN_S3_SINK": {{nil, "", "default default", stored(sinkName)},
			{nil, "archive", "archive archive", stored(sinkName)}},
	}
}

// level returns the compression level in the intent, and the level's name in the intent's encoder
// id.
func level(r *settingsFixture, _ upload.Manifest, _ []byte) string {
	in, _ := sinkapi.ParseIntent(r.broker.kv.Get(intentKey).Value)
	_, options, _ := strings.Cut(in.Encoder, " zstd ")
	return fmt.Sprint(in.Level, " ", strings.Fields(options)[0])
}

// sinkName returns the sink's name in KV and in the manifest.
func sinkName(r *settingsFixture, m upload.Manifest, _ []byte) string {
	for _, key := range r.broker.kv.Keys() {
		if strings.HasSuffix(key, ":orders:committed") {
			return strings.Split(key, ":")[1] + " " + m.Sink
		}
	}
	return "no entry"
}

// windowCases returns the cases for settings that affect when windows begin and end.
func windowCases() map[string][]settingCase {
	records := func(r *settingsFixture) string {
		r.broker.push("orders", "p", 5)
		elapse(time.Second)
		l := r.run()
		r.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))
		r.broker.push("orders", "p", 2)
		r.waitFor(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		defer l.stop()
		return fmt.Sprint(l.queue("orders").Records)
	}

	windows := func(r *settingsFixture) string {
		for range 20 {
			r.broker.push("orders", "p", 1000) // 3 MiB in all
		}
		l := r.run()
		defer l.stop()
		r.waitFor(10*time.Minute, "all", func() bool { return r.complete(l, "orders") })
		return fmt.Sprint(l.k("orders"))
	}

	age := func(r *settingsFixture) string {
		r.broker.push("orders", "p", 1)
		start := time.Now()
		defer r.first().stop()
		return time.Since(start).Truncate(10 * time.Second).String()
	}

	behind := func(r *settingsFixture) string { // how far the lake of an idle queue is behind the log
		r.broker.push("orders", "p", 1)
		l := r.first()
		defer l.stop()
		elapse(time.Minute)

		var worst float64
		for range 100 { // also between the polls
			elapse(300 * time.Millisecond)
			worst = max(worst, *l.queue("orders").LagSeconds)
		}
		return fmt.Sprintf("%.0f", worst)
	}

	return map[string][]settingCase{
		"QUEEN_S3_START": {
			{nil, "", "7", records}, {nil, "earliest", "7", records}, {nil, "latest", "2", records},
		},
		"QUEEN_S3_TARGET_MB":     {{nil, "", "1", windows}, {nil, "1", "3", windows}},
		"QUEEN_S3_MAX_WINDOW_MS": {{nil, "", "5m0s", age}, {nil, "20000", "20s", age}},
		"QUEEN_S3_SAFE_GUARD_MS": {{nil, "", "5", behind}, {nil, "30000", "30", behind}},
	}
}

// nodeCases returns the cases for settings that affect the status, KV entries or concurrency.
func nodeCases() map[string][]settingCase {
	names := func(r *settingsFixture) string {
		for _, q := range []string{"a", "b", "orders"} {
			r.broker.push(q, "p", 1)
		}
		l := r.run()
		defer l.stop()

		var all []string
		r.waitFor(time.Minute, "all recovered", func() bool {
			all = all[:0]
			for _, q := range l.s.queues.all() {
				if hasState(l, q.name, "filling")() {
					all = append(all, q.name)
				}
			}
			return len(all) > 0 && len(all) == len(l.s.queues.all())
		})
		return strings.Join(all, " ")
	}

	polls := func(r *settingsFixture) string {
		r.broker.push("orders", "p", 1)
		l := r.run()
		defer l.stop()
		r.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))

		count := func() int {
			r.broker.mu.Lock()
			defer r.broker.mu.Unlock()
			return r.broker.polls
		}
		before := count()
		elapse(time.Minute + time.Second)
		return fmt.Sprint(count() - before)
	}

	columns := func(r *settingsFixture) string {
		r.broker.push("orders", "p", 1)
		l := r.first()
		defer l.stop()
		return r.committedColumns()
	}

	markers := func(r *settingsFixture) string {
		r.broker.push("orders", "p", 1)
		defer r.first().stop()
		r.broker.advanceClock(time.Hour)
		elapse(time.Minute)
		return fmt.Sprint(strings.Count(strings.Join(r.s3.Keys(), " "), "/hours/"), " markers")
	}

	withTables := []string{"QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true"}
	withDatabase := append([]string{"QUEEN_S3_GLUE_DATABASE=db"}, withTables...)
	return map[string][]settingCase{
		"QUEEN_S3_QUEUES": {{nil, "", "orders", names}, {nil, "b,a", "a b", names},
			{nil, "*", "a b orders", names}, {nil, "*r*,a", "a orders", names}, {nil, "*,!a", "b orders", names}},
		"QUEEN_S3_AUTO_COLUMNS": {{withTables, "", "", columns},
			{withTables, "true", "payload_queue n text", columns}},
		"QUEEN_S3_HOUR_MARKERS":          {{nil, "", "0 markers", markers}, {nil, "true", "1 markers", markers}},
		"QUEEN_S3_DISCOVERY_INTERVAL_MS": {{nil, "", "30", polls}, {nil, "10000", "6", polls}},
		"QUEEN_S3_LEASE_TTL_MS": {{nil, "", "30s every 10s", leaseTTL},
			{nil, "60000", "1m0s every 20s", leaseTTL}},
		"QUEEN_S3_ICEBERG": {{nil, "", "no table", hint}, {[]string{"QUEEN_S3_FORMAT=parquet"}, "true", "1", hint}},
		"QUEEN_S3_ICEBERG_INTERVAL_MS": {{withTables, "", "14 versions", versions},
			{withTables, "30000", "19 versions", versions}},
		"QUEEN_S3_ICEBERG_SNAPSHOT_HOURS": {{withTables, "", "4 snapshots", snapshots},
			{withTables, "0", "3 snapshots", snapshots}},
		"QUEEN_S3_ICEBERG_COMPACT": {
			{withTables, "", "0 compactions", compactions}, {withTables, "true", "1 compactions", compactions},
		},
		"QUEEN_S3_GLUE_DATABASE": {{withTables, "", "", glueHost},
			{withTables, "db", "glue.us-east-1.amazonaws.com:443", glueHost}},
		"QUEEN_S3_GLUE_ENDPOINT": {{withDatabase, "", "glue.us-east-1.amazonaws.com:443", glueHost},
			{withDatabase, "http://glue.test", "glue.test:80", glueHost}},
		"QUEEN_S3_INSTANCE": {{nil, "", "node-1@h", owner}, {nil, "blue", "blue/node-1", owner}},
		"QUEEN_S3_CRASH_AT": {{nil, "", "1", crashOutcome},
			{nil, "after_intent", "dead with an intent and 0 objects", crashOutcome},
			{nil, "after_upload", "dead with an intent and 2 objects", crashOutcome}},
		"QUEEN_S3_SHUTDOWN_GRACE_MS": {{nil, "", "27s", drainTime}, {nil, "10000", "9s", drainTime}},
		"QUEEN_S3_THREADS": {{nil, "1", "1 queues", concurrentEncodes},
			{nil, "3", "3 queues", concurrentEncodes}},
		"QUEEN_S3_FETCH_CONCURRENCY": {{nil, "", "4 reads", readsAtOnce}, {nil, "7", "7 reads", readsAtOnce}},
		"QUEEN_S3_CHECKPOINT_EVERY": {{nil, "", "0 checkpoints", checkpoints},
			{nil, "3", "2 checkpoints", checkpoints}},
	}
}

// leaseTTL returns the TTL of the lease and the interval between its writes.
func leaseTTL(r *settingsFixture) string {
	r.broker.push("orders", "p", 1)
	var mu sync.Mutex
	var ttl time.Duration
	var at []time.Time
	r.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
		if op := ops[0]; len(ops) == 1 && op.Key == leaseKey && op.Kind == sinkapi.OpPut {
			mu.Lock()
			defer mu.Unlock()
			ttl, at = op.TTL, append(at, time.Now())
		}
		return committest.None
	})

	l := r.run()
	defer l.stop()
	r.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))
	elapse(time.Minute)

	mu.Lock()
	defer mu.Unlock()
	return fmt.Sprintf("%v every %v", ttl, at[len(at)-1].Sub(at[len(at)-2]))
}

// hint returns the version of the table after one window.
func hint(r *settingsFixture) string {
	r.broker.push("orders", "p", 1)
	r.first().stop()
	if version, ok := r.s3.Object(hintKey); ok {
		return string(version)
	}
	return "no table"
}

// versions returns how many versions the table has after five minutes with a window every 5 s.
func versions(r *settingsFixture) string {
	r.cfg.MaxWindow = time.Second
	l := r.run()
	defer l.stop()
	r.pushEvery5s(5 * time.Minute)
	return fmt.Sprint(l.table().Version, " versions")
}

// snapshots returns how many snapshots the table has after four windows.
func snapshots(r *settingsFixture) string {
	r.broker.push("orders", "p", 1)
	l := r.first()
	defer l.stop()
	for version := int64(1); version < 4; version++ {
		r.waitFor(time.Hour, "published", func() bool { return l.table().Version == version })
		r.broker.push("orders", "p", 1)
	}
	r.waitFor(time.Hour, "published", func() bool { return l.table().Version == 4 })
	_, metadata, _ := l.s.tables.LoadTable(r.t.Context(), "orders", nil)
	return fmt.Sprint(strings.Count(string(metadata), `"manifest-list"`), " snapshots")
}

// compactions returns the number of compactions after two windows of one day, and a window of the
// next.
func compactions(r *settingsFixture) string {
	r.cfg.MaxWindow = 10 * time.Second
	l := r.run()
	defer l.stop()
	l.finishDay(2)
	elapse(5 * time.Second)
	return fmt.Sprintf("%d compactions", l.table().Compactions)
}

func owner(r *settingsFixture) string {
	r.broker.push("orders", "p", 1)
	l := r.run()
	defer l.stop()
	r.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))
	var entry struct{ Instance string }
	if err := json.Unmarshal(r.broker.kv.Get(leaseKey).Value, &entry); err != nil {
		r.t.Fatal(err)
	}
	return entry.Instance
}

func crashOutcome(r *settingsFixture) string {
	r.broker.push("orders", "p", 1)
	l := r.run()
	r.waitFor(10*time.Minute, "window 1, or the end", func() bool { return l.k("orders") == 1 || l.dead.Load() })
	if !l.dead.Load() {
		defer l.stop()
		return fmt.Sprint(l.k("orders"))
	}
	<-l.ended
	if r.broker.kv.Get("s3:default:orders:intent").Version == 0 || r.broker.kv.Get(committedKey).Version != 0 {
		return "dead elsewhere"
	}
	return fmt.Sprintf("dead with an intent and %d objects", len(r.s3.Keys()))
}

func drainTime(r *settingsFixture) string {
	r.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: make(chan struct{})})
	r.broker.push("orders", "p", 5)
	l := r.run()
	r.waitFor(10*time.Minute, "the upload", hasState(l, "orders", "upload"))
	start := time.Now()
	l.stop()
	return time.Since(start).Truncate(time.Second).String()
}

// blockReads makes reads of bodies wait. count returns the number of waiting reads by queue, and
// release ends the wait.
func (r *settingsFixture) blockReads() (count func() map[record.QueueID]int, release func()) {
	stuck := make(chan struct{})
	r.broker.mu.Lock()
	defer r.broker.mu.Unlock()
	r.broker.stuck, r.broker.reads = stuck, map[record.QueueID]int{}
	return func() map[record.QueueID]int {
		r.broker.mu.Lock()
		defer r.broker.mu.Unlock()
		return maps.Clone(r.broker.reads)
	}, func() { close(stuck) }
}

// concurrentEncodes returns the number of queues whose windows are encoded at the same time.
func concurrentEncodes(r *settingsFixture) string {
	for i := range 6 {
		r.broker.push(fmt.Sprintf("q%d", i), "p", 1)
	}
	r.cfg.All, r.cfg.Queues = true, nil
	count, release := r.blockReads()
	l := r.run()
	elapse(6 * time.Minute)
	synctest.Wait()
	n := len(count())
	release()
	l.stop()
	return fmt.Sprintf("%d queues", n)
}

// readsAtOnce returns the number of concurrent reads for one window.
func readsAtOnce(r *settingsFixture) string {
	r.broker.pad = 900_000
	for range 12 {
		r.broker.push("orders", "p", 1)
	}
	count, release := r.blockReads()
	l := r.run()
	elapse(6 * time.Minute)
	synctest.Wait()
	n := 0
	for _, reads := range count() {
		n += reads
	}
	release()
	l.stop()
	return fmt.Sprintf("%d reads", n)
}

// checkpoints returns the number of checkpoints that are written for seven windows.
func checkpoints(r *settingsFixture) string {
	l := r.run()
	for k := range uint64(7) {
		r.broker.push("orders", "p", 1)
		r.waitFor(10*time.Minute, "a window", func() bool { return l.k("orders") == k+1 })
		elapse(10 * time.Second)
	}
	l.stop()
	n := 0
	for _, q := range r.s3.Requests() {
		if q.Op == "put" && strings.Contains(q.Key, "/checkpoint/") {
			n++
		}
	}
	return fmt.Sprintf("%d checkpoints", n)
}

func TestChangeOfFormatOrAlignmentIsLogged(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for i, change := range []func(*config.Sink){
			nil, func(c *config.Sink) { c.Compression, c.Align = "gzip", "hour" },
			func(c *config.Sink) { c.Format, c.ParquetCodec, c.Align = "parquet", "snappy", "day" },
		} {
			l := w.start(change)
			l.mirror(1)
			l.stop()
			format, align := w.logged("the queue's format has changed"), w.logged("the alignment has changed")
			if format != i/2 || align != i/2 {
				t.Errorf("after start %d: %d and %d warnings", i, format, align)
			}
		}
	})
}
