package root_test

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestVerifyFromSkipsOnlyWindowsThatWereWrittenEarlier(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_S3_MAX_WINDOW_MS=500")
	for n := range int64(4) {
		l.Run(cli.ExitOK, "1\n2", "push q -p p")
		l.Wait(2*n + 2)
	}

	isOf := func(key string, k int) bool { return strings.Contains(filepath.Base(key), fmt.Sprintf("%010d", k)) }
	// aged copies the lake, as if its first two windows had been written two days ago.
	aged := func(change func(key string, data []byte) []byte) string {
		dir := l.Copy(change)
		old := time.Now().Add(-48 * time.Hour)
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || (!isOf(path, 1) && !isOf(path, 2)) {
				return err
			}
			return os.Chtimes(path, old, old)
		})
		if err != nil {
			t.Fatal(err)
		}
		return " " + dir
	}

	verify := "lake verify --broker " + l.Broker.URL + " --from "
	intact := aged(func(_ string, data []byte) []byte { return data })
	l.Expect(cli.ExitOK, verify+"25h"+intact, "2 windows, 2 data objects, 4 records", "2 windows before --from")
	l.Expect(cli.ExitOK, verify+"0s"+intact, "1 window, 1 data object", "3 windows before --from")
	l.Expect(cli.ExitOK, verify+"3d"+intact, "4 windows")
	l.Expect(cli.ExitOK, verify+"0s s3://lake", "4 windows") // this store reports no modification times

	for k, want := range map[int]int{2: cli.ExitOK, 3: cli.ExitFailed} {
		damaged := aged(func(key string, data []byte) []byte {
			if isOf(key, k) && strings.Contains(key, "/dt=") {
				data[len(data)/2] ^= 1
			}
			return data
		})
		l.Expect(want, verify+"25h"+damaged)
		l.Expect(cli.ExitFailed, "lake verify"+damaged)
	}

	without := aged(func(key string, data []byte) []byte {
		if isOf(key, 3) {
			return nil
		}
		return data
	})
	l.Expect(cli.ExitFailed, verify+"25h"+without, "windows 3 to 3 have no manifest")
}

func TestVerifyAdvisesItsFlagForAWindowThatCrossesAnHour(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	var ahead atomic.Int64
	sh := startBrokerWithClock(t, func() time.Duration { return time.Duration(ahead.Load()) })
	sh.Run(cli.ExitOK, clitest.Numbers(0, 1), "push orders -")
	ahead.Store(int64(time.Hour))
	sh.Expect(cli.ExitOK, "sink flush --timeout 1m")
	sh.Expect(cli.ExitFailed, "lake verify s3://lake", "needs --align none")
	sh.Expect(cli.ExitOK, "lake verify s3://lake --align none", "1 record")
}

func TestVerifyFetchesManyPartitionsAtOnce(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for name, c := range map[string]struct {
		env                 string
		partitions, padding int
		fetches             int64 // for each of the backlog and the window
	}{
		"JSONL":          {"QUEEN_S3_FORMAT=jsonl", 1100, 0, 2},
		"Parquet":        {"QUEEN_S3_FORMAT=parquet", 1100, 0, 2},
		"small requests": {"QUEEN_MAX_BODY_BYTES=4096", 100, 0, 3},
		"large records":  {"QUEEN_S3_FORMAT=parquet", 2, 4 << 20, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := clitest.StartSlowLake(t, c.env, "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32))
			l.Expect(cli.ExitOK, "queue create q encryptionEnabled=true")
			var lines strings.Builder
			for p := range c.partitions {
				fmt.Fprintf(&lines, `{"p":%d,"x":"%s"}`+"\n", p, strings.Repeat("x", c.padding))
			}
			l.Run(cli.ExitOK, lines.String(), "push q --partition-field p")

			var fetches atomic.Int64
			faulty := l.Intercept(l.Broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
				if r.URL.Path == "/api/v1/fetch" {
					fetches.Add(1)
				}
				r.Header.Del("Accept-Encoding")
				response := httptest.NewRecorder()
				forward(response, r)
				w.WriteHeader(response.Code)
				fmt.Fprint(w, strings.Replace(response.Body.String(), `{"p":1,`, `{"p":-1,`, 1))
			})

			n := fmt.Sprint(c.partitions)
			const verify = "lake verify s3://lake --align none"
			faulty.Expect(cli.ExitFailed, verify, "is empty", n+" records not mirrored yet")
			l.Expect(cli.ExitOK, "sink flush --timeout 1m")
			faulty.Expect(cli.ExitFailed, verify, n+" compared", " 2 has payload", "FAULTS: 1 in")
			if fetches.Load() != 2*c.fetches {
				t.Errorf("%d fetches, want %d", fetches.Load(), 2*c.fetches)
			}
		})
	}
}
