package node

import (
	"archive/zip"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/internal/testutil/rounds"
)

var writeRules = flag.Bool("write-rules", false, "only write the fixture with the rules of cluster version 10")

// rulesRetention is the retention of the queues paused and excluded at the kill, when each has one record left.
const rulesRetention = 10 * time.Minute

// rulesSettings returns the settings of a sink without QUEEN_S3_START, which meant latest at version 10.
func rulesSettings(f *healthFixture) []string {
	settings := f.sink("QUEEN_S3_QUEUES=skipped,paused*,excluded*,emptied,invoices", "QUEEN_S3_INSTANCE=node-1",
		"QUEEN_S3_LEASE_TTL_MS=3000")
	return slices.DeleteFunc(settings, func(s string) bool { return strings.HasPrefix(s, "QUEEN_S3_START=") })
}

// Version 11 has other rules for pauses and exclusions, and its release has other defaults. What was decided
// before must stay as it is, both in a replay and after the version has risen.
func TestKeepsWhatTheRulesOfVersion10HaveDone(t *testing.T) {
	t.Parallel()
	path := filepath.Join(releasesDir, "rules", "version-10.zip")
	if *writeRules {
		writeRulesFixture(t, *historyBinary, path)
		return
	}

	for _, source := range []string{"directory", "raft log", "backup"} {
		t.Run(source, func(t *testing.T) {
			if source != "raft log" {
				rounds.Slow(t)
			}
			t.Parallel()
			archive, err := zip.OpenReader(path)
			must(t, err)
			defer archive.Close()
			f := &releaseFixture{healthFixture: newHealthFixture(t)}
			f.load(archive)
			unpackSource(t, archive, source, f.dir)

			f.skipped.Store(int64(time.Until(f.facts.Killed)))
			f.restart("QUEEN_RAFT_CLUSTER_VERSION_MS=0")
			f.expectMetrics("queen_cluster_version 10")
			for _, a := range f.facts.Answers {
				f.expect(a.Method, a.Path, a.Body, a.Response)
			}

			rounds.Slow(t)
			f.restart("QUEEN_RAFT_CLUSTER_VERSION_MS=10")
			f.expectMetrics(fmt.Sprint("queen_cluster_version ", command.MaxClusterVersion))
			f.restartAfter(2*rulesRetention, rulesSettings(f.healthFixture)...)
			if source == "backup" {
				f.confirm(200, protocol.AnswerOriginalStopped)
			}
			f.checkAfterVersion10()
		})
	}
}

func (f *releaseFixture) checkAfterVersion10() {
	// The group still begins after the two records that came before its first pop.
	f.expect("GET", "/api/v1/pop/queue/jobs?consumerGroup=late&batch=10", "", `{"messages":[{"data":3}]}`)

	// The sink does not go back to the two records that it has skipped.
	f.pushIDs("skipped", "0", "after the upgrade")
	f.awaitComplete("skipped")
	f.expectWindows("skipped", "parquet 1, parquet 1")

	// Retention now waits for the paused queue, whose earlier loss is listed when the pause ends.
	waitUntil(f.t, "retention has emptied the excluded queue", func() bool {
		return !strings.Contains(f.send("POST", "/api/v1/fetch", fetchBody("excluded", 1)), `"payload"`)
	})
	f.configure(200, "paused", `"sinkEnabled":true`)
	f.awaitComplete("paused")
	f.expectWindows("paused", "parquet 1, parquet 1 lost 1")

	f.pushIDs("excluded-deleted", "0", "after the upgrade")
	f.expect("GET", "/api/v1/resources/queues/excluded-deleted", "", `{"options":{"sinkEnabled":false}}`)
	for _, queue := range []string{"excluded", "excluded-history", "excluded-deleted"} {
		f.expectWindows(queue, "")
	}
	f.call(409, "DELETE", "/api/v1/resources/queues/emptied", "")
}

// writeRulesFixture needs a binary whose highest cluster version is 10.
func writeRulesFixture(t *testing.T, binary, path string) {
	if _, err := os.Stat(path); err == nil {
		t.Fatalf("%s exists, and a fixture never changes", path)
	}
	w := &historyWriter{releaseFixture: &releaseFixture{healthFixture: newHealthFixture(t)}, binary: binary}
	restart := func(settings ...string) {
		w.stop()
		w.start(settings...)
	}
	configure := func(queue, options string) {
		w.post(200, "/api/v1/configure", fmt.Sprintf(`{"queue":%q,"options":{%s}}`, queue, options))
	}
	push := func(queue string, values ...int) {
		for _, value := range values {
			item := fmt.Sprintf(`{"queue":%q,"partition":"0","payload":%d}`, queue, value)
			w.post(201, "/api/v1/push", `{"items":[`+item+`]}`)
		}
	}
	ask := func(method, path, body string) {
		response := w.client.expect(t, 200, method, path, body)
		w.facts.Answers = append(w.facts.Answers,
			recordedAnswer{Method: method, Path: path, Body: body, Response: response})
	}

	w.start()
	t.Cleanup(w.stop)
	push("skipped", 1, 2)
	push("jobs", 1, 2)

	// The bucket loses a window. From here on, pushes and pops have NoCreate.
	settings := append(rulesSettings(w.healthFixture), "QUEEN_AUTO_CREATE_QUEUES=false")
	restart(settings...)
	configure("emptied", `"leaseTime":60`)
	w.mirror("emptied", 1)
	for _, key := range w.store.Keys() {
		if strings.Contains(key, "/queue=emptied/") {
			w.store.Delete(key)
		}
	}
	restart(settings...)
	waitUntil(t, "the sink has noticed the loss", func() bool {
		_, text := w.client.send(t, "GET", "/api/v1/kv/queen-s3/emptied:default:emptied", "")
		return strings.Contains(text, `"windows"`)
	})

	w.client.expect(t, 204, "GET", "/api/v1/pop/queue/jobs?consumerGroup=late", "")
	push("jobs", 3)
	w.mirror("skipped", 3)
	configure("invoices", `"columns":[{"name":"amount","type":"decimal(18,2)"},{"name":"due","type":"date"}]`)
	w.mirror("invoices", 1)

	for _, queue := range []string{"paused", "paused-deleted"} {
		configure(queue, `"leaseTime":60`)
		w.mirror(queue, 1)
		configure(queue, `"sinkEnabled":false`)
		push(queue, 2)
	}
	configure("excluded-history", `"sinkHistoryDays":1`)
	for _, queue := range []string{"excluded", "excluded-history", "excluded-deleted"} {
		configure(queue, `"sinkEnabled":false`)
		push(queue, 1)
	}
	w.client.expect(t, 200, "DELETE", "/api/v1/resources/queues/paused-deleted?wait=false", "")
	w.client.expect(t, 200, "DELETE", "/api/v1/resources/queues/excluded-deleted", "")

	// Retention removes the records of paused and excluded, and keeps those of the other two. It is then
	// lengthened, so that the build that opens the fixture removes records only by replaying the log.
	expiring := []string{"emptied", "excluded-history", "paused", "excluded"}
	for _, queue := range expiring {
		configure(queue, `"retentionEnabled":true,"retentionSeconds":1`)
	}
	time.Sleep(15 * time.Second)
	for _, queue := range expiring {
		configure(queue, fmt.Sprint(`"retentionSeconds":`, rulesRetention.Seconds()))
	}
	push("paused", 3)
	push("excluded", 2)
	if w.logStart("paused") != 2 || w.logStart("excluded") != 1 {
		t.Error("retention has not followed the rules of version 10")
	}

	restart()
	time.Sleep(5 * time.Second) // the sink's leases expire
	for _, queue := range append(expiring, "skipped", "jobs", "invoices") {
		ask("GET", "/api/v1/resources/queues/"+queue, "")
		ask("POST", "/api/v1/fetch", fetchBody(queue, 0))
	}
	ask("GET", "/api/v1/consumer-groups/late", "")
	ask("GET", protocol.SinksPath, "")
	for _, prefix := range []string{"s3:", "options:", "protected:", "gaps:", "emptied:"} {
		ask("POST", "/api/v1/kv",
			fmt.Sprintf(`{"operations":[{"op":"getPrefix","ns":"queen-s3","prefix":%q,"limit":100}]}`, prefix))
	}
	w.finish(path, "retain")
}
