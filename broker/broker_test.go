package broker

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestRestartKeepsEverything(t *testing.T) {
	dir := t.TempDir()
	b := startBroker(t, diskOptions(t, dir))
	first := mustPush(t, b, "orders", "a", 0, 3)
	second := mustPush(t, b, "orders", "b", 3, 2)
	if second.TS <= first.TS {
		t.Errorf("timestamps %d, %d do not increase", first.TS, second.TS)
	}

	clusterID, known := b.State().ClusterID()
	if !known {
		t.Fatal("cluster has no ID")
	}

	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Errorf("second close: %v", err)
	}

	b = startBroker(t, diskOptions(t, dir))
	if again, _ := b.State().ClusterID(); again != clusterID {
		t.Errorf("cluster ID changed from %x to %x", clusterID, again)
	}

	dup := mustPush(t, b, "orders", "a", 0, 3)
	if dup.Appends[0].Base != -1 || len(dup.Appends[0].Duplicates) != 3 {
		t.Errorf("the same records again: %+v", dup.Appends[0])
	}
	if third := mustPush(t, b, "orders", "a", 5, 1); third.Appends[0].Base != 3 || third.TS <= second.TS {
		t.Errorf("offset %d, timestamp %d", third.Appends[0].Base, third.TS)
	}
}

func TestSecondProcessIsRejected(t *testing.T) {
	dir := t.TempDir()
	startBroker(t, diskOptions(t, dir))
	b, err := New(diskOptions(t, dir))
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Open(t.Context()); err == nil || !strings.Contains(err.Error(), dir+" is in use by another process") {
		t.Errorf("second open: %v", err)
	}
}

func TestDataOfTwoClustersIsRejected(t *testing.T) {
	one, two := t.TempDir(), t.TempDir()
	for _, dir := range []string{one, two} {
		b := startBroker(t, diskOptions(t, dir))
		mustPush(t, b, "q", "p", 0, 1)
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.Rename(filepath.Join(one, "FORMAT"), filepath.Join(two, "FORMAT")); err != nil {
		t.Fatal(err)
	}
	b, err := New(diskOptions(t, two))
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Open(t.Context()); err == nil || !strings.Contains(err.Error(), "cluster ID mismatch") {
		t.Errorf("another FORMAT: %v", err)
	}

	// Without its raft log, the state is ahead of the log. Open must fail, because new entries
	// would be skipped as already applied.
	b, err = New(diskOptions(t, one))
	if err != nil {
		t.Fatal(err)
	}

	if err := os.RemoveAll(filepath.Join(one, "raft")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(one, "FORMAT"), mustRead(t, filepath.Join(two, "FORMAT")), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := b.Open(t.Context()); err == nil || !strings.Contains(err.Error(), "the end of the log is lost") {
		t.Errorf("no raft log: %v", err)
	}
}

func mustRead(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// logFixture is a broker with five pushes into one queue, and one into another.
type logFixture struct {
	*Broker
	log        sinkapi.Log
	queue      sinkapi.QueueInfo
	timestamps []record.Micros
}

func newLogFixture(t *testing.T) logFixture {
	t.Helper()
	b := startBroker(t, diskOptions(t, t.TempDir()))
	f := logFixture{Broker: b, log: b.Log(record.DefaultTenant)}
	queues := b.Queues(record.DefaultTenant, "lake")
	if _, ok := queues.Find("a/b"); ok {
		t.Error("found a queue that does not exist")
	}
	for n := range 5 {
		f.timestamps = append(f.timestamps, mustPush(t, b, "a/b", "p"+strconv.Itoa(n%2), uint64(10*n), 2).TS)
	}
	mustPush(t, b, "other", "p", 1000, 1)
	q, ok := queues.Find("a/b")
	if list := queues.List(); !ok || len(list) != 2 || !reflect.DeepEqual(list[0], q) || list[1].Name != "other" {
		t.Fatalf("queues %+v, found %+v", list, q)
	}
	f.queue = q
	return f
}

// put writes a KV entry of the sink "lake" for the queue.
func (f logFixture) put(t *testing.T, name, value string) {
	t.Helper()
	ops := []sinkapi.Op{{Kind: sinkapi.OpPut, Key: "s3:lake:a%2Fb:" + name, Value: []byte(value), Forever: true}}
	r, conflict, err := f.KV(record.DefaultTenant).Batch(t.Context(), ops)
	if err != nil || conflict != nil || !r[0].Applied || r[0].Entry.Version == 0 {
		t.Fatalf("put %s: %+v, %+v, %v", name, r, conflict, err)
	}
}

func micros(m record.Micros) string { return strconv.FormatInt(int64(m), 10) }

func TestChangedQueuesAndHeadersRespectTimeBounds(t *testing.T) {
	f := newLogFixture(t)
	changed, safe, err := f.log.ChangedQueues(t.Context(), f.timestamps[4])
	if err != nil || len(changed) != 2 || safe < f.timestamps[4] || f.log.SafeTime() < safe {
		t.Errorf("changed %v, safe %d, %v", changed, safe, err)
	}
	changed, _, err = f.log.ChangedQueues(t.Context(), f.timestamps[4]+1)
	if err != nil || slices.Contains(changed, f.queue.ID) {
		t.Errorf("queue reported as changed after its last append: %v, %v", changed, err)
	}
	if got := headerTimestamps(t, f.log, f.queue.ID, f.timestamps[1], f.timestamps[3]); !slices.Equal(got,
		f.timestamps[1:3]) {
		t.Errorf("headers [1, 3): %v of %v", got, f.timestamps)
	}
	if got := headerTimestamps(t, f.log, f.queue.ID, record.Beginning, safe+1); !slices.Equal(got, f.timestamps) {
		t.Errorf("all headers: %v of %v", got, f.timestamps)
	}
}

// A listing has exactly the appends between the bounds of its window, and Bodies returns their
// records. Window 1 is [timestamps[1], timestamps[3]), window 2 is [timestamps[3], timestamps[4]].
func TestListingCoversExactlyTheOpenWindow(t *testing.T) {
	f, ctx := newLogFixture(t), t.Context()
	if _, err := f.log.Listing(ctx, f.queue.ID, "lake", 1); !errors.Is(err, sinkapi.ErrNoIntent) {
		t.Errorf("listing without an intent: %v", err)
	}

	f.put(t, "start", `{"start":"latest", "t":`+micros(f.timestamps[1])+`}`)
	f.put(t, "intent", `{"k":1,"tStart":0,"tEnd":`+micros(f.timestamps[3])+`}`)
	list, err := f.log.Listing(ctx, f.queue.ID, "lake", 1)
	if err != nil || list.K != 1 || list.Start != f.timestamps[1] || list.End != f.timestamps[3] ||
		len(list.Appends) != 2 ||
		len(list.Lost) != 0 {
		t.Fatalf("window 1: %+v, %v", list, err)
	}
	if len(list.Partitions) != 2 || list.Partitions[list.Appends[0].Partition].Name != "p1" ||
		list.Partitions[list.Appends[1].Partition].Name != "p0" {
		t.Errorf("partitions %v", list.Partitions)
	}

	var weight int64
	for _, n := range []uint64{10, 11, 20, 21} {
		weight += int64(record.Weight(len("tx-10"), len("p1"), len(testMessage(n, 10).Payload)))
	}
	if list.Queue != f.queue.ID || list.Records != 4 || list.Weight != weight || list.MinTS != f.timestamps[1] ||
		list.MaxTS != f.timestamps[2] {
		t.Errorf("wrong totals: %+v", list)
	}

	if _, err := f.log.Listing(ctx, f.queue.ID, "other sink", 1); !errors.Is(err, sinkapi.ErrNoIntent) {
		t.Errorf("listing for another sink: %v", err)
	}

	f.put(t, "committed", `{"k":1,"tEnd":"`+f.timestamps[3].ISO()+`"}`)
	if _, err := f.log.Listing(ctx, f.queue.ID, "lake", 1); !errors.Is(err, sinkapi.ErrNoIntent) {
		t.Errorf("listing of a committed window: %v", err)
	}

	f.put(t, "intent", `{"k":2,"tStart":0,"tEnd":`+micros(f.timestamps[4]+1)+`}`)
	if list, err = f.log.Listing(ctx, f.queue.ID, "lake", 2); err != nil || list.Start != f.timestamps[3] ||
		len(list.Appends) != 2 {
		t.Fatalf("window 2: %+v, %v", list, err)
	}

	var payloads [][]byte
	err = f.log.Bodies(ctx, &list, list.Appends, func(_ int, body record.Body) error {
		for r, err := range body.Records() {
			if err != nil {
				return err
			}
			payloads = append(payloads, bytes.Clone(r.Payload))
		}
		return nil
	})
	if err != nil || len(payloads) != 4 || !bytes.Equal(payloads[0], testMessage(30, 10).Payload) ||
		!bytes.Equal(payloads[3], testMessage(41, 10).Payload) {
		t.Errorf("bodies %q, %v", payloads, err)
	}
}

func headerTimestamps(
	t *testing.T, log sinkapi.Log, q record.QueueID, from, before record.Micros,
) (timestamps []record.Micros) {
	t.Helper()
	for h, err := range log.Headers(t.Context(), q, from, before) {
		if err != nil {
			t.Fatal(err)
		}
		timestamps = append(timestamps, h.TS)
	}
	return timestamps
}

func TestOtherTenantsSeeNothing(t *testing.T) {
	b := startBroker(t, diskOptions(t, t.TempDir()))
	mustPush(t, b, "orders", "p", 0, 1)
	mine, _ := b.Queues(record.DefaultTenant, "lake").Find("orders")

	for _, tenant := range []record.TenantID{{15: 2}, record.NoTenant} {
		if list := b.Queues(tenant, "lake").List(); len(list) != 0 {
			t.Errorf("%s: queues %v", tenant, list)
		}
		if _, ok := b.Queues(tenant, "lake").Find("orders"); ok {
			t.Errorf("%s: found a queue", tenant)
		}

		log := b.Log(tenant)
		if changed, _, _ := log.ChangedQueues(t.Context(), 0); len(changed) != 0 {
			t.Errorf("%s: changed queues %v", tenant, changed)
		}
		for _, err := range log.Headers(t.Context(), mine.ID, 0, 1<<62) {
			if err == nil {
				t.Errorf("%s: read a header", tenant)
			}
		}

		discard := func(int, record.Body) error { return nil }
		err := log.Bodies(t.Context(), &record.Listing{Queue: mine.ID}, make([]record.Append, 1), discard)
		if err == nil {
			t.Errorf("%s: read a body", tenant)
		}
	}
}

func TestFatalStopsProposals(t *testing.T) {
	opts := diskOptions(t, t.TempDir())
	calls := 0
	opts.Fatal = func(error) { calls++ }
	b := startBroker(t, opts)
	b.fatal(errors.New("disk gone"))
	b.fatal(errors.New("again"))
	if _, err := b.Propose(t.Context(), command.KindTick, nil); !errors.Is(err, raftnode.ErrNoLeader) {
		t.Errorf("propose: %v", err)
	}
	if s := b.Status(); calls != 1 || s.Failure != "disk gone" || s.Ready {
		t.Errorf("Fatal called %d times, status %+v", calls, s)
	}
}

func TestFullDiskRejectsPushes(t *testing.T) {
	opts, disk := reportingOptions(t)
	b := startBroker(t, opts)
	disk.setFree(b, testReserve-1)
	if _, err := push(t.Context(), b, "q", "p", 0, 1, 10); !errors.Is(err, raftlog.ErrDiskFull) {
		t.Errorf("push: %v", err)
	}
	if _, err := b.Propose(t.Context(), command.KindTick, nil); err != nil {
		t.Errorf("tick: %v", err)
	}
	disk.setFree(b, roomyDisk)
	if _, err := push(t.Context(), b, "q", "p", 0, 1, 10); err != nil {
		t.Errorf("push after space was freed: %v", err)
	}
}

func TestFailedOpenLeaksNothing(t *testing.T) {
	b, err := New(diskOptions(t, t.TempDir()))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := b.Open(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Open with a cancelled context: %v", err)
	}
}
