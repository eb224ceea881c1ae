package broker

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/raftnode/raftlog"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

const testEraseDeadline = 2 * time.Minute

// erasureFixture is a node on a real disk, with the queue q. Record n is testMessage(n, 10).
type erasureFixture struct {
	*testing.T
	opts   Options
	b      *Broker
	tenant record.TenantID
}

func newErasureFixture(t *testing.T, options ...command.Option) *erasureFixture {
	f := &erasureFixture{T: t, opts: diskOptions(t, t.TempDir()), tenant: record.DefaultTenant}
	f.opts.EraseDeadline = testEraseDeadline
	f.opts.OpenStore = func(dir string) (raftlog.Store, error) { return raftlog.OpenDisk(dir, 1<<20, zerolog.Nop()) }
	f.b = startBroker(t, f.opts)
	f.configure(options...)
	return f
}

func (f *erasureFixture) propose(kind command.Kind, body []byte) any {
	f.Helper()
	result, err := f.b.Propose(f.Context(), kind, body)
	must(f.T, err)
	return result
}

func (f *erasureFixture) configure(options ...command.Option) {
	enabled := command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true}
	configure := command.Configure{Tenant: f.tenant, Queue: "q", Options: append(options, enabled)}
	f.propose(command.KindConfigure, configure.Append(nil))
}

// deadLetterNext pops a record of the group g, and makes it a dead letter.
func (f *erasureFixture) deadLetterNext(pop command.Pop) {
	pop.Lease = consume.LeaseID{1}
	claim := f.propose(command.KindPop, pop.Append(nil)).(*state.PopResult).Claims[0]
	acks := []consume.Ack{{Offset: claim.From, Status: consume.DeadLetter}}
	cursor := command.CursorAcks{Group: "g", Partition: claim.Partition.ID, Acks: acks}
	f.propose(command.KindAck, command.Ack{Tenant: f.tenant, Cursors: []command.CursorAcks{cursor}}.Append(nil))
}

func intOption(number uint64, value int64) command.Option {
	return command.Option{Number: number, Type: command.TypeInt, Int: value}
}

// filesWith returns the files in the data directory that have the payload of record n.
func (f *erasureFixture) filesWith(n uint64) (files []string) {
	synctest.Wait()
	must(f.T, filepath.WalkDir(f.opts.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || entry.Name() == datadir.BallastFile {
			return err
		}
		data, err := os.ReadFile(path)
		if hasPayload(data, n) {
			files = append(files, strings.TrimPrefix(path, f.opts.Dir))
		}
		return err
	}))
	return files
}

// hasPayload looks for the hash in the payload of record n, which compression leaves as it is.
func hasPayload(data []byte, n uint64) bool {
	_, sum, _ := bytes.Cut(testMessage(n, 10).Payload, []byte(`"sum":"`))
	return bytes.Contains(data, sum[8:24]) || bytes.Contains(data, sum[32:48])
}

func (f *erasureFixture) expectIn(n uint64, dirs ...string) {
	f.Helper()
	files := f.filesWith(n)
	for _, dir := range dirs {
		if !slices.ContainsFunc(files, func(file string) bool { return strings.HasPrefix(file, "/"+dir+"/") }) {
			f.Fatalf("record %d is not in %s, only in %v", n, dir, files)
		}
	}
}

func (f *erasureFixture) expectErased(records ...uint64) {
	f.Helper()
	backup := readBackup(f.T, f.b)
	for _, n := range records {
		if files := f.filesWith(n); len(files) > 0 || hasPayload(backup, n) {
			f.Errorf("record %d is still in the files %v, or in a new backup", n, files)
		}
	}
	_, err := Restore(f.Context(), f.TempDir(), bytes.NewReader(backup))
	must(f.T, err)
}

func TestExpiredPayloadLeavesTheDiskDespiteATrickleOfPushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const retention = 30 * time.Second
		f := newErasureFixture(t, intOption(command.OptRetentionSeconds, int64(retention.Seconds())))
		mustPush(t, f.b, "q", "p", 0, 1)
		must(t, f.b.takeSnapshot())
		f.expectIn(0, datadir.RaftDir, datadir.SegmentsDir, datadir.SnapshotsDir)
		n := uint64(0)
		for start := time.Now(); time.Since(start) < retention+testEraseDeadline; time.Sleep(10 * time.Second) {
			n++
			mustPush(t, f.b, "q", "p", n, 1)
		}
		f.expectErased(0)
		f.expectIn(n, datadir.SegmentsDir)
	})
}

// Without new pushes, retentionBytes never removes the last record of the segment.
func TestRemovedPayloadLeavesASegmentThatStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newErasureFixture(t, intOption(command.OptRetentionBytes, 1))
		for n := range uint64(3) {
			mustPush(t, f.b, "q", "p", n, 1)
		}
		for range 4 { // restarts do not postpone the erasure
			time.Sleep(testEraseDeadline / 5)
			must(t, f.b.Close())
			f.b = startBroker(t, f.opts)
		}
		time.Sleep(testEraseDeadline / 5)
		f.expectErased(0, 1)

		must(t, f.b.Close())
		f.b = startBroker(t, f.opts)
		f.expectIn(2, datadir.SegmentsDir)
		if r := mustPush(t, f.b, "q", "p", 0, 4).Appends[0]; r.Base != 3 || len(r.Duplicates) != 3 {
			t.Errorf("of three known records and a new one, the push has stored %+v", r)
		}
	})
}

func TestDeletedDeadLetterAndTimerLeaveTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newErasureFixture(t)
		pop := command.Pop{Tenant: f.tenant, Queue: "q", Pop: consume.Pop{Group: "g", Batch: 1, Partitions: 1}}
		f.propose(command.KindPop, pop.Append(nil))
		mustPush(t, f.b, "q", "p", 0, 1)
		f.deadLetterNext(pop)
		f.propose(command.KindTransaction, scheduleBody(t, 3600e6)) // record 1, for the queue orders
		time.Sleep(testEraseDeadline)
		f.expectIn(0, datadir.StateDir, datadir.SnapshotsDir)
		f.expectIn(1, datadir.StateDir, datadir.SnapshotsDir)

		f.configure(intOption(command.OptRetentionSeconds, 1), intOption(command.OptDeadLetterRetentionSeconds, 1))
		f.propose(command.KindDelete, command.Delete{Tenant: f.tenant, Queue: "orders"}.Append(nil))
		time.Sleep(testEraseDeadline)
		f.expectErased(0, 1)
	})
}

func TestErasureWaitsForABackupThatNeedsTheRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newErasureFixture(t)
		mustPush(t, f.b, "q", "p", 0, 1)
		mustPush(t, f.b, "q", "p", 1, 1)
		stream, _, err := f.b.Backup()
		must(t, err)
		defer stream.Close()
		f.configure(intOption(command.OptRetentionBytes, 1))
		time.Sleep(testEraseDeadline)
		_, err = Restore(t.Context(), t.TempDir(), stream)
		must(t, err)
		time.Sleep(erasureRetryInterval + testEraseDeadline)
		f.expectErased(0)
	})
}

// segmentFiles returns the content of each segment and index file of a queue.
func (c *testCluster) segmentFiles(id int, queue string) map[string]string {
	dir := fmt.Sprintf("/data/%s/%016x", datadir.SegmentsDir, uint64(c.queueID(id, queue)))
	names, err := c.disks[id].List(dir)
	must(c.t, err)
	files := map[string]string{}
	for _, name := range names {
		f, err := c.disks[id].Open(dir + "/" + name)
		must(c.t, err)
		data, err := io.ReadAll(f)
		must(c.t, err)
		must(c.t, f.Close())
		files[name] = string(data)
	}
	return files
}

// Node 3 applies in one go what the others applied with pauses, in which they deleted files.
func TestSegmentsAreTheSameOnAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.configure = func(_ int, opts *Options) {
			opts.SealBytes = segment.DefaultSealBytes
			opts.EraseDeadline = 4 * time.Minute
		}
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		defer c.stopAll()
		c.waitReady(1, 2, 3)

		configure := command.Configure{Tenant: record.DefaultTenant, Queue: "orders"}
		configure.Options = []command.Option{intOption(command.OptMaxWaitTimeSeconds, 10)}
		c.propose(1, command.KindConfigure, configure.Append(nil))
		time.Sleep(45 * time.Second)

		c.stop(3)
		for n := range uint64(2) {
			c.push(1, "p", n, 1, 10)
			time.Sleep(30 * time.Second)
		}
		if c.nodes[1].snapshots.index() == 0 {
			t.Fatal("there was no erasure while node 3 was down")
		}

		c.push(1, "p", 2, 1, 10)
		configure.Options = []command.Option{intOption(command.OptMaxWaitTimeSeconds, 0)}
		c.propose(1, command.KindConfigure, configure.Append(nil))

		c.start(3, false)
		time.Sleep(30 * time.Second)
		if len(c.restarts) > 0 {
			t.Fatal("node 3 needed a snapshot, although it was down for less than the time between two erasures")
		}

		c.requireSameState("after catching up", 1, 2, 3)
		want := c.segmentFiles(1, "orders")
		for id := 2; id <= 3; id++ {
			if got := c.segmentFiles(id, "orders"); !maps.Equal(got, want) || len(want) != 1 {
				t.Errorf("node %d has the files %q, and node 1 %q", id, got, want)
			}
		}
	})
}
