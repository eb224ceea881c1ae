package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"queen/broker/command"
	"queen/test/harness"
)

// searchFiles returns the files below a directory that contain a text, as it is or in a zstd frame at any position,
// such as a page of a Parquet file. The nodes compress with Snappy and S2, which leave the first occurrence of a text
// in a block as it is, unless the text repeats four earlier bytes.
func searchFiles(t *testing.T, dir, text string) (files []string) {
	t.Helper()
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	if err != nil {
		t.Fatal(err)
	}
	defer decoder.Close()

	contains := func(data []byte) bool {
		found := bytes.Contains(data, []byte(text))
		for magic := []byte("\x28\xb5\x2f\xfd"); !found && bytes.Contains(data, magic); data = data[1:] {
			data = data[bytes.Index(data, magic):]
			_ = decoder.Reset(bytes.NewReader(data)) // the next read would fail too
			plain, _ := io.ReadAll(decoder)          // it fails at the bytes after the frame
			found = bytes.Contains(plain, []byte(text))
		}
		return found
	}

	err = filepath.WalkDir(dir, func(file string, entry fs.DirEntry, err error) error {
		var data []byte
		if err == nil && !entry.IsDir() {
			data, err = os.ReadFile(file)
		}
		if contains(data) {
			files = append(files, strings.TrimPrefix(file, dir+"/"))
		}
		if errors.Is(err, fs.ErrNotExist) { // a running node has removed it
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// currentManifestList returns the manifest list of the current snapshot of the table "orders". It is not compressed.
func currentManifestList(t *testing.T, lake string) string {
	t.Helper()
	dir := filepath.Join(lake, "queen/_queen/iceberg/00000000_0000_0000_0000_000000000001/orders/metadata")
	version, hintErr := os.ReadFile(filepath.Join(dir, "version-hint.text"))
	text, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("v%s.metadata.json", version)))
	var metadata struct {
		Snapshots []struct {
			List string `json:"manifest-list"`
		}
	}
	if err := errors.Join(hintErr, err, json.Unmarshal(text, &metadata)); err != nil {
		t.Fatal(err)
	}

	key := strings.TrimPrefix(metadata.Snapshots[len(metadata.Snapshots)-1].List, "s3://lake/")
	list, err := os.ReadFile(filepath.Join(lake, key))
	if err != nil {
		t.Fatal(err)
	}
	return string(list)
}

// deadLetter lets a group give up the first record of a partition of "orders", and complete nothing else.
func deadLetter(t *testing.T, b *harness.Broker, partition string) {
	t.Helper()
	_, body, err := b.Do("GET", "/api/v1/pop/queue/orders/partition/"+partition+"?consumerGroup=billing", nil)
	var pop struct {
		Messages []struct{ PartitionID, TransactionID, LeaseID string }
	}
	if err := errors.Join(err, json.Unmarshal(body, &pop)); err != nil || len(pop.Messages) != 1 {
		t.Fatalf("pop: %v: %s", err, body)
	}

	m := pop.Messages[0]
	_, body, err = b.Do("POST", "/api/v1/ack", fmt.Appendf(nil,
		`{"consumerGroup":"billing","partitionId":%q,"transactionId":%q,"leaseId":%q,"status":"dlq"}`,
		m.PartitionID, m.TransactionID, m.LeaseID))
	if err != nil || !bytes.Contains(body, []byte(`"dlq":true`)) {
		t.Fatalf("ack: %v: %s", err, body)
	}
}

// The queue is idle from the erasure on.
func TestErasedTextIsInNoFileADayLater(t *testing.T) {
	t.Parallel()
	// The column's text is its highest value, and short enough to be a bound.
	const inPayload, inID, inColumn = "QJ7XK2WVZ9PH4MYB", "G5TNC8RDL3FUA6ES", "zW4qY8jB2vX6kM9"
	const start = -25 * time.Hour
	clock := newSteppedClock(t, start)
	l := newFillLake(t)

	// A node erases its disk in four rounds, of which a jump of the clock is only one. So the deadline is short.
	c := harness.NewCluster(t, l.env.With("CHAOS_CLOCK_FILE", clock.file, "QUEEN_ERASE_DEADLINE_SECONDS", "120",
		"QUEEN_S3_COMPRESSION", "zstd", "QUEEN_S3_LEASE_TTL_MS", ""))
	for id := 1; id <= 3; id++ {
		c.Nodes[id] = harness.LaunchBinary(t, clock.binary, c.Dir(id), c.Env(id))
	}
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
	}
	b := c.Nodes[1]
	waitForVersion(t, b, command.MaxClusterVersion)
	l.brokers = b.URL

	l.expect(0, "queue columns add orders city:string --yes")
	l.prepare(b)
	err := b.Push(
		harness.Item{Queue: "orders", Partition: "q", TxID: inID,
			Payload: fmt.Sprintf(`{"total":100,"card":%q,"city":%q}`, inPayload, inColumn)},
		harness.Item{Queue: "orders", Partition: "p", Payload: `{"total":1,"city":"Oslo"}`})
	if err != nil {
		t.Fatal(err)
	}
	l.expect(0, "sink flush orders")
	deadLetter(t, b, "q")
	l.expect(0, "consume orders --group billing")
	l.expect(0, addAmount)
	l.expect(0, fillOrders+" --yes", "filled 4 files")

	dirs := []string{l.dir, c.Dir(1), c.Dir(2), c.Dir(3)}
	for _, dir := range dirs {
		for _, text := range []string{inPayload, inID, inColumn} {
			if len(searchFiles(t, dir, text)) == 0 {
				t.Fatalf("before the erasure, the search does not find %s in %s", text, dir)
			}
		}
	}

	file := filepath.Join(t.TempDir(), "records.json")
	if err := os.WriteFile(file, []byte(l.expect(0, "tail orders --from start --json -p q")), 0o600); err != nil {
		t.Fatal(err)
	}
	l.expect(0, "queue erase orders --trim-log --yes "+file, "1 dead letter", "bounds of typed columns")
	l.expectAnswer("count(*), sum(amount)", "4 8.50")

	clock.step(b, 0)
	ageFiles(t, l.dir)
	if code, out := harness.RunCommand(t, "lake", "gc", l.dir, "--delete"); code != 0 {
		t.Fatalf("gc: exit code %d:\n%s", code, out)
	}

	current := currentManifestList(t, l.dir)
	isOfOlderSnapshot := func(file string) bool {
		return strings.HasSuffix(file, ".avro") && !strings.Contains(current, path.Base(file))
	}
	for _, dir := range dirs {
		harness.Eventually(t, 3*time.Minute, func() (bool, string) {
			files := slices.Concat(searchFiles(t, dir, inPayload), searchFiles(t, dir, inID),
				slices.DeleteFunc(searchFiles(t, dir, inColumn), isOfOlderSnapshot))
			if len(files) > 0 && dir == l.dir {
				t.Fatalf("these files of the bucket still have a text of the record: %q", files)
			}
			return len(files) == 0, fmt.Sprintf("these files in %s still have a text of the record: %q", dir, files)
		})
	}

	l.expect(0, "status")
	l.expectAnswer("count(*), sum(amount)", "4 8.50")
	harness.MustBeClean(t, l.dir, b.URL)
}
