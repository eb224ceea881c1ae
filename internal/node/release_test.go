package node

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"queen/broker"
	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// releasesDir has the fixtures of the released formats; see the README.md there.
const releasesDir = "testdata/releases"

var newRelease = flag.String("write-release", "", "first write the fixture of this release, such as 0.1.0")

// The API keys of the default tenant and of the tenant acme.
const (
	mainKey = "qk_test_" + "0123456789012345678901234567890123456789mai"
	acmeKey = "qk_test_" + "0123456789012345678901234567890123456789acm"
)

// releaseFacts is what the node that wrote a fixture said just before it was killed.
type releaseFacts struct {
	Killed  time.Time
	Leased  poppedMessage // a consumer still works on this message
	Answers []recordedAnswer
	// DeletedEncrypted is the name of an encrypted queue that was deleted. Earlier fixtures have none.
	DeletedEncrypted string `json:",omitempty"`
}

type recordedAnswer struct{ Method, Path, Body, Response string }

type poppedMessage struct {
	ConsumerGroup, PartitionID, TransactionID, LeaseID string
	DeliveryAttempt                                    int
}

// Every build must open what a release has left, find all of it, and continue from there. If this
// test fails, fix the code that reads the format: users have the same bytes as the fixture.
func TestOpensDataDirsAndBackupsOfReleases(t *testing.T) {
	t.Parallel()
	if *newRelease != "" {
		t.Run("write", func(t *testing.T) { writeRelease(t, filepath.Join(releasesDir, *newRelease+".zip")) })
	}
	archives, _ := filepath.Glob(filepath.Join(releasesDir, "*.zip"))
	if len(archives) == 0 {
		t.Fatal("no fixtures in", releasesDir)
	}

	for _, path := range archives {
		for name, prepare := range map[string]func(t *testing.T, archive fs.FS, dir string){
			"directory": unpackData,
			"snapshot and raft log": func(t *testing.T, archive fs.FS, dir string) {
				unpackData(t, archive, dir)
				must(t, os.RemoveAll(filepath.Join(dir, "state")))
				must(t, os.RemoveAll(filepath.Join(dir, "segments")))
			},
			"backup": func(t *testing.T, archive fs.FS, dir string) {
				backup, err := fs.ReadFile(archive, "backup")
				must(t, err)
				_, err = broker.Restore(t.Context(), dir, bytes.NewReader(backup))
				must(t, err)
			},
		} {
			t.Run(strings.TrimSuffix(filepath.Base(path), ".zip")+"/"+name, func(t *testing.T) {
				if strings.HasPrefix(filepath.Base(path), "format-") && name != "directory" { // a development build
					rounds.Slow(t)
				}
				t.Parallel()
				archive, err := zip.OpenReader(path)
				must(t, err)
				defer archive.Close()

				f := &releaseFixture{healthFixture: newHealthFixture(t)}
				prepare(t, archive, f.dir)
				f.load(archive)
				uploaded := f.mixedObject()

				f.startAt(f.facts.Killed, "QUEEN_S3_EMBEDDED=true") // no sink changes what is compared
				f.checkFormatIsRaised()
				if name == "backup" {
					f.confirm(200, protocol.AnswerOriginalStopped)
				}
				f.checkAnswers()
				f.checkProducers()
				f.checkKafka()
				f.checkDeletedName()

				f.startAt(f.facts.Killed.Add(2*releaseDelay), f.mirroring()...)
				f.checkConsumers()
				f.checkTenant()
				f.checkLake(uploaded)
			})
		}
	}
}

// unpackData copies the data directory of a fixture to dir. Blocks of zeros become holes, because
// the preallocated raft log has 64 MiB of them.
func unpackData(t *testing.T, archive fs.FS, dir string) {
	data, err := fs.Sub(archive, "data")
	must(t, err)
	must(t, fs.WalkDir(data, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return os.MkdirAll(filepath.Join(dir, name), 0o777)
		}

		from, err := data.Open(name)
		must(t, err)
		defer from.Close()
		to, err := os.Create(filepath.Join(dir, name))
		must(t, err)
		size, err := io.Copy(&sparseWriter{file: to}, from)
		return errors.Join(err, to.Truncate(size), to.Close())
	}))
}

// sparseWriter skips the writes that contain only zeros.
type sparseWriter struct{ file *os.File }

func (w *sparseWriter) Write(p []byte) (int, error) {
	if bytes.Count(p, []byte{0}) < len(p) {
		return w.file.Write(p)
	}
	_, err := w.file.Seek(int64(len(p)), io.SeekCurrent)
	return len(p), err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// releaseFixture is the node that writes a fixture, or one that has opened it.
type releaseFixture struct {
	*healthFixture
	facts releaseFacts
	logs  *logBuffer
}

// load reads the facts, and fills the bucket.
func (f *releaseFixture) load(archive *zip.ReadCloser) {
	text, err := fs.ReadFile(archive, "facts.json")
	must(f.t, err)
	must(f.t, json.Unmarshal(text, &f.facts))
	for _, file := range archive.File {
		key, inBucket := strings.CutPrefix(file.Name, "bucket/")
		if inBucket && !file.Mode().IsDir() {
			data, err := fs.ReadFile(archive, file.Name)
			must(f.t, err)
			f.store.Put(key, data)
		}
	}
}

// checkFormatIsRaised checks that older builds now refuse the directory.
func (f *releaseFixture) checkFormatIsRaised() {
	for _, subdir := range []string{"", "raft", "segments"} {
		text, err := os.ReadFile(filepath.Join(f.dir, subdir, "FORMAT"))
		if !bytes.HasPrefix(text, []byte("queen data 14\n")) {
			f.t.Errorf("FORMAT in %q is %q, %v", subdir, text, err)
		}
	}
}

func (f *releaseFixture) now() time.Time { return time.Now().Add(time.Duration(f.skipped.Load())) }

// startAt restarts the node with a clock that runs from the given time.
func (f *releaseFixture) startAt(start time.Time, settings ...string) {
	f.t.Helper()
	if f.node != nil {
		closeNode(f.t, f.node)
	}
	f.skipped.Store(int64(time.Until(start)))
	f.node, f.logs = openNodeWithClock(f.t, f.dir, f.now, append(settings, kafkaOn,
		"QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32), "QUEEN_DEFAULT_RETENTION_SECONDS=2592000",
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0", "QUEEN_PROXY_CP_TOKEN="+proxytest.Token,
		"QUEEN_PROXY_SHARED_HOSTS=127.0.0.1", "QUEEN_S3_INSTANCE=node-1", "QUEEN_S3_SHUTDOWN_GRACE_MS=100")...)
}

func (f *releaseFixture) mirroring() []string {
	return f.sink("QUEEN_S3_QUEUES=lake.*", "QUEEN_S3_ICEBERG=true", "QUEEN_S3_ICEBERG_INTERVAL_MS=1000", hourMarkers)
}

// send sends a request that must succeed. Paths of the control plane go to the proxy.
func (f *releaseFixture) send(method, path, body string) string {
	f.t.Helper()
	client := identity{url: f.node.URL()}
	if strings.HasPrefix(path, "/api/cp/") {
		client = identity{url: f.node.ProxyURL()}.with("x-queen-cp-token: " + proxytest.Token)
	}
	status, text := client.send(f.t, method, path, body)
	if status/100 != 2 {
		f.t.Fatalf("%s %s %s: %d %s", method, path, body, status, text)
	}
	return text
}

// expect is send for a response that must have at least the fields of want.
func (f *releaseFixture) expect(method, path, body, want string) {
	f.t.Helper()
	if diff := missingFrom("response", []byte(f.send(method, path, body)), []byte(want)); diff != "" {
		f.t.Errorf("%s %s %.200s: %s", method, path, body, diff)
	}
}

// notCompared has the fields of responses that depend on the time, the layout of files or wording.
var notCompared = []string{"timeLagSeconds", "expiresAt", "diskBytes", "segments", "warnings"}

// missingFrom describes the first value of want that got lacks, or returns "". Objects may have
// gained fields. Payloads must have the same bytes.
func missingFrom(path string, got, want json.RawMessage) string {
	var gotObject, wantObject map[string]json.RawMessage
	var gotList, wantList []json.RawMessage
	switch {
	case bytes.Equal(got, want):
		return ""
	case strings.HasSuffix(path, ".payload"):
	case json.Unmarshal(want, &wantObject) == nil && wantObject != nil && json.Unmarshal(got, &gotObject) == nil:
		for name, field := range wantObject {
			diff := missingFrom(path+"."+name, gotObject[name], field)
			if diff != "" && !slices.Contains(notCompared, name) {
				return diff
			}
		}
		return ""
	case json.Unmarshal(want, &wantList) == nil && json.Unmarshal(got, &gotList) == nil &&
		len(gotList) == len(wantList):
		for i := range wantList {
			if diff := missingFrom(fmt.Sprint(path, "[", i, "]"), gotList[i], wantList[i]); diff != "" {
				return diff
			}
		}
		return ""
	}
	return fmt.Sprintf("%s is %.500s, want %.500s", path, got, want)
}

func (f *releaseFixture) checkAnswers() {
	for _, a := range f.facts.Answers {
		if a.Path == "/api/v1/resources/queues/lake.events" { // earlier builds did not count its Kafka group
			a.Response = strings.NewReplacer(`"pending":42`, `"pending":2`, `"completed":0`, `"completed":40`,
				`"totalConsumed":0`, `"totalConsumed":40`).Replace(a.Response)
		}
		// Earlier builds showed this default for a queue that had no limit.
		a.Response = strings.ReplaceAll(a.Response, `"retentionSinkHoldMaxSeconds":604800,`, "")
		f.expect(a.Method, a.Path, a.Body, a.Response)
	}
	// A node stores its own setting if it finds another one, so only its log shows what it has found.
	if strings.Contains(f.logs.String(), "changing the default retention") {
		f.t.Error("the default retention was lost")
	}
}

func (f *releaseFixture) checkProducers() {
	// o-1 is in the snapshot, and o-3 came after it.
	f.expect("POST", "/api/v1/push", `{"items":[
		{"queue":"lake.orders","partition":"a","transactionId":"o-1","payload":0},
		{"queue":"lake.orders","partition":"a","transactionId":"o-3","payload":0},
		{"queue":"lake.orders","partition":"a","transactionId":"new","payload":{"total":5}}]}`,
		`[{"status":"duplicate","offset":0},{"status":"duplicate","offset":2},{"status":"queued","offset":4}]`)
	f.expect("POST", "/api/v1/locks", `{"operations":[{"op":"acquire","name":"report","owner":"b","ttlSeconds":9}]}`,
		`{"results":[{"acquired":false}]}`)
	f.expect("POST", "/api/v1/kv", `{"operations":[{"op":"incr","ns":"app","key":"runs","delta":1,"forever":true}]}`,
		`{"results":[{"applied":true,"value":8}]}`)
}

func (f *releaseFixture) checkKafka() {
	c := loginKafka(f.t, f.node, mainKey)
	c.expect("partitions", c.partitions("lake.events", false), "3")
	c.expect("configs", c.configs("lake.events", "max.message.bytes", "retention.ms", "segment.bytes"),
		"max.message.bytes=50000 retention.ms=864000000 segment.bytes=1048576")
	c.expect("compacted", c.configs("lake.config", "cleanup.policy"), "cleanup.policy=compact")
	c.expect("offsets", c.committed("billing"), "lake.events/0:40")
	c.expect("a retry", c.produce("lake.events", sequencedBatch(40, 41)), "offset 40")
	c.expect("the next batch", c.produce("lake.events", sequencedBatch(42, 42)), "offset 42")
	c.expect("fetch", c.fetch("lake.events", 40), "40 41 42")
	c.expect("search by time", c.listOffset("lake.config", 0, 1_700_000_000_001), "4")
	want := releaseKafkaRecords()
	checkSameRecords(f.t, consumeRecords(f.t, f.node, "lake.config", len(want), withPassword(mainKey)), want)
}

// checkDeletedName checks that a push creates the deleted, encrypted queue with encryption again.
func (f *releaseFixture) checkDeletedName() {
	if queue := f.facts.DeletedEncrypted; queue != "" {
		f.pushIDs(queue, "a", "after the delete")
		f.expect("GET", "/api/v1/resources/queues/"+queue, "", `{"options":{"encryptionEnabled":true}}`)
	}
}

// pop returns the next message of a partition of the queue jobs, and waits for it if necessary.
func (f *releaseFixture) pop(group, partition string) poppedMessage {
	f.t.Helper()
	text := f.send("GET", "/api/v1/pop/queue/jobs/partition/"+partition+
		"?subscriptionMode=all&batch=1&wait=true&timeout=30000&consumerGroup="+group, "")
	var response struct{ Messages []poppedMessage }
	if json.Unmarshal([]byte(text), &response) != nil || len(response.Messages) != 1 {
		f.t.Fatalf("group %s gets no message from partition %s: %s", group, partition, text)
	}
	return response.Messages[0]
}

func (f *releaseFixture) ack(m poppedMessage, status string) {
	f.t.Helper()
	f.expect("POST", "/api/v1/ack", fmt.Sprintf(
		`{"consumerGroup":%q,"partitionId":%q,"transactionId":%q,"leaseId":%q,"status":%q,"error":"no stock"}`,
		m.ConsumerGroup, m.PartitionID, m.TransactionID, m.LeaseID, status), `[{"success":true}]`)
}

func (f *releaseFixture) checkConsumers() {
	f.call(204, "GET", "/api/v1/pop/queue/jobs/partition/leased?consumerGroup=workers", "")
	f.ack(f.facts.Leased, "retry")
	for partition, want := range map[string]string{
		"leased": "leased-1, attempt 2",
		"done":   "done-2, attempt 1",
		"failed": "failed-1, attempt 2",
		"timers": "later, attempt 1",
	} {
		m := f.pop("workers", partition)
		if got := fmt.Sprint(m.TransactionID, ", attempt ", m.DeliveryAttempt); got != want {
			f.t.Errorf("partition %s continues with %s, want %s", partition, got, want)
		}
	}
	// The only record that audit has not passed is a dead letter that was replayed for workers.
	f.call(204, "GET", "/api/v1/pop/queue/jobs/partition/dead?consumerGroup=audit", "")
	f.pop("workers", "dead")
}

// tenantSink returns the settings of acme's sink, followed by more fields.
func (f *releaseFixture) tenantSink(prefix, more string) string {
	return fmt.Sprintf(`{"endpoint":%q,"region":"r","bucket":"lake","prefix":%q,"pathStyle":true,"accessKey":"queen",`+
		`"queues":"*","start":"earliest","maxWindowMs":100%s}`,
		f.endpoint, prefix, more)
}

// mirrorAsTenant pushes a record with acme's API key, and waits until acme's sink has committed window k.
func (f *releaseFixture) mirrorAsTenant(k int) {
	f.t.Helper()
	acme := identity{url: f.node.ProxyURL()}.with("Authorization: Bearer " + acmeKey)
	acme.expect(f.t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`)
	waitUntil(f.t, fmt.Sprint("acme's sink has committed window ", k), func() bool {
		_, text := acme.send(f.t, "GET", "/api/v1/kv/queen-s3/s3:default:orders:committed", "")
		return missingFrom("", []byte(text), fmt.Appendf(nil, `{"value":{"k":%d}}`, k)) == ""
	})
}

func (f *releaseFixture) checkTenant() {
	// The bucket has another port now. Without a secretKey, the sink needs the one that is stored.
	f.send("PUT", "/api/cp/clusters/acme/s3", f.tenantSink("acme", `,"enabled":true`))
	f.mirrorAsTenant(2)
}

// pushMixed pushes plain payloads and envelopes whose columns depend on the rules of the build.
func (f *releaseFixture) pushMixed() {
	var items []string
	for _, value := range []string{
		`{"orderTotal":1,"user":{"id":7},"items":[{"sku":"a"}, 2]}`, `{"orderTotal":2,"user":{"id":8}}`,
		`{"orderTotal":"32.5","user":{"id":7.0}}`,
	} {
		for _, payload := range []string{value, record.EnvelopePrefix + `1,"value":` + value + "}"} {
			items = append(items, `{"queue":"lake.mixed","payload":`+payload+"}")
		}
	}
	f.send("POST", "/api/v1/push", `{"items":[`+strings.Join(items, ",")+`]}`)
}

// mixedObject returns the first object of lake.mixed, or nil.
func (f *releaseFixture) mixedObject() (data []byte) {
	for _, key := range f.store.Keys() {
		if strings.Contains(key, "/queue=lake.mixed/dt=") && strings.Contains(key, "/w-0000000001-") {
			data, _ = f.store.Object(key)
		}
	}
	return data
}

// checkAutomaticColumns checks that the open window of lake.mixed is repeated with the same bytes,
// and that the same payloads keep their columns. Each field must then have one column for both protocols.
// Format 9 lacks those of the two numbers, and formats 9 and 10 lack that of the array.
func (f *releaseFixture) checkAutomaticColumns(uploaded []byte) {
	columns := func() string {
		f.awaitComplete("lake.mixed")
		const path = "/api/v1/kv/queen-s3/s3:default:lake.mixed:committed"
		type pointer struct{ Columns json.RawMessage }
		return string(getJSON[struct{ Value pointer }](f.t, f.node, path).Value.Columns)
	}
	before := columns()
	hasNewEncoder := notBefore.MatchString(f.send("GET", "/api/v1/kv/queen-s3/s3:default:lake.mixed:intent", ""))
	if !hasNewEncoder && !bytes.Equal(f.mixedObject(), uploaded) {
		f.t.Error("the open window was repeated with other bytes")
	}

	f.pushMixed()
	after := columns()
	added, keepsAll := strings.CutPrefix(after, strings.TrimSuffix(before, "]"))
	const latest = `"rules":3`
	want := 3
	switch {
	case strings.Contains(before, latest):
		want = 0
	case strings.Contains(before, `"converts"`):
		want = 1
	}
	hasArray := strings.Contains(after, `"name":"items","type":"string"`)
	if before == "" || !keepsAll || !hasArray || strings.Count(added, latest) != want {
		f.t.Errorf("the columns were %s, and are now %s", before, after)
	}
}

var notBefore = regexp.MustCompile(`"notBefore":(\d+)`)

// checkLake gets the object of lake.mixed as the fixture has it, or nil if it lacks that queue.
func (f *releaseFixture) checkLake(uploaded []byte) {
	f.send("POST", "/api/v1/configure", `{"queue":"lake.paused","options":{"sinkEnabled":true}}`)
	windows := map[string]string{
		"lake.orders":  "parquet 2, parquet 1, parquet 1, parquet 1",
		"lake.deleted": "parquet 1, parquet 0 lost 1",
		"lake.paused":  "parquet 1, parquet 0 lost 1",
	}
	if uploaded != nil {
		windows["lake.mixed"] = "parquet 6"
	}

	for queue, want := range windows {
		last := ""
		waitUntil(f.t, fmt.Sprintf("the windows of %s are %q", queue, want), func() bool {
			// A build with another encoder waits for minutes before it repeats an open window.
			entries := f.send("POST", "/api/v1/kv",
				`{"operations":[{"op":"getPrefix","ns":"queen-s3","prefix":"s3:","limit":100}]}`)
			for _, match := range notBefore.FindAllStringSubmatch(entries, -1) {
				micros, _ := strconv.ParseInt(match[1], 10, 64)
				f.skipped.Add(int64(max(0, record.Micros(micros).Time().Sub(f.now()))))
			}

			if got := f.windows(queue); got != last {
				last = got
				f.t.Logf("windows of %s: %s", queue, got)
			}
			return last == want
		})
	}

	for _, queue := range []string{"lake.orders", "lake.events", "lake.secrets", oddQueue} {
		f.awaitComplete(queue)
	}
	f.expectWindows("lake.config", "") // no pattern selects a compacted topic
	records := int64(54)
	if uploaded != nil {
		f.checkAutomaticColumns(uploaded)
		records += 12
	}

	client, err := adminclient.New(brokerhttp.Options{Address: f.node.URL(), Transport: newClient().Transport})
	must(f.t, err)
	options := audit.Options{Options: lake.Options{Prefix: "queen"}, Log: audit.NewLog(client)}
	summary, err := audit.Verify(f.t.Context(), fakeLakeStore{f.store}, options, func(p lake.Problem) { f.t.Error(p) })
	must(f.t, err)
	if summary.Compared != records || summary.Lost != 2 || summary.Tables < 4 {
		f.t.Errorf("the audit has found %+v", summary)
	}
}
