package broker

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/datadir/repair"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/internal/base/durable"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const (
	scrubInterval = time.Minute
	inHeader      = 50  // a byte in the header of a segment's first frame
	inBody        = 500 // a byte in the body of that frame
)

// startFilledCluster returns three nodes with 40 appends in seven segments, of which the last is open.
func startFilledCluster(t *testing.T, scrub time.Duration) *testCluster {
	c := newCluster(t, 3)
	c.configure = func(_ int, opts *Options) { opts.ScrubInterval = scrub }
	c.startAndFill()
	return c
}

func (c *testCluster) startAndFill() {
	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.t.Cleanup(c.stopAll)
	c.waitReady(1, 2, 3)

	c.pushRange(0, 40)
	c.waitSameAppends(40, 1, 2, 3)
}

func segmentFile(seg int) string { return fmt.Sprintf("/data/segments/%016x/%08x.seg", 1, seg) }

func (c *testCluster) readFile(id int, path string) []byte {
	c.t.Helper()
	f, err := c.disks[id].Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	must(c.t, err)
	b, err := io.ReadAll(f)
	must(c.t, errors.Join(err, f.Close()))
	return b
}

func (c *testCluster) flipBit(id int, path string, at int64) {
	c.t.Helper()
	b := c.readFile(id, path)
	f, err := c.disks[id].OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	must(c.t, err)
	_, err = f.WriteAt([]byte{b[at] ^ 4}, at)
	must(c.t, errors.Join(err, f.Sync(), f.Close()))
}

// cutLastByte replaces a file with a shorter one.
func (c *testCluster) cutLastByte(id int, path string) {
	c.t.Helper()
	b := c.readFile(id, path)
	must(c.t, durable.WriteFile(c.disks[id], filepath.Dir(path), filepath.Base(path), b[:len(b)-1]))
}

// allSegments returns the content of all segments and indexes of a node.
func (c *testCluster) allSegments(id int) (all []byte) {
	dir := filepath.Dir(segmentFile(1))
	names, err := c.disks[id].List(dir)
	must(c.t, err)
	slices.Sort(names)
	for _, name := range names {
		all = append(append(all, name...), c.readFile(id, filepath.Join(dir, name))...)
	}
	return all
}

// run lets time pass, and restarts the nodes that ask for it.
func (c *testCluster) run(d time.Duration) {
	for end := time.After(d); ; {
		select {
		case id := <-c.restarts:
			c.stop(id)
			c.start(id, false)
		case <-end:
			return
		}
	}
}

func (c *testCluster) requireIntact(want []byte) {
	c.t.Helper()
	for id, b := range c.nodes {
		if s := b.Status(); !bytes.Equal(c.allSegments(id), want) || len(s.Damage) > 0 || !s.CaughtUp {
			c.t.Errorf("node %d has other files than before, or is not well: %+v", id, s)
		}
	}
}

// requireDamage checks that a node reports exactly one damaged file.
func (c *testCluster) requireDamage(id int, remedy raftnode.Remedy, detail string) {
	c.t.Helper()
	d := c.nodes[id].Status().Damage
	if len(d) != 1 || d[0].Remedy != remedy || !strings.Contains(d[0].Detail, detail) {
		c.t.Errorf("node %d reports %+v, want remedy %d and %q", id, d, remedy, detail)
	}
}

func (c *testCluster) readAll(id int) error {
	b := c.nodes[id]
	return b.State().Read(func(r *state.Reader) error { return b.segments.Verify(c.t.Context(), 1, r.Removed(1)) })
}

func (c *testCluster) leader() int {
	for {
		for id, b := range c.nodes {
			if b.Node().IsLeader() {
				return id
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// damages lists the ways to damage the files of three nodes at once.
func damages() map[string]func(c *testCluster, id int) {
	index := func(seg int) string { return strings.TrimSuffix(segmentFile(seg), "seg") + "idx" }
	return map[string]func(c *testCluster, id int){
		"body":           func(c *testCluster, id int) { c.flipBit(id, segmentFile(id), inBody) },
		"frame header":   func(c *testCluster, id int) { c.flipBit(id, segmentFile(id), inHeader) },
		"segment header": func(c *testCluster, id int) { c.flipBit(id, segmentFile(id), 9) },
		"index":          func(c *testCluster, id int) { c.flipBit(id, index(id), 40) },
		"missing index":  func(c *testCluster, id int) { must(c.t, c.disks[id].Remove(index(id))) },
		"the same file":  func(c *testCluster, id int) { c.flipBit(id, segmentFile(2), int64(id)*2000) },
		"open segment": func(c *testCluster, id int) {
			c.flipBit(id, segmentFile(7), []int64{inHeader, 2000, 3500}[id-1])
		},
		"cut file": func(c *testCluster, id int) {
			text := c.readFile(id, segmentFile(id))
			must(c.t, durable.WriteFile(c.disks[id], filepath.Dir(segmentFile(id)), filepath.Base(segmentFile(id)),
				text[:len(text)/2]))
		},
		"cut between frames, without index": func(c *testCluster, id int) {
			if id == 1 {
				text := c.readFile(id, segmentFile(2))
				text = text[:bytes.LastIndex(text, []byte("QFR1"))-4]
				must(c.t, durable.WriteFile(c.disks[id], filepath.Dir(segmentFile(2)), "00000002.seg", text))
				must(c.t, c.disks[id].Remove(index(2)))
			}
		},
		"missing file": func(c *testCluster, id int) {
			if id == 1 {
				must(c.t, c.disks[id].Remove(segmentFile(3)))
			}
		},
	}
}

func TestDamageOnAllNodesIsRepaired(t *testing.T) {
	rounds.Slow(t)
	const interval = 10 * time.Second // short, because every simulated second costs raft heartbeats
	for i, name := range slices.Sorted(maps.Keys(damages())) {
		damage := damages()[name]
		for _, stopped := range rounds.Every(2, []bool{i%2 == 0, i%2 == 1}) {
			t.Run(fmt.Sprintf("%s, stopped=%v", name, stopped), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := startFilledCluster(t, interval)
					want := c.allSegments(1)

					if stopped {
						c.stopAll()
					}
					for id := 1; id <= 3; id++ {
						damage(c, id)
						if stopped {
							c.start(id, false)
						}
					}

					c.run(2*interval + 10*time.Second)
					c.requireIntact(want)
					c.pushRange(40, 1)
					c.requireSameState("after the repair", 1, 2, 3)
				})
			})
		}
	}
}

func TestReaderGetsRepairedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		want := c.allSegments(1)
		c.flipBit(2, segmentFile(1), inBody)
		c.flipBit(2, segmentFile(1), 3000)
		must(t, c.readAll(2))
		c.requireIntact(want)
	})
}

// The only good copy is on a node that is down. The others report the damage, also after a restart, and
// do not call the records lost.
func TestUnreachablePeerIsNotABadCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		want := c.allSegments(1)

		c.stop(3)
		c.flipBit(1, segmentFile(1), inBody)
		c.flipBit(2, segmentFile(1), inBody)
		_ = c.readAll(1)
		time.Sleep(20 * time.Second)

		for id := 1; id <= 2; id++ {
			c.requireDamage(id, raftnode.RemedyCopy, "waiting for a copy from node 3")
			if lost, err := c.nodes[id].repairer.Unrecoverable(t.Context(), 1, true); err == nil {
				t.Errorf("node %d would give up %d appends", id, len(lost))
			}
		}

		c.stop(1)
		c.start(1, false)
		if len(c.nodes[1].Status().Damage) == 0 {
			t.Error("a restart has cleared the damage")
		}

		c.start(3, false)
		c.run(30 * time.Second)
		c.requireIntact(want)
	})
}

func TestRecordsWithoutAGoodCopyAreNamed(t *testing.T) {
	for _, at := range []int64{inHeader, inBody} {
		synctest.Test(t, func(t *testing.T) {
			c := startFilledCluster(t, 0)
			for id := 1; id <= 3; id++ {
				c.flipBit(id, segmentFile(1), at)
			}

			leader := c.leader()
			_ = c.readAll(1)
			time.Sleep(20 * time.Second)
			for id := 1; id <= 3; id++ {
				c.requireDamage(id, raftnode.RemedyRebuild, `offsets 0 to 3 of partition "p0"`)
				if lost, err := c.nodes[id].repairer.Unrecoverable(t.Context(), 1, true); err != nil || len(lost) != 1 {
					t.Errorf("node %d would give up %+v, %v", id, lost, err)
				}
			}

			if c.leader() != leader {
				t.Error("the leadership has moved to another damaged node")
			}
			c.pushRange(40, 1)
		})
	}
}

// Both followers get new disks, while the leader has damage that nobody has noticed.
func TestNewDisksDoNotCopyTheLeadersDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		want := c.allSegments(1)
		leader := c.leader()
		c.flipBit(leader, segmentFile(2), inBody)
		for _, id := range []int{leader%3 + 1, (leader+1)%3 + 1} {
			for _, b := range c.nodes {
				must(t, b.takeSnapshot())
			}
			c.stop(id)
			delete(c.disks, id)
			c.start(id, false)
			c.run(30 * time.Second)
			c.requireIntact(want)
		}
	})
}

func TestBackupIsRepairedOrFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		want := c.allSegments(1)
		intact := c.readFile(1, segmentFile(2))

		backup := func() ([]byte, error) {
			stream, _, err := c.nodes[1].Backup()
			must(t, err)
			defer stream.Close()
			return io.ReadAll(stream)
		}

		c.flipBit(1, segmentFile(2), inBody)
		stream, err := backup()
		if err != nil || !bytes.Contains(stream, intact) {
			t.Errorf("the backup has the damage: %v", err)
		}
		c.requireIntact(want)

		for id := 1; id <= 3; id++ {
			c.flipBit(id, segmentFile(2), inBody)
		}
		stream, err = backup()
		_, verifyErr := snapshot.Verify(bytes.NewReader(stream))
		if !errors.Is(err, repair.ErrNoCopy) || verifyErr == nil {
			t.Errorf("a backup of damaged records has ended with %v, and its check with %v", err, verifyErr)
		}
	})
}

func TestLeaderWithADamagedStateHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, scrubInterval)
		leader := c.leader()
		must(t, c.nodes[leader].flush())
		time.Sleep(time.Second) // a compaction that meets the damage would stop the node
		tables, err := c.nodes[leader].state.Tables()
		must(t, err)
		c.flipBit(leader, tables[0], 10)
		c.nodes[leader].repairer.CheckFile(t.Context(), strings.TrimPrefix(tables[0], "/data/"))
		c.requireDamage(leader, raftnode.RemedyNewDisk, ".sst")
		time.Sleep(2 * repair.RetryInterval)
		if c.leader() == leader {
			t.Error("the damaged node still leads")
		}
		c.flipBit(leader, tables[0], 10)
	})
}

func TestDamagedLogEntryDoesNotKeepAFollowerBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		c.stop(3)
		missed := c.nodes[1].Status().LastLog + 10
		c.pushRange(40, 20)
		c.stopAll()

		c.configure = func(id int, opts *Options) {
			open := opts.OpenStore
			opts.TrailingLogBytes = 0
			opts.OpenStore = func(dir string) (raftlog.Store, error) {
				store, err := open(dir)
				if id == 3 {
					return store, err
				}
				return crashwal.CorruptStore{Store: store, Index: missed}, err
			}
		}

		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.run(time.Minute)
		c.waitSameAppends(60, 1, 2, 3)
	})
}

// deadLetter makes a dead letter of a record, after it has damaged the record on one node.
func (c *testCluster) deadLetter(through, damaged int) {
	c.t.Helper()
	tenant := record.DefaultTenant
	pop := command.Pop{Tenant: tenant, Queue: "orders", Pop: consume.Pop{Group: "g", Batch: 1, Partitions: 1}}
	c.propose(through, command.KindPop, pop.Append(nil))
	c.pushRange(40, 1)
	pop.Lease = consume.LeaseID{1}
	claim := c.propose(through, command.KindPop, pop.Append(nil)).(*state.PopResult).Claims[0]
	h, _, err := c.nodes[through].segments.View(1).First(claim.Partition.ID, 0, claim.From)
	must(c.t, err)
	c.waitSameAppends(41, 1, 2, 3)
	c.isolate(damaged, true)
	c.flipBit(damaged, segmentFile(int(h.Ref.Seg)), int64(h.Ref.Off)+inBody)
	acks := []consume.Ack{{Offset: claim.From, Status: consume.DeadLetter}}
	cursor := command.CursorAcks{Group: "g", Partition: claim.Partition.ID, Acks: acks}
	c.propose(through, command.KindAck, command.Ack{Tenant: tenant, Cursors: []command.CursorAcks{cursor}}.Append(nil))
}

// staleConn is a connection that breaks when it is used to request a file.
type staleConn struct {
	net.Conn
	requested *atomic.Bool
}

func (c staleConn) Write(b []byte) (int, error) {
	if bytes.HasPrefix(b, []byte("GET /files/")) {
		c.requested.Store(true)
		c.Close()
	}
	return c.Conn.Write(b)
}

// A follower has to copy a damaged record into a dead letter. The other nodes may have deleted the record.
//
// Apply holds the state's lock while it fetches the record. All earlier connections are stale, so the
// test hangs if the handshake of a new connection needs that lock.
func TestApplyNeverSkipsADamagedRecord(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var requested atomic.Bool
			c := newCluster(t, 3)
			c.wrap = func(conn net.Conn) net.Conn {
				if requested.Load() {
					return conn
				}
				return staleConn{Conn: conn, requested: &requested}
			}
			c.startAndFill()

			leader := c.leader()
			follower := leader%3 + 1
			c.deadLetter(leader, follower)
			if deleted {
				tenant := record.DefaultTenant
				c.propose(leader, command.KindDelete, command.Delete{Tenant: tenant, Queue: "orders"}.Append(nil))
				time.Sleep(time.Minute)
			}
			c.isolate(follower, false)
			c.run(time.Minute)

			if !requested.Load() {
				t.Error("the follower has not asked for the record")
			}
			c.requireSameState("after the dead letter", 1, 2, 3)
			if s := c.nodes[follower].Status(); !s.CaughtUp || len(s.Damage) > 0 {
				t.Errorf("the follower is not well: %+v", s)
			}
		})
	}
}

func TestShutdownDoesNotWaitForARepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		follower := c.leader()%3 + 1
		stopping := make(chan struct{})
		c.nodes[follower].opts.Stopping = stopping
		close(stopping)
		c.isolate(follower, true)
		c.flipBit(follower, segmentFile(1), inBody)
		h, _, err := c.nodes[follower].segments.View(1).Find(1, 0)
		must(t, err)
		if err := c.nodes[follower].repairForApply(1, h); err == nil {
			t.Error("the repair has succeeded without the other nodes")
		}
	})
}

func TestStateThatCannotBeCopiedIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 2*time.Second)
		leader := c.leader()
		names, err := c.disks[leader].List("/data/state")
		must(t, err)
		slices.Sort(names)
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "MANIFEST-") })
		c.flipBit(leader, "/data/state/"+names[len(names)-1], 20)
		time.Sleep(3 * repair.RetryInterval)
		c.requireDamage(leader, raftnode.RemedyNewDisk, "cannot copy the state")
		if c.leader() == leader {
			t.Error("the damaged node still leads")
		}
	})
}

// startWithSealedSegment starts a single node whose first segment is sealed, and returns the offset in
// that file at which its first append ends.
func startWithSealedSegment(t *testing.T) (b *Broker, firstEnd int64) {
	t.Helper()
	opts := diskOptions(t, t.TempDir())
	opts.SealBytes = 1 << 10
	b = startBroker(t, opts)
	for i := range uint64(20) {
		mustPush(t, b, "orders", "p", i, 1)
	}
	first, _, err := b.segments.View(1).First(1, 0, 0)
	must(t, err)
	return b, int64(first.Ref.Off + first.Ref.Len)
}

// A sealed segment that was cut between two appends looks complete.
func TestBackupNoticesACutOrMissingSegment(t *testing.T) {
	t.Parallel()
	b, firstEnd := startWithSealedSegment(t)
	path, _ := b.segments.Paths(segment.ID{Queue: 1, Seg: 1})
	must(t, os.Truncate(path, firstEnd))
	stream, _, err := b.Backup()
	must(t, err)
	if _, err := io.Copy(io.Discard, stream); !errors.Is(err, repair.ErrNoCopy) {
		t.Errorf("the backup of a cut segment has ended with %v", err)
	}
	must(t, stream.Close())
	must(t, os.Remove(path))
	if _, _, err := b.Backup(); !errors.Is(err, record.ErrCorrupt) {
		t.Errorf("the backup of a missing segment has begun with %v", err)
	}
}

func TestSingleNodeNoticesASegmentThatHasLostItsEndAndItsIndex(t *testing.T) {
	t.Parallel()
	b, firstEnd := startWithSealedSegment(t)
	path, index := b.segments.Paths(segment.ID{Queue: 1, Seg: 1})
	opts := b.opts
	must(t, b.Close())

	// Bytes after the end do no harm.
	text, err := os.ReadFile(path)
	must(t, err)
	must(t, errors.Join(os.WriteFile(path, append(text, "junk"...), 0o600), os.Remove(index)))
	b = startBroker(t, opts)
	must(t, errors.Join(b.segments.Verify(t.Context(), 1, retention.Removed{}), b.Close()))

	must(t, errors.Join(os.Truncate(path, firstEnd), os.Remove(index)))
	b, err = New(opts)
	must(t, err)
	if err := b.Open(t.Context()); !errors.Is(err, segment.ErrShort) {
		t.Errorf("the start has ended with %v", errors.Join(err, b.Close()))
	}
}

func TestScrubRepairsTheSmallFilesThatOnlyStartupReads(t *testing.T) {
	t.Parallel()
	opts := diskOptions(t, t.TempDir())
	b := startBroker(t, opts)
	mustPush(t, b, "orders", "p", 0, 1)
	for _, name := range []string{"FORMAT", "raft/FORMAT", "segments/FORMAT", "raft/meta"} {
		path := filepath.Join(opts.Dir, name)
		text, err := os.ReadFile(path)
		must(t, err)
		text[len(text)-2] ^= 1
		must(t, os.WriteFile(path, text, 0o600))
	}
	for _, path := range b.repairer.AllFiles() {
		b.repairer.CheckFile(t.Context(), path)
	}
	must(t, b.Close())
	mustPush(t, startBroker(t, opts), "orders", "p", 1, 1)
}

func TestNodesRestartBeforeRecordsAreGivenUp(t *testing.T) {
	rounds.Slow(t)
	for _, damage := range []func(c *testCluster, id int){
		func(c *testCluster, id int) { c.flipBit(id, segmentFile(7), inHeader) },
		func(c *testCluster, id int) { c.flipBit(id, segmentFile(7), inBody) },
		func(c *testCluster, id int) { c.cutLastByte(id, segmentFile(2)) },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := startFilledCluster(t, 0)
			for id := 1; id <= 3; id++ {
				damage(c, id)
			}

			c.nodes[1].repairer.CheckFile(t.Context(), strings.TrimPrefix(segmentFile(2), "/data/"))
			_ = c.readAll(1)
			time.Sleep(10 * time.Second)

			c.stopAll()
			for id := 1; id <= 3; id++ {
				c.start(id, false)
			}
			c.waitReady(1, 2, 3)

			leader := c.nodes[c.leader()] // is ahead of the nodes that it asks
			req := protocol.GiveUpRequest{Queue: "orders", Force: true}
			resp, err := leader.GiveUp(t.Context(), record.DefaultTenant, req)
			if err != nil || resp.Records != 4 {
				t.Fatalf("gave up %+v, %v", resp, err)
			}

			time.Sleep(3 * repair.RetryInterval)
			must(t, c.readAll(3))
			c.requireIntact(c.allSegments(1))
			c.requireSameState("after the give-up", 1, 2, 3)
		})
	}
}

func TestScrubReportsLogFilesThatWouldPreventAStart(t *testing.T) {
	t.Parallel()
	b := startBroker(t, diskOptions(t, t.TempDir()))

	obstacle := filepath.Join(b.opts.Dir, datadir.RaftDir, "meta"+durable.TempExt)
	must(t, os.MkdirAll(filepath.Join(obstacle, "in the way"), 0o700))
	b.repairer.CheckFile(t.Context(), datadir.RaftDir)
	if d := b.Status().Damage; len(d) != 1 || d[0].File != datadir.RaftDir || d[0].Remedy != raftnode.RemedyNewDisk {
		t.Errorf("the status reports %v", d)
	}

	must(t, os.RemoveAll(obstacle))
	b.repairer.CheckFile(t.Context(), datadir.RaftDir)
	if d := b.Status().Damage; len(d) > 0 {
		t.Errorf("the status still reports %v", d)
	}

	logs, err := filepath.Glob(filepath.Join(b.opts.Dir, datadir.RaftDir, "*.wal"))
	must(t, errors.Join(err, os.Remove(logs[0])))
	b.repairer.CheckFile(t.Context(), datadir.RaftDir)
	if d := b.Status().Damage; len(d) != 1 || !strings.Contains(d[0].Detail, filepath.Base(logs[0])) {
		t.Errorf("without a log file, the status reports %v", d)
	}
}

func TestDeletedSegmentComesBackFromTheSnapshot(t *testing.T) {
	t.Parallel()
	b, _ := startWithSealedSegment(t)
	must(t, b.takeSnapshot())
	id := segment.ID{Queue: 1, Seg: 1}
	must(t, os.Remove(filepath.Join(b.opts.Dir, repair.SegmentPath(id))))
	must(t, b.repairer.CheckSegment(t.Context(), id).Err)
	must(t, errors.Join(b.takeSnapshot(), b.Close()))
	must(t, startBroker(t, b.opts).segments.Verify(t.Context(), 1, retention.Removed{}))
}

func TestAppendsReachAnOpenSegmentThatWasDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		id := c.leader()%3 + 1
		must(t, errors.Join(c.disks[id].Remove(segmentFile(7)), c.disks[id].Remove("/data/segments/FORMAT")))
		c.nodes[id].damage.SuspectSegment(segment.ID{Queue: 1, Seg: 7})
		c.run(10 * time.Second)
		c.pushRange(40, 1)
		c.waitSameAppends(41, 1, 2, 3)
		c.requireIntact(c.allSegments(c.leader()))
	})
}

func TestGiveUpIsRefusedIfTheRecordsCannotBeListed(t *testing.T) {
	t.Parallel()
	b, firstEnd := startWithSealedSegment(t)
	id := segment.ID{Queue: 1, Seg: 1}
	path, index := b.segments.Paths(id)
	must(t, errors.Join(os.Truncate(path, firstEnd), os.Remove(index)))
	b.repairer.CheckSegment(t.Context(), id)
	_, err := b.GiveUp(t.Context(), record.DefaultTenant, protocol.GiveUpRequest{Queue: "orders"})
	if !errors.Is(err, repair.ErrUnlisted) {
		t.Errorf("the give-up has ended with %v", err)
	}
}

// The node advises a rebuild exactly if that restores the records, and keeps the log that has them.
func TestRecordsAfterTheSnapshotAreRebuiltFromTheLog(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ snapshotAfter, noticed int }{{0, 0}, {0, 1}, {1, 0}, {1, 1}, {2, 1}} {
		opts := diskOptions(t, t.TempDir())
		b := startBroker(t, opts)
		for i := range 2 {
			mustPush(t, b, "orders", "p", uint64(i), 1)
			if i+1 == c.snapshotAfter {
				must(t, b.takeSnapshot())
			}
		}

		id := segment.ID{Queue: 1, Seg: 1}
		second, _, err := b.segments.View(1).First(1, 0, 1)
		must(t, err)
		f, err := os.OpenFile(filepath.Join(opts.Dir, repair.SegmentPath(id)), os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteAt([]byte("junk"), int64(second.Ref.Off)+inHeader/2)
		must(t, errors.Join(err, f.Close()))

		var report string
		if c.noticed == 1 {
			b.repairer.CheckSegment(t.Context(), id)
			report = b.Status().Damage[0].Detail
			b.repairer.PrepareForRestart(t.Context(), nil)
			b.trySnapshot(true) // the damage must not make one due
			must(t, b.Close())
		} else {
			must(t, b.Close())
			b, err = New(opts)
			must(t, err)
			report = fmt.Sprint(b.Open(t.Context()))
		}

		if advised := strings.Contains(report, repair.ErrRebuild.Error()); advised != (c.snapshotAfter < 2) {
			t.Fatalf("%+v: %s", c, report)
		} else if advised {
			must(t, os.RemoveAll(filepath.Join(opts.Dir, datadir.StateDir)))
			b = startBroker(t, opts)
			must(t, b.segments.Verify(t.Context(), 1, retention.Removed{}))
			if _, found, err := b.segments.View(1).First(1, 0, 1); !found {
				t.Errorf("%+v: the record is gone: %v", c, err)
			}
		}
	}
}

func TestGiveUpIsRefusedWhileAnyNodeCanBeRebuilt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		for id := 1; id <= 3; id++ {
			c.flipBit(id, segmentFile(1), inBody)
		}
		_ = c.readAll(1)
		time.Sleep(20 * time.Second)

		req := protocol.GiveUpRequest{Queue: "orders"}
		expectRefusal := func(node string) {
			t.Helper()
			_, err := c.nodes[1].GiveUp(t.Context(), record.DefaultTenant, req)
			if want := node + " " + repair.ErrRebuild.Error(); !strings.Contains(fmt.Sprint(err), want) {
				t.Fatalf("the give-up has ended with %v, want %q", err, want)
			}
		}

		expectRefusal("node 1")
		must(t, errors.Join(c.nodes[1].takeSnapshot(), c.nodes[2].takeSnapshot()))
		expectRefusal("node 3")

		must(t, c.nodes[3].takeSnapshot())
		time.Sleep(2 * repair.RetryInterval)
		c.requireDamage(1, raftnode.RemedyGiveUp, `offsets 0 to 3 of partition "p0"`)
		if resp, err := c.nodes[1].GiveUp(t.Context(), record.DefaultTenant, req); err != nil || resp.Records != 4 {
			t.Errorf("gave up %+v, %v", resp, err)
		}
	})
}

// A give-up takes a snapshot, after which the raft log no longer has the newer records.
func TestGiveUpOfOldRecordsIsRefusedWhileNewOnesCanBeRebuilt(t *testing.T) {
	t.Parallel()
	for _, newer := range []string{"q", "other"} {
		f := newSinkFixture(t)
		f.push(2)
		must(t, f.b.takeSnapshot())
		mustPush(t, f.b, newer, "p", 100, 1)
		f.damage(testMessage(1, 10).Payload)
		f.damage(testMessage(100, 10).Payload)
		_, err := f.b.GiveUp(t.Context(), record.DefaultTenant, protocol.GiveUpRequest{Queue: "q"})
		if !errors.Is(err, repair.ErrRebuild) {
			t.Errorf("with newer damage in the queue %s, the give-up has ended with %v", newer, err)
		}
	}
}

func TestGiveUpWaitsForTheRepairOfAnotherQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		mustPush(t, c.nodes[1], "other", "p", 0, 1)
		c.stop(3) // as for a rebuild
		c.flipBit(1, segmentFile(1), inBody)
		c.flipBit(2, segmentFile(1), inBody)
		_ = c.readAll(1)
		time.Sleep(20 * time.Second)
		_, err := c.nodes[1].GiveUp(t.Context(), record.DefaultTenant, protocol.GiveUpRequest{Queue: "other"})
		if !strings.Contains(fmt.Sprint(err), "waiting for a copy from node 3") {
			t.Errorf("the give-up has ended with %v", err)
		}
	})
}

// badSegmentFS is a disk on which the reads of the first segment fail or hang.
type badSegmentFS struct {
	vfs.FS
	read *atomic.Pointer[func() error]
}

type badSegmentFile struct {
	vfs.File
	read *atomic.Pointer[func() error]
}

func (d badSegmentFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.Open(name, opts...)
	if err != nil || name != segmentFile(1) {
		return f, err
	}
	return badSegmentFile{File: f, read: d.read}, nil
}

func (f badSegmentFile) ReadAt(b []byte, off int64) (int, error) {
	if read := f.read.Load(); read != nil {
		return 0, (*read)()
	}
	return f.File.ReadAt(b, off)
}

func TestSegmentWhoseReadsKeepFailingIsReported(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := startFilledCluster(t, 0)
		var read atomic.Pointer[func() error]
		c.stop(1)
		c.configure = func(_ int, opts *Options) { opts.FS = badSegmentFS{FS: opts.FS, read: &read} }
		c.start(1, false)
		c.waitReady(1)

		read.Store(new(func() error {
			time.Sleep(time.Minute)
			read.Store(new(func() error { return syscall.EIO }))
			return syscall.EIO
		}))
		go func() { // a client
			view := c.nodes[1].segments.View(1)
			h, _, _ := view.Find(1, 0)
			_ = view.Read(t.Context(), []record.Header{h}, nil)
		}()

		time.Sleep(50 * time.Second)
		if !c.nodes[1].Status().DiskSlow {
			t.Error("a read that hangs is not reported")
		}

		time.Sleep(30 * time.Second)
		c.requireDamage(1, raftnode.RemedyNewDisk, "still unreadable after a repair")
		if c.nodes[1].Status().DiskSlow {
			t.Error("the disk still counts as slow")
		}
	})
}
