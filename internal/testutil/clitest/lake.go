package clitest

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/fakes3"
)

// StartBucket starts an S3 server, and returns the settings of a sink that mirrors all queues to
// that server with almost no delay.
func StartBucket(t *testing.T) (*fakes3.Server, []string) {
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "hunter2"})
	t.Cleanup(store.Close)
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}
	return store, []string{
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_ENDPOINT=" + endpoint, "QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_BUCKET=lake", "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_ACCESS_KEY=key", "QUEEN_S3_SECRET_KEY=hunter2",
		"QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=100", "QUEEN_S3_SAFE_GUARD_MS=0",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=10",
	}
}

// StartSlowLake returns a lake whose windows close only on request.
func StartSlowLake(t *testing.T, env ...string) Lake {
	return StartLake(t, append(env, "QUEEN_S3_MAX_WINDOW_MS=3600000", "QUEEN_S3_ALIGN=none")...)
}

// AwaitStatus waits until ok accepts the output of `queen status --json`.
func (l Lake) AwaitStatus(what string, ok func(text string) bool) {
	l.T.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		var out strings.Builder
		root.Run([]string{"status", "--json"}, l.Env, &out, io.Discard)
		if out.Len() > 0 && ok(out.String()) {
			return
		}
		if time.Now().After(deadline) {
			l.T.Fatalf("want %s: %s", what, &out)
		}
	}
}

// PushWindow pushes a record, and waits until it is in the lake. So the record has a window of its own.
func (l Lake) PushWindow(payload, target string) {
	l.T.Helper()
	l.Run(cli.ExitOK, payload, "push "+target)
	l.Expect(cli.ExitOK, "sink flush")
}

// DataObjects returns the keys of a queue's data objects, oldest first.
func (l Lake) DataObjects(queue string) []string {
	return slices.DeleteFunc(l.Store.Keys(), func(key string) bool {
		return strings.Contains(key, "/_queen/") || !strings.Contains(key, "/queue="+queue+"/")
	})
}

// Lake is a broker whose sink writes a lake.
type Lake struct {
	Shell
	Broker *Process
	Store  *fakes3.Server
	Bucket []string // the QUEEN_S3_* settings of the bucket
}

func StartLake(t *testing.T, env ...string) Lake {
	store, bucket := StartBucket(t)
	sh, broker := StartBroker(t, slices.Concat(bucket, env)...)
	return Lake{Shell: sh.With(bucket...), Broker: broker, Store: store, Bucket: bucket}
}

// Wait waits until the lake has this many records.
func (l Lake) Wait(records int64) {
	l.T.Helper()
	var stats struct{ Summary struct{ Records int64 } }
	for deadline := time.Now().Add(time.Minute); stats.Summary.Records != records; time.Sleep(20 * time.Millisecond) {
		// Ignore the exit code, because a listing during an upload may find problems.
		var out strings.Builder
		root.Run([]string{"lake", "stats", "s3://lake", "--json"}, l.Bucket, &out, io.Discard)
		_ = json.Unmarshal([]byte(out.String()), &stats)
		if time.Now().After(deadline) {
			l.T.Fatalf("want %d records: %s", records, &out)
		}
	}
}

// LastTime returns the timestamp of the last record of a queue.
func (l Lake) LastTime(queue string) string {
	stdout, _ := l.Run(cli.ExitOK, "", "tail -n 1 "+queue)
	return strings.Fields(stdout)[0]
}

// Copy copies the bucket to a new directory, and returns the directory. Each object is replaced by
// what the function change returns for it, or is left out if change returns nil.
func (l Lake) Copy(change func(key string, data []byte) []byte) string {
	dir := l.T.TempDir()
	for _, key := range l.Store.Keys() {
		data, _ := l.Store.Object(key)
		data = change(key, slices.Clone(data))
		if data != nil {
			path := filepath.Join(dir, key)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)); err != nil {
				l.T.Fatal(err)
			}
		}
	}
	return dir
}
