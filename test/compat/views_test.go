package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// difficultPayloads returns valid payloads that exceed a limit of some engine's JSON parser. The
// first payload is an ordinary one, which views.py must find among the others.
func difficultPayloads() []string {
	return []string{
		`{"x":"found"}`,
		`"cut \ud83d"`, `{"x":"cut \ud83d"}`, `{"\udc00":1,"x":2}`, `"\ude00\ud83d"`,
		`{"x":"\\ud83d \\\ud83d \ud83d\ude00 \uD83D\uD83D\uDE00\uDE00\ud83d\u0041 \\u\ud83d\\ude00"}`,
		`{"x":"a\u0000b","\u0000":1}`, "{\t\"x\":\"\ufeff\uffff\"}", `{"a":0,"payload":{"x":1,"x":2}}`,
		`{"x":1e400}`, `{"x":-1e-400}`, `1e999999999999999999999`, `{"x":` + strings.Repeat("9", 5000) + `}`,
		strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000),
		strings.Repeat(`{"x":`, 10_000) + "1" + strings.Repeat("}", 10_000),
	}
}

// hugeQueue has a payload close to the highest QUEEN_MAX_BODY_BYTES.
const hugeQueue = "huge"

// TestGeneratedViewsShowEveryRecord runs the statements of `queen lake ddl` in each engine, on
// queues whose format has changed since the statements were printed. A view over Parquet alone must
// fail until it is printed again. The views must show every record with the text of its payload, and
// no payload may break a search. To prove that the comparison works, the test also runs it with a
// wrong expected row.
func TestGeneratedViewsShowEveryRecord(t *testing.T) {
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	g := harness.StartGateway(t, t.TempDir(), "views")

	cases := []struct {
		name, engine, target string
		printed              []byte
	}{
		{name: "duckdb", engine: "duckdb", target: g.Lake("views")},
		{name: "duckdb" + oldest, engine: "duckdb", target: g.Lake("views")},
		{name: "clickhouse", engine: "clickhouse", target: g.Lake("views")},
		{name: "clickhouse-s3", engine: "clickhouse", target: "s3://views"},
		{name: "clickhouse" + oldest, engine: "clickhouse", target: g.Lake("views")},
		{name: "clickhouse-s3" + oldest, engine: "clickhouse", target: "s3://views"},
		{name: "spark", engine: "spark", target: g.Lake("views")},
	}

	ddl := func(args ...string) []byte {
		cmd := exec.Command(bins.Queen, append([]string{"lake", "ddl", "--for"}, args...)...)
		cmd.Env = harness.SinkEnv(g.URL, "views").List()
		// ClickHouse takes the credentials as arguments after the URL.
		return regexp.MustCompile(`FROM s3\('[^']*'`).ReplaceAll(output(t, cmd),
			[]byte("$0, '"+harness.AccessKey+"', '"+harness.SecretKey+"'"))
	}

	records := fillBothFormats(t, bins, g, "views", func() {
		for i, c := range cases {
			cases[i].printed = ddl(c.engine, c.target)
		}
	})

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			python := bins.Python
			if strings.HasSuffix(c.name, oldest) {
				python = oldestPython(bins, c.engine)
			}
			want, err := json.Marshal(records)
			if err != nil {
				t.Fatal(err)
			}
			right := writeFile(t, want)
			wrong := writeFile(t, bytes.Replace(want, []byte("42.00"), []byte("42.0"), 1))

			statements := slices.Concat(bytes.ReplaceAll(c.printed, []byte("a_b_100_"), []byte("outdated")),
				ddl(c.engine, c.target, "--queue", "a/b 100%"))
			views := exec.Command(python, "-B", filepath.Join(bins.Root, "test", "compat", "views.py"), c.engine,
				writeFile(t, statements), right, wrong)
			views.Dir = t.TempDir()

			out := output(t, views)
			if !regexp.MustCompile(`^ok .*\nFAIL .*42\.0.*\n$`).Match(out) {
				t.Errorf("want ok for the right rows and FAIL for the wrong ones:\n%s", out)
			}
			t.Logf("\n%s", out)
		})
	}
}

// fillBothFormats mirrors the same payloads twice, and calls between after the first time. Two queues go
// from JSONL to Parquet, and the third from Parquet to JSONL with another compression. It returns the
// expected content of the lake, by queue.
func fillBothFormats(
	t *testing.T, bins harness.Binaries, g *harness.Gateway, bucket string, between func(),
) map[string][]row {
	t.Helper()
	env := harness.SinkEnv(g.URL, bucket).With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "300",
		"QUEEN_S3_SAFE_GUARD_MS", "50", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "100", "QUEEN_MAX_BODY_BYTES", "50331648")

	queues := map[string][]string{
		"a/b 100%": typedPayloads(), oddQueue: slices.Concat(textOnlyPayloads(), difficultPayloads()),
		hugeQueue: {`{"x":"found"}`, `{"x":"` + strings.Repeat("z", 47<<20) + `"}`},
	}
	partitions := []string{"Default", "клиент/1", "a \"quoted\\ name\t", `,"payload":`, "007"}
	payloads := map[string]string{}
	dir := t.TempDir()

	for round, compression := range []string{"zstd", "gzip"} {
		b := harness.StartBroker(t, dir, env.With("QUEEN_S3_COMPRESSION", compression))
		for queue, texts := range queues {
			format := "parquet"
			if (queue == oddQueue || queue == hugeQueue) == (round == 0) {
				format = "jsonl"
			}
			request := fmt.Appendf(nil, `{"queue":%q,"options":{"sinkFormat":%q}}`, queue, format)
			if status, text, err := b.Do("POST", "/api/v1/configure", request); status != 200 {
				t.Fatalf("configure: %d %s %v", status, text, err)
			}

			for i, text := range texts {
				id := fmt.Sprintf(`%s %d/%d é,"payload":`, queue, round, i)
				item := harness.Item{Queue: queue, Partition: partitions[i%len(partitions)], TxID: id, Payload: text}
				if err := b.Push(item); err != nil {
					t.Fatal(err)
				}
				if format == "jsonl" {
					text = strings.NewReplacer("\r", " ", "\n", " ").Replace(text)
				}
				payloads[id] = text
			}

			harness.Eventually(t, 2*time.Minute, func() (bool, string) {
				status, err := b.QueueStatus(queue)
				return err == nil && status.Records == int64(len(texts)), fmt.Sprintf("%+v %v", status, err)
			})
		}

		b.Kill()
		if round == 0 {
			between()
		}
	}

	out := map[string][]row{}
	for queue, texts := range queues {
		cat := exec.Command(bins.Queen, "lake", "cat", "--queue", queue, g.Lake(bucket))
		for line := range bytes.Lines(output(t, cat)) {
			head, _, _ := strings.Cut(string(line), `,"payload":`)
			var r row
			if err := json.Unmarshal([]byte(head+"}"), &r); err != nil {
				t.Fatal(err)
			}
			r.Payload = payloads[r.TxID]
			out[queue] = append(out[queue], r)
		}
		if len(out[queue]) != 2*len(texts) {
			t.Fatalf("the lake has %d records of %s, %d were pushed", len(out[queue]), queue, 2*len(texts))
		}
	}
	return out
}

// output runs a command that must succeed, and returns its standard output.
func output(t *testing.T, cmd *exec.Cmd) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%.5000s", cmd, err, &stderr)
	}
	return out
}

func writeFile(t *testing.T, data []byte) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}
