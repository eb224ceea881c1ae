package state_test

import (
	"fmt"
	"math"
	"path"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/google/go-cmp/cmp"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

func deleteCmd(queue string) command.Command {
	return command.Command{Kind: command.KindDelete, Body: command.Delete{Tenant: tenantOne, Queue: queue}.Append(nil)}
}

// deleteAtOnceCmd returns a delete that leaves no work to retain commands.
func deleteAtOnceCmd(queue string) command.Command {
	d := command.Delete{Tenant: tenantOne, Queue: queue, MaxAppends: math.MaxInt64}
	return command.Command{Kind: command.KindDelete, Body: d.Append(nil)}
}

func putSinkDoc(queue, name, value string) command.Command {
	return kvCmd(kv.Op{
		Kind: kv.Put, NS: state.SinkNamespace, Key: "s3:s:" + queue + ":" + name, Value: []byte(value), Forever: true,
	})
}

// countingFS is a disk that counts the bytes read from index files.
type countingFS struct {
	vfs.FS
	read *atomic.Int64
}

type countingFile struct {
	vfs.File
	read *atomic.Int64
}

func (c countingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := c.FS.Open(name, opts...)
	if err != nil || path.Ext(name) != ".idx" {
		return f, err
	}
	return countingFile{f, c.read}, nil
}

func (f countingFile) ReadAt(b []byte, at int64) (int, error) {
	f.read.Add(int64(len(b)))
	return f.File.ReadAt(b, at)
}

// newIndexCountingNode returns a node, and a counter of the bytes that the node reads from index
// files.
func newIndexCountingNode(t *testing.T) (*node, *atomic.Int64) {
	var read atomic.Int64
	segments, err := segment.Open(segment.Options{
		FS: countingFS{vfs.NewMem(), &read}, Dir: "segments", SealBytes: 1 << 20, Generation: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Segments: segments, Fatal: func(err error) {
		t.Errorf("fatal: %v", err)
	}})
	if err != nil {
		t.Fatal(err)
	}
	n := &node{t: t, segments: segments, State: s}
	t.Cleanup(n.close)
	return n, &read
}

// TestDeleteReportsUnreadRecordsCheaply deletes a queue while a sink has read almost none of its
// records. The delete must report exactly the lost records. It must not read most of the index
// files, because every push waits for the delete.
func TestDeleteReportsUnreadRecordsCheaply(t *testing.T) {
	const appends, inEntry = 40_000, 1000
	n, read := newIndexCountingNode(t)
	next := uint32(0)
	push := func(partition string) command.Command {
		return pushCmd(&next, 1, item{queue: "q", partition: partition, messages: []string{"=x"}})
	}

	n.apply(1, bootstrapCmd([16]byte{1}), registerCmd("s"))
	n.apply(1, push("busy"), push("seldom"), push("silent"))
	n.apply(1, putSinkDoc("q", "start", fmt.Sprintf(`{"start":"latest","t":%d,"wait":0}`, n.Now()+1)))
	for range appends / inEntry {
		var pushes []command.Command
		for range inEntry {
			pushes = append(pushes, push("busy"))
		}
		n.apply(1, pushes...)
	}
	n.apply(1, push("seldom"), push("new"))

	read.Store(0)
	out := n.apply(1, deleteCmd("q"))[0].(*state.DeleteResult)
	if got := read.Load(); got > appends*48/4 {
		t.Errorf("%d bytes of index files were read for %d appends", got, appends)
	}

	want := state.RetainResult{
		{Queue: "q", Records: appends + 2, Lost: []state.LostCount{{Sink: "s", Records: appends + 2}}},
	}
	if diff := cmp.Diff(want, out.RetainResult); diff != "" {
		t.Error(diff)
	}

	n.read(func(r *state.Reader) {
		if total := r.Losses(tenantOne, "s", "q").Records; total != appends+2 {
			t.Errorf("%d lost records", total)
		}
		lost, err := readLostRanges(r, tenantOne, "s", "q", 1<<60)
		want := []record.Range{
			{Partition: "busy", From: 1, To: appends}, {Partition: "new", From: 0, To: 0},
			{Partition: "seldom", From: 1, To: 1},
		}
		if diff := cmp.Diff(want, lost); err != nil || diff != "" {
			t.Error(err, diff)
		}
	})
}

// TestDeleteOfManyPartitionsReadsFewBlocks checks that a delete does not reread pebble's blocks for
// each partition when it looks for earlier losses.
func TestDeleteOfManyPartitionsReadsFewBlocks(t *testing.T) {
	const partitions = 20_000
	n, next := newNode(t), uint32(0)
	n.apply(1, bootstrapCmd([16]byte{1}), registerCmd("s"), startCmd("s"))
	var items []item
	for p := range partitions {
		items = append(items, item{queue: "q", partition: fmt.Sprint(p), messages: []string{"=x"}})
	}
	n.apply(1, pushCmd(&next, 1, items...))
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}

	before := n.BlocksRead()
	out := n.apply(1, deleteAtOnceCmd("q"))[0].(*state.DeleteResult)
	if len(out.RetainResult) != 1 || len(out.RetainResult[0].Lost) != 1 ||
		out.RetainResult[0].Lost[0].Records != partitions {
		t.Errorf("lost %+v, want a record of each partition", out.RetainResult)
	}
	if got := n.BlocksRead() - before; got > partitions/4 {
		t.Errorf("%d blocks were read for %d partitions", got, partitions)
	}
}

func TestCommitReleasesTheWindowOfADeletedQueueWithoutReadingIt(t *testing.T) {
	n, read := newIndexCountingNode(t)
	next := uint32(0)
	n.apply(1, bootstrapCmd([16]byte{1}), registerCmd("s", "behind"), startCmd("s"), startCmd("behind"))
	for range 20 { // enough to fill a segment, so that its index is written to a file
		n.apply(1, pushToEach(&next, 0, 1000))
	}
	end := n.Now() + 1
	n.apply(1, intentCmd(1, end), deleteCmd("q"))
	read.Store(0)
	n.apply(1, pointerCmd(1, end))
	n.read(func(r *state.Reader) {
		if kept := r.HiddenQueueIDs(tenantOne); len(kept) > 0 || read.Load() > 0 {
			t.Errorf("the queues %v are kept, and %d bytes of index files were read", kept, read.Load())
		}
	})
}

func TestLosslessDeleteKeepsAQueueThatASinkHasNotRead(t *testing.T) {
	n, next := newNode(t), uint32(0)
	lossless := command.Command{
		Kind: command.KindDelete, Body: command.Delete{Tenant: tenantOne, Queue: "q", IfLossless: true}.Append(nil),
	}
	push := func() command.Command { return pushToEach(&next, 0, 1) }

	check := func(what string, want state.DeleteResult, commands ...command.Command) {
		t.Helper()
		got := n.apply(1, append(commands, lossless)...)[len(commands)].(*state.DeleteResult)
		if diff := cmp.Diff(want, *got); diff != "" {
			t.Errorf("%s:\n%s", what, diff)
		}
		n.read(func(r *state.Reader) {
			_, exists := r.Queue(tenantOne, "q")
			if lost := r.Losses(tenantOne, "s", "q").Records; exists == want.Existed || lost > 0 {
				t.Errorf("%s: the queue exists: %v, and %d records are lost", what, exists, lost)
			}
		})
	}

	kept, deleted := state.DeleteResult{KeptFor: "s"}, state.DeleteResult{Existed: true}
	n.apply(1, bootstrapCmd([16]byte{1}))
	check("without a sink", deleted, push())
	check("before the sink has started", kept, registerCmd("s"), push())

	end := n.Now() + 1
	n.apply(1, startCmd("s"), intentCmd(1, end), pointerCmd(1, end))
	check("a push in the same entry", kept, push())

	end = n.Now() + 1
	deleted.HasLake = true
	check("an open window has all records", deleted, intentCmd(2, end))
	check("a new queue with the name", kept, pointerCmd(2, end), push())
	end = n.Now() + 1
	check("the lake has all records", deleted, intentCmd(3, end), pointerCmd(3, end))
}

// A restart replays the deletes of earlier builds, which must have the effect that they had then.
func TestOnlyANewDeleteCountsTheRecordsOfAMirroredCompactedTopic(t *testing.T) {
	for counts, want := range map[bool]state.DeleteResult{
		true: {KeptFor: "s", Paused: true},
		// Removed, but not lost.
		false: {Existed: true, HasLake: true, RetainResult: state.RetainResult{{Queue: "q", Records: 1}}},
	} {
		n, next := newNode(t), uint32(0)
		bootstrap := command.Bootstrap{ClusterID: [16]byte{1}, Version: command.Version9}
		n.apply(1, command.Command{Kind: command.KindBootstrap, Body: bootstrap.Append(nil)})
		n.apply(1, registerCmd("s"), pushToEach(&next, 0, 1))
		end := n.Now() + 1
		n.apply(1, startCmd("s"), intentCmd(1, end), pointerCmd(1, end))

		pause := command.Configure{
			Tenant: tenantOne, Queue: "q", Mode: command.Merge,
			Options: []command.Option{{Number: command.OptSinkEnabled, Type: command.TypeBool}},
			Topic:   &command.TopicChange{Topic: command.Topic{Partitions: 1, KeepsAll: true}},
		}
		n.read(func(r *state.Reader) { pause.Topic.IfVersion = r.Queues(tenantOne)[0].Version })
		n.apply(1, command.Command{Kind: command.KindConfigure, Body: pause.Append(nil)}, pushToEach(&next, 0, 1))

		d := command.Delete{Tenant: tenantOne, Queue: "q", IfLossless: true, CountsMirroredTopic: counts}
		got := n.apply(1, command.Command{Kind: command.KindDelete, Body: d.Append(nil)})[0].(*state.DeleteResult)
		if diff := cmp.Diff(want, *got); diff != "" {
			t.Errorf("CountsMirroredTopic=%t:\n%s", counts, diff)
		}
	}
}
