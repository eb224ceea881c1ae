package broker

import (
	"archive/tar"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/zstd"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/stages/record"
)

// fixturesDir holds a data directory of each supported format, and its expected contents; see the
// README.md there.
const fixturesDir = "testdata/datadirs"

var newFixtureName = flag.String("write", "", "write a data directory fixture with this name, such as v4")

// manualClock is a fake wall clock, so that a dump does not depend on when the test runs.
type manualClock struct {
	start   time.Time
	elapsed atomic.Int64 // nanoseconds
}

func (c *manualClock) now() time.Time { return c.start.Add(time.Duration(c.elapsed.Load())) }

func (c *manualClock) options(t testing.TB, dir string) Options {
	startTime := c.now()
	opts := diskOptions(t, dir)
	opts.Now = c.now
	opts.Elapsed = func() time.Duration { return c.now().Sub(startTime) }
	return opts
}

// Each fixture is a data directory that a build left after a kill. This build must open
// the directory, find all its contents, and be able to keep writing to it.
func TestOpensDataDirFixtures(t *testing.T) {
	t.Parallel()
	if *newFixtureName != "" {
		writeFixture(t, *newFixtureName)
	}
	archives, err := filepath.Glob(filepath.Join(fixturesDir, "*.tar.zst"))
	if err != nil || len(archives) == 0 {
		t.Fatalf("no fixtures in %s: %v", fixturesDir, err)
	}
	for _, archive := range archives {
		name := strings.TrimSuffix(filepath.Base(archive), ".tar.zst")
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			golden, err := os.ReadFile(filepath.Join(fixturesDir, name+".txt"))
			if err != nil {
				t.Fatal(err)
			}
			head, want, _ := strings.Cut(string(golden), "\n")
			var now record.Micros
			var applied uint64
			if _, err := fmt.Sscanf(head, dumpHeader, &now, &applied); err != nil {
				t.Fatalf("first line %q: %v", head, err)
			}
			dir := filepath.Join(t.TempDir(), "data")
			unpack(t, archive, dir)
			if at := loadedIndex(t, dir); at >= applied {
				t.Errorf("the state alone is at entry %d of %d: nothing is left to replay", at, applied)
			}
			verifyFixture(t, dir, now, want)
			lost := filepath.Join(t.TempDir(), "lost")
			unpack(t, archive, lost)
			// The snapshot must be able to replace the state and the segments.
			if _, err := os.Stat(filepath.Join(lost, snapshotsDir)); err == nil {
				must(t, os.RemoveAll(filepath.Join(lost, stateDir)))
				must(t, os.RemoveAll(filepath.Join(lost, segmentsDir)))
				verifyFixture(t, lost, now, want)
			}
		})
	}
}

// checkEventTimes checks that the segments have kept the timestamp of the Kafka producer's records.
func checkEventTimes(t *testing.T, b *Broker) {
	t.Helper()
	queue, _ := b.Queues(record.DefaultTenant, fixtureSink).Find("plain")
	must(t, b.State().Read(func(r *state.Reader) error {
		p, _ := r.Partition(queue.ID, batchPartition)
		for millis, want := range map[int64]bool{batchMillis: true, batchMillis + 1: false} {
			h, found, err := r.Segments(queue.ID).FirstReaching(p.ID, 0, 0, millis, new(100))
			if err != nil || found != want || h.Base != 0 {
				t.Errorf("the search for %d gives %+v, %v", millis, h, err)
			}
		}
		return nil
	}))
}

// verifyFixture opens a directory whose log clock is at now, and compares its dump with want.
func verifyFixture(t *testing.T, dir string, now record.Micros, want string) {
	clock := &manualClock{start: now.Time()}
	b := startBroker(t, clock.options(t, dir))
	first := dumpBroker(t, b)
	requireSameDump(t, "after opening", first.text, want)
	checkAllDuplicates(t, b, first)
	checkOpenWindow(t, b, first)
	checkEventTimes(t, b)
	requireSameDump(t, "after the duplicates", dumpBroker(t, b).text, want)

	checkWritable(t, b, first)
	grown := dumpBroker(t, b)
	if n := len(first.records) + len(first.partitions) + 1; len(grown.records) != n {
		t.Errorf("%d records, want %d: one more in each partition, and a new one", len(grown.records), n)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = startBroker(t, clock.options(t, dir))
	requireSameDump(t, "closed and opened again", dumpBroker(t, b).text, grown.text)
	checkAllDuplicates(t, b, grown)

	// The TTL clock advances by at most a second per command. After this many commands, the entries
	// with shortTTL have expired.
	for range shortTTL/time.Second + 1 {
		clock.elapsed.Add(int64(time.Second))
		if _, err := b.Propose(t.Context(), command.KindTick, nil); err != nil {
			t.Fatal(err)
		}
	}
	left := dumpBroker(t, b).entries
	expired := 0
	for key, d := range first.entries {
		if _, exists := left[key]; exists == (d.Expires <= now+record.Micros(shortTTL/time.Microsecond)) {
			t.Errorf("entry %s expires at %d; exists at %s = %v",
				key, d.Expires, record.MicrosOf(clock.now()).ISO(), exists)
		} else if !exists {
			expired++
		}
	}
	if expired == 0 || expired == len(first.entries) {
		t.Errorf("setup: %d of %d entries expired, want some but not all", expired, len(first.entries))
	}
}

// requireSameDump compares two dumps line by line.
func requireSameDump(t *testing.T, when, got, want string) {
	t.Helper()
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range max(len(g), len(w)) {
		switch {
		case i >= len(g):
			t.Fatalf("%s: missing from line %d on: %s", when, i+2, w[i])
		case i >= len(w):
			t.Fatalf("%s: unexpected line: %s", when, g[i])
		case g[i] != w[i]:
			t.Fatalf("%s: line %d is\n%s\nwant\n%s", when, i+2, g[i], w[i])
		}
	}
}

// checkAllDuplicates pushes every transaction ID of a dump again, in one append per partition, and
// expects only duplicates.
func checkAllDuplicates(t *testing.T, b *Broker, dump *brokerDump) {
	t.Helper()
	if a := pushBatch(t, b, 0); a.Refusal == nil || len(a.Refusal.History) != 2 {
		t.Errorf("the Kafka producer's first batch again: %+v, want a refusal with both batches", a)
	}
	for _, p := range dump.partitions {
		if p.name == batchPartition {
			continue
		}
		var messages []segment.Message
		var want []state.Duplicate
		for _, r := range dump.records {
			if r.queue == p.queue && r.partition == p.name {
				want = append(want, state.Duplicate{Index: len(want), Offset: r.offset, ID: fixtureMessageID(r.tx)})
				messages = append(messages, segment.Message{
					ID: [16]byte{99}, TxID: []byte(r.tx), Payload: []byte(`"again"`),
				})
			}
		}
		response, err := b.Propose(t.Context(), command.KindPush, encodePush(t, p.queue, p.name, messages...))
		if err != nil {
			t.Fatal(err)
		}
		if a := response.(*state.PushResult).Appends[0]; a.Base != -1 || !slices.Equal(a.Duplicates, want) {
			t.Errorf("the records of %q/%q again: %+v, want duplicates of %+v", p.queue, p.name, a, want)
		}
	}
}

// checkOpenWindow lists the window whose intent is in the directory.
func checkOpenWindow(t *testing.T, b *Broker, dump *brokerDump) {
	t.Helper()
	q, ok := b.Queues(record.DefaultTenant, "lake").Find(fixtureQueue)
	if !ok {
		t.Fatalf("no queue %q", fixtureQueue)
	}
	w, err := b.Log(record.DefaultTenant).Listing(t.Context(), q.ID, fixtureSink, 2)
	if err != nil {
		t.Fatal(err)
	}
	if tail := b.segments.View(q.ID).Tail(); tail.Seg < 2 {
		t.Errorf("log of %q ends in segment %d, want at least one sealed segment", fixtureQueue, tail.Seg)
	}
	inside := 0
	for _, r := range dump.records {
		if r.queue == fixtureQueue && r.ts >= w.Start && r.ts < w.End {
			inside++
		}
	}
	got := int(w.Records)
	if inside == 0 || got != inside {
		t.Errorf("window 2 of %q has %d records, the dump has %d between its bounds", fixtureQueue, got, inside)
	}
}

// checkWritable pushes one record into every partition of a dump and into a new partition, and
// checks the version of every KV entry.
func checkWritable(t *testing.T, b *Broker, dump *brokerDump) {
	t.Helper()
	for _, p := range append(slices.Clone(dump.partitions), listedPartition{queue: "new queue", name: "new"}) {
		tx := fmt.Sprintf("grown %s/%s", p.queue, p.name)
		m := segment.Message{ID: fixtureMessageID(tx), TxID: []byte(tx), Payload: []byte(`{"grown":true}`)}
		response, err := b.Propose(t.Context(), command.KindPush, encodePush(t, p.queue, p.name, m))
		if err != nil {
			t.Fatal(err)
		}
		if r := response.(*state.PushResult); r.Appends[0].Base != p.next || len(r.Appends[0].Duplicates) != 0 {
			t.Errorf("a new record of %q/%q: %+v, want offset %d", p.queue, p.name, r.Appends[0], p.next)
		}
	}
	for name, d := range dump.entries {
		ns, key, _ := strings.Cut(name, " ")
		old := d.Version + 1_000_000
		out := mustKVBatch(t, b, kv.Op{
			Kind: kv.Put, NS: ns, Key: key, Value: []byte(`"stale"`), Forever: true, Expect: &old,
		},
			kv.Op{Kind: kv.Check, NS: ns, Key: key, Expect: &d.Version})
		if out[0].Applied || out[0].Reason != kv.ReasonVersion || !out[1].Applied {
			t.Errorf("KV entry %s at version %d: %+v", name, d.Version, out)
		}
	}
}

// mustKVBatch runs operations of any namespace.
func mustKVBatch(t *testing.T, b *Broker, ops ...kv.Op) []kv.Result {
	t.Helper()
	if err := kv.Validate(ops); err != nil {
		t.Fatal(err)
	}
	tenant, err := parseTenantID(record.DefaultTenant)
	if err != nil {
		t.Fatal(err)
	}
	response, err := b.Propose(t.Context(), command.KindKV, command.KV{Tenant: tenant, Ops: ops}.Append(nil))
	if err != nil {
		t.Fatal(err)
	}
	return response.(*kv.Outcome).Results
}

// encodePush returns a push of some messages as a node would build it, with the flag for line
// breaks in payloads.
func encodePush(t testing.TB, queue, partition string, messages ...segment.Message) []byte {
	t.Helper()
	tenant, err := parseTenantID(record.DefaultTenant)
	if err != nil {
		t.Fatal(err)
	}
	a := command.PushAppend{Partition: partition, Count: len(messages)}
	for _, m := range messages {
		a.Block = segment.AppendMessage(a.Block, m)
		if bytes.ContainsAny(m.Payload, "\r\n") {
			a.Flags |= record.FlagLineBreaks
		}
	}
	p := command.Push{Tenant: tenant, Queues: []command.PushQueue{{Name: queue}}, Appends: []command.PushAppend{a}}
	return p.Append(nil)
}

// loadedIndex returns the raft index of a directory's state before any replay. It changes nothing.
func loadedIndex(t *testing.T, dir string) uint64 {
	t.Helper()
	segs, err := segment.Open(segment.Options{FS: vfs.Default, Dir: filepath.Join(dir, segmentsDir), Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := state.Load(state.Options{
		FS: vfs.Default, Dir: filepath.Join(dir, stateDir), Segments: segs, Fatal: func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := errors.Join(s.Close(), segs.Close()); err != nil {
			t.Error(err)
		}
	}()
	return s.Applied()
}

// pack writes a directory as one compressed tar, with the files sorted by name.
func pack(dir, archive string) error {
	var out bytes.Buffer
	z, err := zstd.NewWriter(&out, zstd.WithEncoderLevel(zstd.SpeedBestCompression), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	w := tar.NewWriter(z)
	err = fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, path))
		if err != nil {
			return err
		}
		if err := w.WriteHeader(&tar.Header{
			Name: path, Size: int64(len(text)), Mode: 0o644, Format: tar.FormatUSTAR,
		}); err != nil {
			return err
		}
		_, err = w.Write(text)
		return err
	})
	if err := errors.Join(err, w.Close(), z.Close()); err != nil {
		return err
	}
	return os.WriteFile(archive, out.Bytes(), 0o644)
}

func unpack(t *testing.T, archive, dir string) {
	t.Helper()
	f, err := os.Open(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := zstd.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	defer z.Close()
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if err == io.EOF {
			return
		}
		if err != nil {
			t.Fatalf("%s: %v", archive, err)
		}
		name := filepath.Join(dir, filepath.FromSlash(h.Name))
		text, err := io.ReadAll(r)
		must(t, err)
		must(t, os.MkdirAll(filepath.Dir(name), 0o755))
		must(t, os.WriteFile(name, text, 0o644))
	}
}
