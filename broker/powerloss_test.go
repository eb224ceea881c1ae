package broker

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/rs/zerolog"
	"golang.org/x/sync/errgroup"

	"queen/broker/datadir"
	"queen/broker/raftnode/raftlog"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// These tests simulate a power loss before and after every sync of the broker, and before some of
// its other writes. The disks then hold what was synced, and none, some or all of the rest. A
// broker that starts from these disks must have every push that was acknowledged before the power
// loss, byte for byte, with increasing timestamps.
//
// There are two disks, one for the raft log and one for everything else. To simulate a power loss,
// the test copies the main disk first and the raft log's disk second. The copied raft log may be
// ahead of the copied state, which is normal, but is never behind it.

const (
	crashQueues       = 3
	crashPartitions   = 4
	crashWALFileBytes = 32 << 10 // so that files of the raft log fill up
)

// ackedPush is one acknowledged push of count records. Their IDs start at first, their offsets
// start at base, and all have the timestamp ts.
type ackedPush struct {
	queue, partition string
	first            uint64
	count            int
	ts               record.Micros
	base             int64
}

// crashRecorder records crash images: copies of the disks, with the pushes acknowledged so far.
type crashRecorder struct {
	disk       *crashdisk.FS
	wal        *crashwal.FS
	mu         sync.Mutex
	enabled    bool
	everyWrite bool // capture before every write, not only at syncs and sampled writes
	rng        *rand.Rand
	acks       []ackedPush
	images     []crashImage

	allOrNothing func() bool // if set and true, unsynced data is kept entirely or not at all
}

type crashImage struct {
	name string
	disk *crashdisk.FS
	wal  *crashwal.FS
	acks []ackedPush
}

func newCrashRecorder(seed uint64) *crashRecorder {
	c := &crashRecorder{disk: crashdisk.New(), enabled: true, rng: rand.New(rand.NewPCG(seed, 1))}
	c.wal = crashwal.New(func(e crashwal.Event) {
		c.capture(fmt.Sprintf("raft log, %s %s, done %v", e.Op, e.Name, e.Done), e.Op != crashwal.Write ||
			c.sampleWrite())
	})
	return c
}

// MaybeError is called before each operation on the main disk. It never injects an error.
func (c *crashRecorder) MaybeError(op errorfs.Op) error {
	sync := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
	if sync || (op.Kind.ReadOrWrite() == errorfs.OpIsWrite && c.sampleWrite()) {
		c.capture(fmt.Sprintf("before operation %d on %s", op.Kind, op.Path), true)
	}
	return nil
}

func (c *crashRecorder) String() string { return "crashRecorder" }

func (c *crashRecorder) sampleWrite() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.everyWrite || c.rng.IntN(12) == 0
}

func (c *crashRecorder) capture(where string, wanted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.enabled || !wanted {
		return
	}

	// When pebble opens, it creates a manifest, then a marker file that points at the manifest, and
	// only then syncs the directory. pebble assumes that a crash cannot keep the marker and lose
	// the manifest, but a 50% image could do that. So until the first acknowledged push, and while
	// allOrNothing returns true, an image keeps 0% or 100% of the unsynced data.
	partial := min(1, len(c.acks))
	if c.allOrNothing != nil && c.allOrNothing() {
		partial = 0
	}
	percent := []int{0, 100, 0, 50}[c.rng.IntN(2+2*partial)]
	image := crashImage{name: fmt.Sprintf("crash %d, keeping %d%% of unsynced data: %s", len(c.images), percent, where)}

	// Copy the acks before the disks, so that every push in image.acks was acknowledged before the
	// simulated crash.
	image.acks = slices.Clone(c.acks)
	image.disk = c.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: c.rng})
	image.wal = c.wal.CrashClone(percent, c.rng, nil)
	c.images = append(c.images, image)
}

func (c *crashRecorder) recordAck(a ackedPush) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks = append(c.acks, a)
}

func memoryOptions(disk vfs.FS, wal *crashwal.FS, fatal func(error)) Options {
	return Options{
		Dir: "/data", NodeID: 1, Now: time.Now, Log: zerolog.Nop(), FS: disk, Fatal: fatal, SealBytes: 8 << 10,
		TrailingLogBytes: -1,
		OpenStore: func(string) (raftlog.Store, error) {
			return raftlog.OpenWAL(crashwal.Dir, wal, wal.Meta(), crashWALFileBytes, zerolog.Nop())
		},
	}
}

func TestAcknowledgedPushesSurvivePowerLoss(t *testing.T) {
	t.Parallel()
	c := newCrashRecorder(testSeed(t))
	b := startBroker(t, memoryOptions(errorfs.Wrap(c.disk, c), c.wal, func(err error) { t.Error("fatal:", err) }))

	const callers, pushes = 4, 25
	var group errgroup.Group
	for w := range callers {
		group.Go(func() error { return pushWorker(t.Context(), b, c, w, pushes) })
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}

	c.mu.Lock()
	c.enabled = false
	images := c.images
	c.mu.Unlock()
	t.Logf("%d pushes acknowledged, %d crash images", len(c.acks), len(images))
	if len(images) < 100 || len(c.acks) != callers*pushes {
		t.Errorf("setup: only %d crash images and %d acknowledged pushes", len(images), len(c.acks))
	}

	images = slices.DeleteFunc(images, func(crashImage) bool { return c.rng.IntN(rounds.Of(1, 10)) != 0 })
	var check errgroup.Group
	check.SetLimit(4)
	for _, image := range images {
		check.Go(func() error {
			if err := verifyCrashImage(image); err != nil {
				t.Errorf("%s: %v", image.name, err)
			}
			return nil
		})
	}
	if err := check.Wait(); err != nil {
		t.Fatal(err)
	}
}

// pushWorker pushes records that no other worker has, and sometimes flushes or takes a snapshot.
func pushWorker(ctx context.Context, b *Broker, c *crashRecorder, w, pushes int) error {
	for i := range pushes {
		a := ackedPush{
			queue:     fmt.Sprintf("q%d", (w+i)%crashQueues),
			partition: fmt.Sprintf("p%d", i%crashPartitions),
			first:     uint64(w*1_000_000 + i*100),
			count:     1 + i%5,
		}
		r, err := push(ctx, b, a.queue, a.partition, a.first, a.count, 300)
		if err != nil {
			return err
		}

		a.ts, a.base = r.TS, r.Appends[0].Base
		c.recordAck(a)
		if w == 0 && i%6 == 5 {
			if err := []func() error{b.flush, b.takeSnapshot}[i/6%2](); err != nil {
				return err
			}
		}
	}
	return nil
}

// verifyCrashImage opens a broker on a crash image and checks that nothing acknowledged is missing.
func verifyCrashImage(image crashImage) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	fatal := make(chan error, 1)
	opts := memoryOptions(image.disk, image.wal, func(err error) {
		select {
		case fatal <- err:
		default:
		}
	})
	var lines lockedBuffer
	opts.Log = zerolog.New(&lines)

	b, err := New(opts)
	if err != nil {
		return err
	}
	if err := b.Open(ctx); err != nil {
		return fmt.Errorf("open: %w", err)
	}
	if strings.Contains(lines.String(), "ignoring corrupt snapshot") {
		return fmt.Errorf("crash left an incomplete snapshot: %s", lines.String())
	}
	defer func() {
		if closeErr := b.Close(); err == nil {
			err = closeErr
		}
	}()

	stored, err := readAll(ctx, b)
	if err != nil {
		return err
	}
	for _, a := range image.acks {
		if got, ok := stored[a.first]; !ok {
			return fmt.Errorf("an acknowledged push is lost: first ID %d, %d records, timestamp %d",
				a.first, a.count, a.ts)
		} else if got != a {
			return fmt.Errorf("push acknowledged as %+v is stored as %+v", a, got)
		}
	}

	if _, err := push(ctx, b, "q0", "p0", 99_000_000, 1, 10); err != nil {
		return fmt.Errorf("push after recovery: %w", err)
	}
	select {
	case err := <-fatal:
		return fmt.Errorf("fatal: %w", err)
	default:
		return nil
	}
}

// readAll reads every record of every queue as the sink does, and checks what holds for any log:
// timestamps increase within a queue and no two pushes share one, offsets have no gap, and every
// payload matches its ID.
func readAll(ctx context.Context, b *Broker) (map[uint64]ackedPush, error) {
	stored := make(map[uint64]ackedPush)
	timestamps := make(map[record.Micros]bool)
	log := b.Log(record.DefaultTenant)

	for _, q := range b.Queues(record.DefaultTenant, "lake").List() {
		var hs []record.Header
		for h, err := range log.Headers(ctx, q.ID, record.Beginning, 1<<62) {
			if err != nil {
				return nil, fmt.Errorf("headers of %s: %w", q.Name, err)
			}
			if n := len(hs); timestamps[h.TS] || (n > 0 && h.TS <= hs[n-1].TS) {
				return nil, fmt.Errorf("headers of %s: timestamp %d is out of order or duplicated", q.Name, h.TS)
			}
			timestamps[h.TS] = true
			hs = append(hs, h)
		}

		next := make(map[record.PartitionID]int64)
		list := segment.NewListing(q.ID, hs)
		err := log.Bodies(ctx, &list, list.Appends, func(_ int, body record.Body) error {
			a, err := readAppend(body)
			a.queue = q.Name
			if h := body.Header(); err == nil && h.Base != next[h.Partition] {
				err = fmt.Errorf("an append begins at offset %d, expected %d", h.Base, next[h.Partition])
			}
			next[body.Header().Partition] = a.base + int64(a.count)
			stored[a.first] = a
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("bodies of %s: %w", q.Name, err)
		}

		if err := addPartitionNames(b, q.ID, hs, stored); err != nil {
			return nil, err
		}
	}

	// List has no error: it is empty if the state has failed, which a background read can cause.
	return stored, b.State().Read(func(*state.Reader) error { return nil })
}

func readAppend(body record.Body) (ackedPush, error) {
	h := body.Header()
	a := ackedPush{ts: h.TS, base: h.Base, count: int(h.Count)}
	i := uint64(0)
	for r, err := range body.Records() {
		if err != nil {
			return a, err
		}

		var n uint64
		if _, err := fmt.Sscanf(string(r.TxID), "tx-%d", &n); err != nil {
			return a, fmt.Errorf("transaction id %q: %w", r.TxID, err)
		}
		if i == 0 {
			a.first = n
		}

		payloadOK := bytes.Equal(r.Payload, testMessage(n, 300).Payload) ||
			bytes.Equal(r.Payload, testMessage(n, 10).Payload)
		if n != a.first+i || r.Offset != h.Base+int64(i) || !payloadOK {
			return a, fmt.Errorf("record %d of push %d at offset %d is %q %q", i, a.first, r.Offset, r.TxID, r.Payload)
		}
		i++
	}

	if i != uint64(h.Count) {
		return a, fmt.Errorf("append of %d records gave %d", h.Count, i)
	}
	return a, nil
}

// addPartitionNames fills in the partition name of each push in stored. It matches pushes and
// headers by their timestamps.
func addPartitionNames(b *Broker, q record.QueueID, hs []record.Header, stored map[uint64]ackedPush) error {
	byTimestamp := make(map[record.Micros]string)
	list := segment.NewListing(q, hs)
	if err := (&tenantLog{state: b.State()}).fillPartitionNames(q, list.Partitions); err != nil {
		return err
	}
	for i, h := range hs {
		byTimestamp[h.TS] = list.Partitions[list.Appends[i].Partition].Name
	}
	for first, a := range stored {
		if name, ok := byTimestamp[a.ts]; ok {
			a.partition = name
			stored[first] = a
		}
	}
	return nil
}

func (c *crashRecorder) captureEveryWrite(each bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.enabled, c.everyWrite = each, each
}

func (c *crashRecorder) verifyImages(t *testing.T, minimum int) {
	t.Helper()
	t.Logf("%d crash images", len(c.images))
	if len(c.images) < minimum {
		t.Errorf("setup: only %d crash images", len(c.images))
	}

	var check errgroup.Group
	check.SetLimit(4)
	for _, image := range rounds.Every(5, c.images) {
		check.Go(func() error {
			// Also check a second copy whose state directory is deleted. The broker must rebuild
			// the state from the snapshot and the raft log.
			lost := image
			lost.disk, lost.wal = image.disk.CrashClone(vfs.CrashCloneCfg{}), image.wal.CrashClone(0, nil, nil)
			if err := verifyCrashImage(image); err != nil {
				t.Errorf("%s: %v", image.name, err)
			}

			err := lost.disk.RemoveAll("/data/" + datadir.StateDir)
			if err == nil {
				err = verifyCrashImage(lost)
			}
			if err != nil {
				t.Errorf("%s, without the state: %v", image.name, err)
			}
			return nil
		})
	}
	if err := check.Wait(); err != nil {
		t.Fatal(err)
	}
}
