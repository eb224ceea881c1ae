package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/cli/client"
	"queen/internal/cli/replay"
	"queen/internal/testutil/fakes3"
)

// testLake is a broker whose sink writes a lake.
type testLake struct {
	shell
	broker *process
	store  *fakes3.Server
	bucket []string // the QUEEN_S3_* settings of the bucket
}

func startLake(t *testing.T, env ...string) testLake {
	store, bucket := startBucket(t)
	sh, broker := startBroker(t, slices.Concat(bucket, env)...)
	return testLake{shell: sh.with(bucket...), broker: broker, store: store, bucket: bucket}
}

// wait waits until the lake has this many records.
func (l testLake) wait(records int64) {
	l.t.Helper()
	var stats struct{ Summary struct{ Records int64 } }
	for deadline := time.Now().Add(time.Minute); stats.Summary.Records != records; time.Sleep(20 * time.Millisecond) {
		// Ignore the exit code, because a listing during an upload may find problems.
		var out strings.Builder
		run([]string{"lake", "stats", "s3://lake", "--json"}, l.bucket, &out, io.Discard)
		_ = json.Unmarshal([]byte(out.String()), &stats)
		if time.Now().After(deadline) {
			l.t.Fatalf("want %d records: %s", records, &out)
		}
	}
}

// lastTime returns the timestamp of the last record of a queue.
func (l testLake) lastTime(queue string) string {
	stdout, _ := l.run(exitOK, "", "tail -n 1 "+queue)
	return strings.Fields(stdout)[0]
}

// copy copies the bucket to a new directory, and returns the directory. Each object is replaced by
// what the function change returns for it, or is left out if change returns nil.
func (l testLake) copy(change func(key string, data []byte) []byte) string {
	dir := l.t.TempDir()
	for _, key := range l.store.Keys() {
		data, _ := l.store.Object(key)
		data = change(key, slices.Clone(data))
		if data != nil {
			path := filepath.Join(dir, key)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)); err != nil {
				l.t.Fatal(err)
			}
		}
	}
	return dir
}

func TestReplayEveryFormatAndLayout(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"jsonl", "parquet"} {
		for _, layout := range []string{"merged", "per-partition"} {
			t.Run(format+"-"+layout, func(t *testing.T) {
				t.Parallel()
				source := startLake(t, "QUEEN_S3_FORMAT="+format, "QUEEN_S3_LAYOUT="+layout)
				source.run(exitOK, oddPayloads, "push q -p a/é --id x")
				source.run(exitOK, `{"p":"b"}`+"\n"+`{"p":"a/é"}`, "push q --partition-field p")
				source.run(exitOK, "1", "push other")
				source.wait(8)

				target, broker := startBroker(t, "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32))
				target = target.with(source.bucket...)
				target.expect(exitOK, "queue create q encryptionEnabled=true")

				target.expect(exitOK, "lake replay s3://lake", "other other 1 0 yes q q 7 0 yes")
				target.expectPayloads("q -p a/é", oddPayloads+`{"p":"a/é"}`+"\n")
				target.expectPayloads("q -p b", `{"p":"b"}`+"\n")
				target.expect(exitOK, "tail q --json", `"offset":0,"transactionId":"x:1"`)
				if filesContain(t, dataDir(broker), "9007199254740993") {
					t.Error("the replay stored plain text in an encrypted queue")
				}
			})
		}
	}
}

// The target queues have deduplication turned off, as if they had forgotten the transaction IDs. So
// only the progress that the replay stores in the broker can prevent duplicates.
func TestReplayAddsNoDuplicates(t *testing.T) {
	t.Parallel()
	source := startLake(t, "QUEEN_S3_COMPRESSION=none", "QUEEN_S3_MAX_WINDOW_MS=500")
	var times []string
	// The first three pushes are likely to share a window.
	for _, r := range [][2]int{{0, 3}, {3, 5}, {5, 6}, {6, 12_000}} {
		source.run(exitOK, numbers(r[0], r[1]), "push q")
		times = append(times, source.lastTime("q"))
	}
	source.wait(12_000)
	target, broker := startBroker(t)
	target = target.with(source.bucket...)
	replayInto := func(queue string) string {
		target.expect(exitOK, "queue create "+queue+" dedupWindowSeconds=0")
		return "lake replay s3://lake --queue q --into " + queue
	}

	line := replayInto("ranges")
	target.expect(exitOK, line+" --dry-run", "12000 dry run")
	target.expect(exitOK, line+" --to "+times[1], "q ranges 3 0")
	target.expect(exitOK, line+" --from "+times[0]+" --to "+times[2], "q ranges 2 3")
	target.expect(exitOK, line+" --from "+times[1], "q ranges 11995 2")
	target.expect(exitOK, line, "q ranges 0 12000")
	target.expectPayloads("ranges", numbers(0, 12_000))

	lossy := target.loseResponses(broker, "/api/v1/transaction", func(n int64) bool { return n%3 == 1 })
	lossy.expect(exitOK, replayInto("lossy"), "retrying")
	target.expectPayloads("lossy", numbers(0, 12_000))

	line = replayInto("concurrent")
	var replays sync.WaitGroup
	for range 3 {
		replays.Go(func() { target.expect(exitOK, line) })
	}
	replays.Wait()
	target.expectPayloads("concurrent", numbers(0, 12_000))

	source.run(exitOK, "12000", "push q")
	source.wait(12_001)
	same := source.copy(func(_ string, data []byte) []byte { return data })
	target.expect(exitOK, "lake replay --queue q --into concurrent "+same, "q concurrent 1 12000")
	target.expect(exitOK, "queue delete concurrent --yes")
	target.expect(exitOK, line, "q concurrent 12001 0")

	other := startLake(t)
	other.run(exitOK, "1", "push q")
	other.wait(1)
	target.with(other.bucket...).expect(exitFailed, line, "not from a replay of the lake's windows")
	target.with(other.bucket...).expect(exitOK, line+" --append", "q concurrent 1 0")
	source.expect(exitFailed, "lake replay s3://lake", `mirrors queue "q" into this lake`)
	source.run(exitOK, "1", "push used")
	source.expect(exitFailed, "lake replay s3://lake --queue q --into used", "already has records that are not from")
}

func TestReplayOnlyContinuesItsTarget(t *testing.T) {
	t.Parallel()
	for name, windowEach := range map[string]bool{"one window": false, "several windows": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			source := startLake(t, "QUEEN_S3_MAX_WINDOW_MS=500")
			var times []string
			for n := range 3 {
				body := fmt.Sprintf(`{"items":[{"queue":"q","payload":%d}]}`, n)
				request(t, source.broker, "POST", "/api/v1/push", body)
				if windowEach {
					source.wait(int64(n + 1))
				}
			}

			source.run(exitOK, "9", "push other")
			source.wait(4)
			stdout, _ := source.run(exitOK, "", "tail q")
			for line := range strings.Lines(stdout) {
				times = append(times, strings.Fields(line)[0])
			}

			const into = "lake replay s3://lake --queue q --into "
			target, _ := startBroker(t)
			target = target.with(source.bucket...)

			target.expect(exitOK, into+"gap --to "+times[1], "q gap 1 0")
			for _, from := range []string{times[2], "0s"} { // "0s" selects no records
				target.expect(exitFailed, into+"gap --from "+from, "continue it with --from "+times[0])
			}
			target.expect(exitOK, into+"gap --from "+times[1], "q gap 2 0")
			target.expect(exitOK, into+"gap --from 0s", "q gap 0 0")
			target.expect(exitFailed, "lake replay s3://lake --queue other --into gap", "not from a replay of")
			target.expectPayloads("gap", "0\n1\n2\n")
			target.expect(exitOK, "queue describe gap", "leaseTime 60")

			target.expect(exitOK, into+"order --from "+times[1], "q order 2 0")
			target.expect(exitFailed, into+"order", "out of order")
			target.expectPayloads("order", "1\n2\n")
			target.expect(exitOK, into+"order --append", "q order 1 2")
		})
	}
}

func TestReplaySaysHowToContinueOnlyIfThatHelps(t *testing.T) {
	r := &replay.Replayer{Broker: new(client.Client), From: 1, To: math.MaxInt64}
	const hint = "again with --from 1970-01-01T00:00:00.000001Z"
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	for _, err := range []error{
		explainReplay(interrupted, r, "q", context.Canceled),
		explainReplay(t.Context(), r, "q", &client.Error{Status: http.StatusServiceUnavailable}),
	} {
		if !strings.HasSuffix(err.Error(), hint) {
			t.Error(err)
		}
	}
	if err := explainReplay(t.Context(), r, "q", errors.New("refused")); err.Error() != "refused" {
		t.Error(err)
	}
}

func TestReplayKeepsRecordsWithTheSameTransactionID(t *testing.T) {
	t.Parallel()
	source := startLake(t)
	source.expect(exitOK, "queue create q dedupWindowSeconds=0")
	lines := ""
	for i, id := range strings.Fields("a b a c c d b") {
		lines += fmt.Sprintf(`{"id":%q,"n":%d}`+"\n", id, i)
	}
	source.run(exitOK, lines, "push q --id-field id")
	source.wait(7)
	target, broker := startBroker(t)
	target = target.with(source.bucket...)
	target.loseResponses(broker, "/api/v1/transaction", func(n int64) bool { return n == 1 }).
		expect(exitOK, "lake replay s3://lake --json", `"newIds": 3`, "got a new transaction ID")
	target.expectPayloads("q", lines)
	target.expect(exitOK, "tail q --json", `"offset":5,"transactionId":"d"`)
	target.expect(exitOK, "queue create all dedupWindowSeconds=0")
	target.expect(exitOK, "lake replay s3://lake --queue q --into all --json", `"pushed": 7`, `"newIds": 0`)
}

func TestReplayStopsAtWhatItCannotPush(t *testing.T) {
	t.Parallel()
	source := startLake(t, "QUEEN_S3_COMPRESSION=none")
	large := `"` + strings.Repeat("x", 20_000) + "\"\n"
	for i, lines := range []string{"111\n", "222\n", numbers(0, 500) + large + "1\n"} {
		source.run(exitOK, "", "push q "+writeFile(t, lines))
		source.wait([]int64{1, 2, 504}[i])
	}

	target, _ := startBroker(t, "QUEEN_MAX_BODY_BYTES=20000")
	without := func(text string) string {
		return source.copy(func(key string, data []byte) []byte {
			if strings.Contains(key, text) {
				return nil
			}
			return data
		})
	}

	target.expect(exitFailed, "lake replay "+without("/0000000002.json"), "windows 2 to 2 have no manifest")
	target.expect(exitFailed, "lake replay "+source.copy(func(_ string, data []byte) []byte {
		return bytes.Replace(data, []byte(":222}"), []byte(":223}"), 1)
	}), "sha256 is")
	target.expectPayloads("q", "111\n")

	target.expect(exitOK, "lake replay "+without("/0000000003.json"), "q q 1 1", "leaving out 1 data object")
	target.expect(exitFailed, "lake replay "+without("/_queen/"), "3 data objects but no manifest")
	target.expect(exitFailed, "lake replay "+without("nothing"), "20002 bytes", "QUEEN_MAX_BODY_BYTES")
	target.expectPayloads("q", "111\n222\n"+numbers(0, 500))

	dir := without("nothing")
	target.expect(exitFailed, "lake ls --prefix other "+dir, "there is one under queen/")
	target.expect(exitFailed, "lake ls "+dir+"/queen", "name the directory above it")
	target.expect(exitFailed, "lake replay --queue typo "+dir, `no queue "typo"`)
	target.expect(exitOK, "lake ls --json "+dir, `"kind": "object"`, `"window": 3`, `"records": 504`)
	target.expect(exitOK, "lake ddl --for duckdb --json "+dir, `"sql": "`)
	target.expect(exitFailed, "lake verify --json "+without("w-0000000002"), `"ok": false`, `"what": "is named by`)
}
