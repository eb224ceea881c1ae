package compat

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// row is a record as the lake must show it. The payload is the text after "payload": in its line.
type row struct {
	Partition string `json:"partition"`
	Offset    int64  `json:"offset"`
	TxID      string `json:"transactionId"`
	TS        string `json:"ts"`
	Payload   string `json:"payload"`
}

// typedPayloads returns payloads that every reader can parse into columns and values.
func typedPayloads() []string {
	return []string{
		`{"total":42.00}`, `{ "a" :  1 }`, "{\n \"a\": 1\n}", "{\r\n \"a\":\r1\r\n}", `5`, `true`, `"hi"`, `[]`,
		`[1,2.50]`, `null`, `""`,
		"\"é 🛒 \u2028 \u2029 \u0085 \x7f\"", `"<a href='x'>&amp;</a>"`, `{"n":[1.50,{"b":"x\ny"}],"t":"2026-10-03"}`,
		`{"partition":"x","offset":0,"payload":1}`, `"\n\"payload\":1}\n{\"partition\":\"x\""`,
		`"\u00e9\/\u003c\u00E9"`, `{"":0}`, `9007199254740993`,
	}
}

// textOnlyPayloads returns payloads that some readers can only take as text, such as an unpaired
// surrogate, a huge number or a duplicate name. These payloads are compared as lines of text.
func textOnlyPayloads() []string {
	texts := []string{
		`{"n":9007199254740993123}`, `123456789012345678901234567890`, `1e400`, `-0`, `1E+2`, `{"a":1,"a":2}`,
		`"\ud800"`, `"\u0000"`,
		strings.Repeat("[", 500) + strings.Repeat("]", 500), `"` + strings.Repeat("x", 1_000_000) + `"`,
		`{"` + strings.Repeat("k", 64<<10) + `":1}`,
	}
	sum := sha256.Sum256(nil)
	for range 4 { // 5 MB that hardly compress, so that a zstd frame has many blocks
		var text strings.Builder
		for text.Len() < 1_250_000 {
			sum = sha256.Sum256(sum[:])
			fmt.Fprintf(&text, "%x", sum)
		}
		texts = append(texts, `"`+text.String()+`"`)
	}
	return texts
}

const oddQueue = "odd"

// TestEveryReaderReadsEveryRecord checks that every reader reads every record of a lake correctly,
// for each compression.
func TestEveryReaderReadsEveryRecord(t *testing.T) {
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	g := harness.StartGateway(t, t.TempDir(), "zstd", "gzip", "none", "parquet-zstd", "parquet-snappy")

	for _, compression := range []string{"zstd", "gzip", "none", "parquet-zstd", "parquet-snappy"} {
		t.Run(compression, func(t *testing.T) {
			want := filepath.Join(t.TempDir(), "want.json")
			rows := fill(t, g, compression, compression)
			text, err := json.Marshal(rows)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(want, text, 0o600); err != nil {
				t.Fatal(err)
			}

			runReaders(t, bins, g.Lake(compression), want, true)
			if strings.HasPrefix(compression, "parquet") {
				readGo(t, g.Lake(compression), rows)
			}

			corruptExpected(t, text, want)
			runReaders(t, bins, g.Lake(compression), want, false)
		})
	}
}

// fill pushes three rounds of records into three queues with several partitions. It returns the
// expected content of the lake, by queue.
func fill(t *testing.T, g *harness.Gateway, bucket, compression string) map[string][]row {
	t.Helper()
	env := harness.SinkEnv(g.URL, bucket).With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "300",
		"QUEEN_S3_SAFE_GUARD_MS", "50", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "100")
	codec, parquet := strings.CutPrefix(compression, "parquet-")
	if parquet {
		env = env.With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_PARQUET_CODEC", codec)
	} else {
		env = env.With("QUEEN_S3_COMPRESSION", compression)
	}
	b := harness.StartBroker(t, t.TempDir(), env)

	partitions := []string{"Default", "клиент/1", "a \"quoted\\ name\t", "a+b@c.d", "007"}
	payloads, counts := map[string]string{}, map[string]int64{}
	for round := range 3 {
		for name, texts := range map[string][]string{
			"orders": typedPayloads(), "a/b 100%": typedPayloads(), oddQueue: textOnlyPayloads(),
		} {
			var items []harness.Item
			for i, text := range texts {
				it := harness.Item{
					Queue: name, Partition: partitions[(i+round)%len(partitions)], TxID: fmt.Sprintf("tx %d/%d \"é",
						round, i), Payload: text,
				}
				items = append(items, it)
				if !parquet {
					text = strings.NewReplacer("\r", " ", "\n", " ").Replace(text)
				}
				payloads[name+it.TxID] = text
			}

			if err := b.Push(items...); err != nil {
				t.Fatal(err)
			}
			counts[name] += int64(len(texts))
		}

		for name, n := range counts { // wait for the sink, so that each round gets its own objects
			harness.Eventually(t, 60*time.Second, func() (bool, string) {
				row, err := b.QueueStatus(name)
				return err == nil && row.Records == n, fmt.Sprintf("%s: %+v %v, want %d records", name, row, err, n)
			})
		}
	}

	harness.MustBeClean(t, g.Lake(bucket), b.URL)
	out := fetchLog(t, b, []string{"orders", "a/b 100%", oddQueue}, partitions)
	for name, rows := range out {
		if int64(len(rows)) != counts[name] {
			t.Fatalf("the log of %s has %d records, %d were pushed", name, len(rows), counts[name])
		}
		for i := range rows {
			rows[i].Payload = payloads[name+rows[i].TxID]
		}
	}
	return out
}

// runReaders runs every reader on a lake, and compares the rows with the file want. If wantMatch is
// true, all readers must match. Otherwise no reader may match.
func runReaders(t *testing.T, bins harness.Binaries, lake, want string, wantMatch bool) {
	t.Helper()
	cmd := exec.Command(bins.Python, filepath.Join(bins.Root, "test", "compat", "read.py"), lake, want)
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1")
	out, err := cmd.CombinedOutput()
	if code := cmd.ProcessState.ExitCode(); err != nil && code != 1 {
		t.Fatalf("read.py: %v\n%s", err, out)
	}

	good, bad := 0, 0
	for line := range strings.Lines(string(out)) {
		switch {
		case strings.HasPrefix(line, "ok "):
			good++
		case strings.HasPrefix(line, "FAIL "):
			bad++
		default:
			t.Fatalf("unexpected output of read.py:\n%s", out)
		}
	}

	if strings.Contains(lake, "parquet") != strings.Contains(string(out), "pyarrow") {
		t.Errorf("read.py detected the wrong format:\n%s", out)
	}
	if (wantMatch && (bad > 0 || good < minReaders)) || (!wantMatch && (good > 0 || bad < minReaders)) {
		t.Errorf("%d of %d readers match; want a match: %v\n%s", good, good+bad, wantMatch, out)
	}
	if wantMatch {
		t.Logf("\n%s", out)
	}
}

const minReaders = 5 // read.py must run at least this many readers

// corruptExpected changes one digit of the expected content.
func corruptExpected(t *testing.T, text []byte, want string) {
	t.Helper()
	changed := strings.Replace(string(text), "42.00", "42.01", 1)
	if changed == string(text) {
		t.Fatal("nothing to change")
	}
	if err := os.WriteFile(want, []byte(changed), 0o600); err != nil {
		t.Fatal(err)
	}
}

// fetchLog fetches partition, offset, transaction id and timestamp of all records, by queue and in
// timestamp order.
func fetchLog(t *testing.T, b *harness.Broker, queues, partitions []string) map[string][]row {
	t.Helper()
	out := map[string][]row{}
	for _, queue := range queues {
		entries := []map[string]any{}
		for _, p := range partitions {
			entries = append(entries, map[string]any{"queue": queue, "partition": p, "offset": 0, "maxBytes": 8 << 20})
		}
		body, err := json.Marshal(map[string]any{"entries": entries})
		if err != nil {
			t.Fatal(err)
		}

		status, text, err := b.Do("POST", "/api/v1/fetch", body)
		var response struct {
			Entries []struct {
				Partition string
				Records   []struct {
					Offset        int64
					TransactionID string
					TS            string
				}
				Error string
			}
		}
		if err != nil || status != 200 || json.Unmarshal(text, &response) != nil {
			t.Fatalf("fetch: %d %v %.300s", status, err, text)
		}

		for _, e := range response.Entries {
			if e.Error != "" {
				t.Fatalf("fetch %s/%s: %s", queue, e.Partition, e.Error)
			}
			for _, r := range e.Records {
				out[queue] = append(out[queue], row{
					Partition: e.Partition, Offset: r.Offset, TxID: r.TransactionID, TS: r.TS,
				})
			}
		}
	}
	return out
}
