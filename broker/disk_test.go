package broker

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/datadir/diskspace"
	"queen/broker/kafka/kafkastore"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// The ballast file takes an eighth of testDiskBytes, so it has 1 KiB in these tests.
const (
	testDiskBytes = 8 << 10
	testReserve   = 200 << 20
	roomyDisk     = 10 << 30
)

// reportingFS reports whatever free space a test sets.
type reportingFS struct {
	vfs.FS
	free atomic.Uint64
}

func (r *reportingFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: r.free.Load(), TotalBytes: testDiskBytes}, nil
}

func (r *reportingFS) setFree(b *Broker, bytes uint64) {
	r.free.Store(bytes)
	b.space.Check()
}

func reportingOptions(t *testing.T) (Options, *reportingFS) {
	disk := &reportingFS{FS: crashdisk.New()}
	disk.free.Store(roomyDisk)
	opts := memoryOptions(disk, crashwal.New(nil), func(err error) { t.Error("fatal:", err) })
	opts.DiskReserve = testReserve
	return opts, disk
}

func ackCursors(a consume.Ack) []command.CursorAcks {
	return []command.CursorAcks{{Group: "g", Partition: 1, Acks: []consume.Ack{a}}}
}

func TestFullDiskRejectsExactlyWhatStoresData(t *testing.T) {
	tenant := record.DefaultTenant

	pop := func(queue, group string) []byte {
		claim := consume.Pop{Group: group, Batch: 1, Partitions: 1}
		return command.Pop{Tenant: tenant, Queue: queue, Pop: claim}.Append(nil)
	}
	ack := func(a consume.Ack) []byte { return command.Ack{Tenant: tenant, Cursors: ackCursors(a)}.Append(nil) }
	batch := func(tenant record.TenantID, kind kv.Kind, ns string) []byte {
		op := kv.Op{Kind: kind, NS: ns, Key: "k", Value: []byte("1"), Forever: true}
		return command.KV{Tenant: tenant, Ops: []kv.Op{op}}.Append(nil)
	}
	kafkaPut := func(key string, size int, ttl record.Micros) []byte {
		op := kv.Op{Kind: kv.Put, NS: kafkastore.Namespace, Key: key, TTL: ttl, Forever: ttl == 0}
		op.Value = bytes.Repeat([]byte("1"), size)
		return command.KV{Tenant: tenant, Ops: []kv.Op{op}}.Append(nil)
	}
	transaction := func(parts command.Transaction) []byte {
		parts.Tenant = tenant
		return parts.Append(nil)
	}
	configure := func(queue string) []byte { return (&command.Configure{Tenant: tenant, Queue: queue}).Append(nil) }

	synctest.Test(t, func(t *testing.T) {
		opts, disk := reportingOptions(t)
		b := startBroker(t, opts)
		mustPush(t, b, "q", "p", 0, 1)
		_, err := b.Propose(t.Context(), command.KindPop, pop("q", "g"))
		must(t, err)
		_, err = b.Propose(t.Context(), command.KindKV, kafkaPut("offset", 1, 0))
		must(t, err)

		disk.setFree(b, testReserve-1)
		for _, c := range []struct {
			name   string
			kind   command.Kind
			body   []byte
			stores bool
		}{
			{"push", command.KindPush, pushBody("q", "p", 1, 1, 10), true},
			{"fire", command.KindFire, nil, true},
			{"put", command.KindKV, batch(tenant, kv.Put, "n"), true},
			{"incr", command.KindKV, batch(tenant, kv.Incr, "n"), true},
			{"delete of a key", command.KindKV, batch(tenant, kv.Delete, "n"), false},
			{"put of the sink", command.KindKV, batch(tenant, kv.Put, state.SinkNamespace), false},
			{"put of the control plane", command.KindKV, batch(record.ProxyTenant, kv.Put, "n"), false},
			{"next offset of a Kafka group", command.KindKV, kafkaPut("offset", 2, 0), false},
			{"fence of a Kafka group", command.KindKV, kafkaPut("fence", 1, 1_000_000), false},
			{"first offset of a Kafka group", command.KindKV, kafkaPut("new", 1, 0), true},
			{"offset with more metadata", command.KindKV, kafkaPut("offset", 1000, 0), true},
			{"pop of a new queue", command.KindPop, pop("new", "g"), true},
			{"pop of a new group", command.KindPop, pop("q", "new"), true},
			{"pop", command.KindPop, pop("q", "g"), false},
			{"keepalive", command.KindKeepAlive,
				command.KeepAlive{Tenant: tenant, Group: "g", Queues: []record.QueueID{1}}.Append(nil), false},
			{"configure of a new queue", command.KindConfigure, configure("new"), true},
			{"configure", command.KindConfigure, configure("q"), false},
			{"completed", command.KindAck, ack(consume.Ack{Status: consume.Completed}), false},
			{"retry", command.KindAck, ack(consume.Ack{Status: consume.Retry}), false},
			{"failed", command.KindAck, ack(consume.Ack{Status: consume.Failed}), true},
			{"dlq", command.KindAck, ack(consume.Ack{Status: consume.DeadLetter}), true},
			{"failed without a dead letter", command.KindAck,
				ack(consume.Ack{Status: consume.Failed, NoDeadLetter: true}), false},
			{"transaction with a put", command.KindTransaction,
				transaction(command.Transaction{KV: batch(tenant, kv.Put, "n")}), true},
			{"transaction with a dlq", command.KindTransaction,
				transaction(command.Transaction{Acks: ackCursors(consume.Ack{Status: consume.DeadLetter})}), true},
			{"delete of a dead letter", command.KindTransaction,
				transaction(command.Transaction{DeadLetters: []consume.LetterID{{Queue: 1, Sequence: 1}}}), false},
			{"delete of a queue", command.KindDelete, command.Delete{Tenant: tenant, Queue: "q"}.Append(nil), false},
		} {
			_, err := b.Propose(t.Context(), c.kind, c.body)
			if errors.Is(err, raftlog.ErrDiskFull) != c.stores || (err != nil && !c.stores) {
				t.Errorf("%s: %v", c.name, err)
			}
		}
	})
}

func TestCommandsInFlightMustFitAboveTheReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts, disk := reportingOptions(t)
		b := startBroker(t, opts)
		disk.setFree(b, testReserve+200<<20)

		ack := command.Ack{Cursors: ackCursors(consume.Ack{Status: consume.DeadLetter})}.Append(nil)
		admitted := make(chan func(), 10)
		refused := make(chan error, 10)
		for range 10 {
			go func() {
				if release, err := b.admit(t.Context(), command.KindAck, ack); err != nil {
					refused <- err
				} else {
					admitted <- release
				}
			}()
		}

		synctest.Wait()
		if len(admitted) != 2 {
			t.Fatalf("%d acks of 64 MiB were admitted to half of 200 MiB, want 2", len(admitted))
		}

		(<-admitted)()
		synctest.Wait()
		if len(admitted) != 2 {
			t.Fatalf("%d acks are in flight after one has ended, want 2", len(admitted))
		}

		disk.setFree(b, testReserve-1)
		for range 7 {
			if err := <-refused; !errors.Is(err, raftlog.ErrDiskFull) {
				t.Error(err)
			}
		}
	})
}

func TestBallastIsReleasedOnlyToStartOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts, disk := reportingOptions(t)
		expectBallast := func(want bool, when string) {
			t.Helper()
			time.Sleep(2 * flushInterval)
			info, err := disk.Stat(filepath.Join(opts.Dir, datadir.BallastFile))
			if (err == nil && info.Size() == testDiskBytes/8) != want {
				t.Fatalf("%s: the ballast is %v, %v", when, info, err)
			}
		}
		b := startBroker(t, opts)
		expectBallast(true, "on a new disk")
		disk.setFree(b, 0)
		expectBallast(true, "while the node runs")
		must(t, b.Close())

		b = startBroker(t, opts)
		expectBallast(false, "after a start on a full disk")
		disk.setFree(b, testReserve)
		if _, err := push(t.Context(), b, "q", "p", 0, 1, 10); !errors.Is(err, raftlog.ErrDiskFull) {
			t.Errorf("a push may use the space of the ballast: %v", err)
		}
		expectBallast(false, "without room above the reserve")
		disk.setFree(b, roomyDisk)
		expectBallast(true, "after space was freed")
	})
}

func TestNoBallastRemovesTheBallastAndNeedsNoRoomForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts, disk := reportingOptions(t)
		for _, noBallast := range []bool{true, false, true} {
			opts.NoBallast = noBallast
			b := startBroker(t, opts)
			time.Sleep(2 * flushInterval)
			if _, err := disk.Stat(filepath.Join(opts.Dir, datadir.BallastFile)); (err != nil) != noBallast {
				t.Fatalf("NoBallast is %v, and the ballast's error is %v", noBallast, err)
			}

			disk.setFree(b, testReserve)
			if _, err := push(t.Context(), b, "q", "p", 0, 1, 10); err != nil {
				t.Errorf("NoBallast is %v: %v", noBallast, err)
			}
			disk.setFree(b, roomyDisk)
			must(t, b.Close())
		}
	})
}

func TestSnapshotKeepsNoDeletedQueueForLong(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		opts, _ := reportingOptions(t)
		b := startBroker(t, opts)
		_, err := push(context.Background(), b, "q", "p", 0, 8, lowSpaceSnapshotBytes/7)
		must(t, err)
		must(t, b.takeSnapshot())

		newest := func() uint64 {
			b.snapshots.mu.Lock()
			defer b.snapshots.mu.Unlock()
			return b.snapshots.index()
		}
		before := newest()

		tenant := record.DefaultTenant
		_, err = b.Propose(t.Context(), command.KindDelete, command.Delete{Tenant: tenant, Queue: "q"}.Append(nil))
		must(t, err)
		time.Sleep((maxPinnedTicks + 3) * flushInterval)
		if newest() == before {
			t.Error("the snapshot still holds the segments of the deleted queue")
		}
	})
}

// An ack may wait for seconds behind other commands of its tenant, and meanwhile holds its claim on
// disk space. Other tenants must still be able to push.
func TestClaimsOfOneTenantLeaveRoomForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts, disk := reportingOptions(t)
		b := startBroker(t, opts)
		disk.setFree(b, testReserve+300<<20)
		ack := command.Ack{
			Tenant: record.TenantID{7}, Cursors: ackCursors(consume.Ack{Status: consume.Failed}),
		}.Append(nil)
		for range 8 {
			go func() { _, _ = b.admit(t.Context(), command.KindAck, ack) }()
		}
		synctest.Wait()
		if _, err := push(t.Context(), b, "q", "p", 0, 1, 10); err != nil {
			t.Errorf("the push of another tenant, with 300 MiB above the reserve: %v", err)
		}
	})
}

func TestLowSpaceEndsTheWaitForALaggingFollower(t *testing.T) {
	disk := &reportingFS{}
	b := &Broker{space: diskspace.New(diskspace.Options{FS: disk})}
	// Set the state that compactLog leaves when a lagging follower still needs the log.
	b.snapshots.delayTicks = snapshotRetryTicks
	b.snapshots.logHeld = true
	disk.setFree(b, 0)
	due, err := b.snapshotDue(false)
	must(t, err)
	if !due || b.snapshots.delayTicks != 0 {
		t.Errorf("a snapshot is due: %t; the next one waits for %d more ticks", due, b.snapshots.delayTicks)
	}
}

func TestReserveBelowTheDefaultCountsAsSmall(t *testing.T) {
	for reserve, want := range map[int64]bool{0: true, 511 << 20: true, 512 << 20: false} { // 0: half of the disk
		if diskspace.HasSmallReserve(&reportingFS{}, "", reserve) != want {
			t.Errorf("a reserve of %d: want %v", reserve, want)
		}
	}
}
