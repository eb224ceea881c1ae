package root_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"queen/internal/adminclient"
	"queen/internal/cli"
	"queen/internal/lake"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

// erasedCopy returns a copy of a lake of uncompressed JSONL, as an erasure of some offsets leaves it.
func erasedCopy(t *testing.T, l clitest.Lake, isErased func(offset int64) bool) string {
	filter := func(data []byte) (kept []byte, erased []record.Run) {
		kept = []byte{}
		for line := range bytes.Lines(data) {
			r, _ := lake.ParseLine(bytes.TrimSpace(line))
			if !isErased(r.Offset) {
				kept = append(kept, line...)
				continue
			}
			erased = append(erased, record.Run{Partition: r.Partition, TS: r.TS, From: r.Offset, To: r.Offset})
		}
		return kept, erased
	}

	return l.Copy(func(key string, data []byte) []byte {
		if strings.HasSuffix(key, ".jsonl") {
			data, _ = filter(data)
		}
		if !strings.Contains(key, "/windows/") {
			return data
		}

		m, err := upload.ParseManifest(data)
		if err != nil {
			t.Fatal(err)
		}
		o := &m.Objects[0]
		committed, _ := l.Store.Object(o.Key)
		kept, erased := filter(committed)
		m.Erased = record.NewRuns(erased)
		sum := fmt.Sprintf("%x", sha256.Sum256(kept))
		o.Next = &upload.Content{Bytes: int64(len(kept)), Records: o.Records - m.Erased.Records(), SHA256: sum}
		o.Settle(sum)
		return m.Append(nil)
	})
}

func TestReplayContinuesAfterErasures(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const batch = adminclient.BatchItems
	source := clitest.StartSlowLake(t, "QUEEN_S3_COMPRESSION=none")
	for _, r := range [][2]int{{0, batch + 10}, {batch + 10, batch + 12}, {batch + 12, batch + 13}} {
		source.Run(cli.ExitOK, "", "push q "+clitest.WriteFile(t, clitest.Numbers(r[0], r[1])))
		source.Expect(cli.ExitOK, flushAll)
	}
	last := source.LastTime("q")

	target, broker := clitest.StartBroker(t)
	// interrupt replays the first batch of a lake into a new queue.
	interrupt := func(queue, dir string) (line string) {
		var transactions atomic.Int64
		failing := target.Intercept(broker, func(w http.ResponseWriter, r *http.Request, next http.HandlerFunc) {
			if r.URL.Path == "/api/v1/transaction" && transactions.Add(1) > 1 {
				http.Error(w, "refused", http.StatusBadRequest)
				return
			}
			next(w, r)
		})
		target.Expect(cli.ExitOK, "queue create "+queue+" dedupWindowSeconds=0")
		line = "lake replay --queue q --into " + queue + " "
		failing.Expect(cli.ExitFailed, line+dir, fmt.Sprintf("q %s %d 0 NO", queue, batch))
		return line
	}

	first := erasedCopy(t, source, func(n int64) bool { return n < 2 })
	line := interrupt("twice", first) // up to batch+1
	second := erasedCopy(t, source, func(n int64) bool {
		return n < 5 || n == batch+3 || (n >= batch+9 && n < batch+12)
	})
	target.Expect(cli.ExitFailed, line+second+" --from "+last, "could leave a gap")
	target.Expect(cli.ExitOK, line+second, fmt.Sprintf("q twice 7 %d yes", batch-3))
	target.Expect(cli.ExitOK, line+second, fmt.Sprintf("q twice 0 %d yes", batch+4))
	target.ExpectPayloads("twice", clitest.Numbers(2, batch+3)+clitest.Numbers(batch+4, batch+9)+
		clitest.Numbers(batch+12, batch+13))

	// Everything between the interrupted replay and the last record is erased, so there is no gap.
	line = interrupt("rest", erasedCopy(t, source, func(int64) bool { return false }))
	rest := erasedCopy(t, source, func(n int64) bool { return n >= batch && n < batch+12 })
	target.Expect(cli.ExitOK, line+rest+" --from "+last, "q rest 1 0 yes")
	target.Expect(cli.ExitOK, "lake stats "+rest, "erased queue 12", fmt.Sprint(batch+1, " records"))
}
