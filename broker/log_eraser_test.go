package broker

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// eraseFixture has the queue "q", which the sink "lake" mirrors. The test plays the part of the sink.
type eraseFixture struct {
	*sinkFixture
	windows uint64
}

func newEraseFixture(t *testing.T) *eraseFixture {
	f := &eraseFixture{sinkFixture: newSinkFixture(t)}
	f.register("lake", "earliest")
	return f
}

func (f *eraseFixture) eraser() sinkstate.LogEraser { return f.b.LogEraser("lake") }

func (f *eraseFixture) read(fn func(r *state.Reader, id record.QueueID)) {
	must(f.t, f.b.state.Read(func(r *state.Reader) error {
		q, _ := r.Queue(record.DefaultTenant, "q")
		fn(r, q.ID)
		return nil
	}))
}

func (f *eraseFixture) partition(name string) (p state.Partition) {
	f.read(func(r *state.Reader, id record.QueueID) { p, _ = r.Partition(id, name) })
	return p
}

// add pushes records, and returns their names.
func (f *eraseFixture) add(partition string, count int) record.Runs {
	mustPush(f.t, f.b, "q", partition, f.pushed, count)
	f.pushed += uint64(count)
	p := f.partition(partition)
	return record.Runs{{Partition: partition, TS: p.Last, From: p.Next - int64(count), To: p.Next - 1}}
}

// mirror commits everything that was pushed so far.
func (f *eraseFixture) mirror() {
	f.windows++
	series := sinkapi.Series{Location: sinkapi.Location{Lake: "s3://lake/queen"}, First: 1}
	value, err := sinkapi.Pointer{K: f.windows, End: f.b.state.Now() + 1, Series: series}.Encode()
	must(f.t, err)
	f.put("s3:lake:q:start", `{"start":"earliest"}`)
	f.put("s3:lake:q:committed", "%s", value)
}

func (f *eraseFixture) configure(options ...command.Option) {
	c := command.Configure{Tenant: record.DefaultTenant, Queue: "q", Options: options}
	f.propose(command.KindConfigure, c.Append(nil))
}

// begin stores the entry of a running erasure.
func (f *eraseFixture) begin(cutoff record.Micros, failure *sinkstate.SkippedFile) {
	progress := sinkstate.ErasureProgress{State: sinkstate.ErasureRunning, Failure: failure}
	value, err := sinkapi.MarshalEntry(sinkstate.Erasure{
		ErasureProgress: progress, Queue: "q", Sink: "lake", Cutoff: cutoff,
	})
	must(f.t, err)
	f.put(sinkstate.ErasureKey("q"), "%s", value)
}

func (f *eraseFixture) erase(named record.Runs) int64 {
	f.t.Helper()
	f.begin(named[len(named)-1].TS+1, nil)
	letters, err := f.eraser().Erase(f.t.Context(), "q", named)
	must(f.t, err)
	return letters
}

func (f *eraseFixture) inspect(named record.Runs, lakeFrom record.Micros) error {
	_, err := f.eraser().Inspect(f.t.Context(), "q", named, lakeFrom, true)
	return err
}

// pop pops from the partition "0". Without a lease, it completes the messages.
func (f *eraseFixture) pop(pop consume.Pop) {
	pop.Partitions = 1
	c := command.Pop{Tenant: record.DefaultTenant, Queue: "q", Partition: "0", Pop: pop}
	f.propose(command.KindPop, c.Append(nil))
}

func (f *eraseFixture) ack(group string, acks ...consume.Ack) {
	cursor := command.CursorAcks{Group: group, Partition: f.partition("0").ID, Acks: acks}
	c := command.Ack{Tenant: record.DefaultTenant, Cursors: []command.CursorAcks{cursor}}
	f.propose(command.KindAck, c.Append(nil))
}

// giveUp turns the next messages of a group into dead letters.
func (f *eraseFixture) giveUp(group string, from, count int) {
	f.pop(consume.Pop{Group: group, Batch: count, Lease: consume.LeaseID{1, group[0]}})
	var acks []consume.Ack
	for i := range count {
		acks = append(acks, consume.Ack{Offset: int64(from + i), Status: consume.DeadLetter})
	}
	f.ack(group, acks...)
}

func (f *eraseFixture) commitOffset(group string, partition int32, offset int64) {
	var key string
	f.read(func(_ *state.Reader, id record.QueueID) {
		key = kafkastore.Subscription{Queue: id, Group: group}.At(partition).Key()
	})
	value := fmt.Appendf(nil, `{"offset":%d}`, offset)
	put := kv.Op{Kind: kv.Put, NS: kafkastore.Namespace, Key: key, Value: value, Forever: true}
	f.propose(command.KindKV, command.KV{Tenant: record.DefaultTenant, Ops: []kv.Op{put}}.Append(nil))
}

func expectRefusal(t *testing.T, err error, texts ...string) {
	t.Helper()
	refusal, refused := errors.AsType[sinkstate.Refusal](err)
	for _, text := range texts {
		if !refused || !strings.Contains(string(refusal), text) {
			t.Fatalf("got %v, want a refusal with %q", err, text)
		}
	}
}

var pauseOption = command.Option{Number: command.OptSinkEnabled, Type: command.TypeBool}

func TestErasureIsRefusedWhereItCannotWork(t *testing.T) {
	for want, prepare := range map[string]func(*eraseFixture){
		"does not exist": func(f *eraseFixture) { f.delete() },
		"is paused":      func(f *eraseFixture) { f.configure(pauseOption) },
		"mirrored again": func(f *eraseFixture) {
			_, err := f.b.Remirror(f.t.Context(), record.DefaultTenant, protocol.RemirrorRequest{Queue: "q"})
			must(f.t, err)
		},
		"second sink": func(f *eraseFixture) {
			spec := sinkapi.SinkSpec{Name: "other", Lake: "s3://other/queen", All: true, Start: "earliest"}
			must(f.t, f.b.RegisterSink(f.t.Context(), record.DefaultTenant, spec))
		},
		"left a window": func(f *eraseFixture) {
			f.put("s3:old:q:start", `{"start":"earliest"}`)
			f.put("s3:old:q:intent", `{"k":1,"tStart":0,"tEnd":%d}`, f.b.state.Now())
		},
		"sink is unconfirmed": func(f *eraseFixture) { f.put("takeover:lake", `{"lake":"s3://lake/queen"}`) },
		"finish the move":     func(f *eraseFixture) { f.put("settings:a", `{"name":"lake","lake":"s3://new/queen"}`) },
	} {
		t.Run(want, func(t *testing.T) {
			f := newEraseFixture(t)
			f.add("0", 1)
			expectRefusal(t, f.eraser().CheckErasable(t.Context(), "q"), "no committed window")
			f.mirror()
			must(t, f.eraser().CheckErasable(t.Context(), "q"))

			prepare(f)
			expectRefusal(t, f.eraser().CheckErasable(t.Context(), "q"), want)
		})
	}
}

func TestCutoffHasNoEffectBeforeVersion12(t *testing.T) {
	f := &eraseFixture{sinkFixture: &sinkFixture{t: t, clock: &manualClock{start: time.Now()}}}
	opts := f.clock.options(t, t.TempDir())
	opts.maxClusterVersion = command.Version11
	f.b = startBroker(t, opts)
	f.register("lake", "earliest")
	named := f.add("p", 2)
	f.mirror()

	expectRefusal(t, f.eraser().CheckErasable(t.Context(), "q"), "version 12")
	f.begin(named[0].TS+1, nil)
	f.propose(command.KindRetain, command.NewRetain([]record.QueueID{1}).Append(nil))
	f.expect("lake", 2, "[]")
}

func TestInspectCountsWhatLeavesTheLog(t *testing.T) {
	f := newEraseFixture(t)
	f.add("0", 2)
	inLake := f.add("1", 3)
	named := f.add("0", 4)
	named[0].From++
	f.add("0", 5)
	f.mirror()
	expectRefusal(t, f.inspect(f.add("0", 1), 0), "queen sink flush")

	impact, err := f.eraser().Inspect(t.Context(), "q", named, inLake[0].TS, false)
	expectRefusal(t, err, "still has 3 of", "never leave", "9 records", "except for 2")
	if want := (sinkstate.LogImpact{Named: 3, Leaving: 9, NotInLake: 2}); impact != want {
		t.Errorf("got %+v, want %+v", impact, want)
	}

	f.configure(intOption(command.OptMaxWaitTimeSeconds, 3600))
	impact, err = f.eraser().Inspect(t.Context(), "q", named, 0, false)
	expectRefusal(t, err, "Retention removes them by")
	if impact.RetainedUntil != named[0].TS.Add(time.Hour) {
		t.Errorf("got %+v", impact)
	}

	f.erase(named)
	earlierQueue := record.Runs{{Partition: "0", TS: 1, From: 7, To: 7}}
	if impact, err = f.eraser().Inspect(t.Context(), "q", earlierQueue.Union(named), 0, false); impact.Named != 0 {
		t.Errorf("got %+v after the erasure", impact)
	}
	must(t, err)
	if first, second := f.partition("0"), f.partition("1"); first.Start != 6 || second.Start != 3 {
		t.Errorf("the partitions start at %d and %d, want 6 and 3", first.Start, second.Start)
	}
}

func TestCutoffRemovesOnlyMirroredRecords(t *testing.T) {
	f := newEraseFixture(t)
	f.add("p", 2)
	f.mirror()
	named := f.add("p", 3)
	f.add("p", 4)

	f.begin(named[0].TS+1, nil)
	if _, err := f.eraser().Erase(t.Context(), "q", named); err == nil {
		t.Error("the erasure has succeeded before its records were mirrored")
	}
	f.expect("lake", 7, "[]")

	f.mirror()
	must(t, f.b.enforceRetention(t.Context()))
	f.restart()
	f.expect("lake", 4, "[]")
}

func TestEraseTakesSeveralCommandsForManyAppends(t *testing.T) {
	f := newEraseFixture(t)
	c := command.Push{Tenant: record.DefaultTenant, Queues: []command.PushQueue{{Name: "q"}}}
	for n := range uint64(command.DefaultMaxAppends + 1000) {
		block := segment.AppendMessage(nil, testMessage(n, 1))
		c.Appends = append(c.Appends, command.PushAppend{Partition: fmt.Sprint(n % 500), Count: 1, Block: block})
		if len(c.Appends) == 500 {
			f.propose(command.KindPush, c.Append(nil))
			c.Appends = nil
		}
	}
	named := f.add("p", 1)
	f.mirror()
	f.erase(named)
	f.expect("lake", 0, "[]")
}

func TestEraseSucceedsAfterAPauseOrADelete(t *testing.T) {
	f := newEraseFixture(t)
	named := f.add("p", 2)
	f.mirror()
	f.add("p", 1)
	f.configure(pauseOption)
	f.erase(named)
	f.expect("lake", 1, "[]")

	f.delete()
	f.erase(named)
	f.add("p", 3)
	f.erase(named)
	if p := f.partition("p"); p.Start != 0 {
		t.Errorf("a new queue with the same name starts at %d", p.Start)
	}
}

func TestErasureWaitsForGroupsAndIsNoMiss(t *testing.T) {
	f := newEraseFixture(t)
	f.add("0", 3)
	named := f.add("0", 2)
	f.pop(consume.Pop{Group: "late", Start: consume.FromNow, Batch: 1})
	f.pop(consume.Pop{Group: "idle", Batch: 3})
	f.pop(consume.Pop{Group: "leased", Batch: 5, Lease: consume.LeaseID{1}})
	f.pop(consume.Pop{Group: "slow", Batch: 1})
	f.mirror()

	expectRefusal(t, f.inspect(named, 0), `group "leased" would miss 3 records`, "1 more group")
	f.ack("leased", consume.Ack{Offset: 2})
	expectRefusal(t, f.inspect(named, 0), `group "slow" would miss 2 records`, "queen group seek slow --queue q --to 2")
	f.pop(consume.Pop{Group: "slow", Batch: 2})
	must(t, f.inspect(named, 0))

	f.erase(named)
	f.ack("leased", consume.Ack{Offset: 3, Status: consume.DeadLetter})
	f.read(func(r *state.Reader, id record.QueueID) {
		if groups, _ := r.MissedSince(0, 10); len(groups) > 0 || r.Consumers(id).NumDeadLetters() > 0 {
			t.Errorf("missed: %+v; dead letters: %d", groups, r.Consumers(id).NumDeadLetters())
		}
	})
}

func TestConflatingGroupNeedsOnlyTheNewestRecord(t *testing.T) {
	f := newEraseFixture(t)
	f.add("0", 1)
	f.pop(consume.Pop{Group: "g", Conflation: true, Batch: 1})
	f.add("0", 3)
	named := f.add("1", 1)
	f.mirror()

	expectRefusal(t, f.inspect(named, 0), "would miss 1 record of")
	f.add("0", 1)
	must(t, f.inspect(named, 0))
}

func TestAddressedRecordHoldsUpOnlyItsGroup(t *testing.T) {
	f := newEraseFixture(t)
	f.add("0", 1)
	f.giveUp("addressee", 0, 1)
	f.pop(consume.Pop{Group: "other", Batch: 1})
	named := f.add("0", 1)

	var letters []consume.Letter
	f.read(func(r *state.Reader, id record.QueueID) {
		letters, _ = consume.ListLetters(r.Entries(), consume.LetterID{Queue: id, Sequence: 1 << 62}, 1)
	})
	f.propose(command.KindTransaction, command.Transaction{
		Tenant: record.DefaultTenant, Push: pushBody("q", "0", 100, 1, 10),
		DeadLetters: []consume.LetterID{letters[0].ID}, Addressee: "addressee",
	}.Append(nil))
	named = named.Union(f.add("0", 1))
	f.mirror()

	expectRefusal(t, f.inspect(named, 0), `group "addressee" would miss 1 record of`)
	f.pop(consume.Pop{Group: "addressee", Batch: 2})
	must(t, f.inspect(named, 0))
}

func TestErasureLeavesNoKafkaGroupOutOfRange(t *testing.T) {
	f := newEraseFixture(t)
	f.add("1", 2)
	good := f.add("0", 3)
	named := f.add("0", 2)
	f.add("0", 1)
	f.mirror()

	f.commitOffset("k", 0, 1)
	expectRefusal(t, f.inspect(named, 0), `Kafka group "k" would miss 4 records`, "1 partition where it has no offset")
	f.commitOffset("k", 1, 2)
	f.commitOffset("k", 0, 3)
	expectRefusal(t, f.inspect(named, 0), "out of range", `printf 'q,%s\n' 0,5 >skip.csv`)
	f.commitOffset("k", 0, 5)
	must(t, f.inspect(named, 0))

	f.commitOffset("k", 0, 1)
	f.configure(intOption(command.OptSinkHistoryDays, 1))
	must(t, f.inspect(named, good[0].TS))
	expectRefusal(t, f.inspect(named, named[0].TS), "would miss 2 records", " 0,3 >skip.csv")
}

func TestEraseDeletesOnlyTheDeadLettersOfNamedRecords(t *testing.T) {
	f := newEraseFixture(t)
	const records = letterPageSize + 10
	all := f.add("0", records)
	f.giveUp("a", 0, records)
	f.giveUp("b", 0, records)
	f.mirror()

	ts := all[0].TS
	named := record.Runs{
		{Partition: "0", TS: ts - 1, From: 0, To: 0},
		{Partition: "0", TS: ts, From: 1, To: records - 2},
		{Partition: "1", TS: ts, From: records - 1, To: records - 1},
	}
	if first, second := f.erase(named), f.erase(named); first != 2*(records-2) || second != 0 {
		t.Errorf("deleted %d and then %d dead letters", first, second)
	}
	f.read(func(r *state.Reader, id record.QueueID) {
		if left := r.Consumers(id).NumDeadLetters(); left != 4 {
			t.Errorf("%d dead letters are left, want 4", left)
		}
	})
}

func TestRemirrorAndMoveWaitForAnErasureUnlessItHasFailed(t *testing.T) {
	f := newEraseFixture(t)
	f.add("0", 1)
	f.mirror()
	f.begin(0, nil)
	f.put("settings:a", `{"name":"lake","lake":"s3://new/queen"}`)
	ctx, tenant := t.Context(), record.DefaultTenant

	_, err := f.b.Remirror(ctx, tenant, protocol.RemirrorRequest{Queue: "q", DryRun: true})
	expectRefusal(t, err, "being erased", "queen status")
	_, err = f.b.MoveSink(ctx, protocol.MoveRequest{Mode: protocol.MoveContinue, DryRun: true})
	expectRefusal(t, err, "being erased")

	rewind := command.Rewind{Tenant: tenant, Sink: "lake", Queue: "q"}
	expectRefusal(t, refusalOf(f.b.Propose(ctx, command.KindRewind, rewind.Append(nil))), "being erased")
	_, sink, err := f.b.findSink(ctx, tenant, "lake")
	must(t, err)
	err = f.b.rebind(ctx, tenant, sink, "lake", sinkapi.Location{Lake: "s3://new/queen"}, true)
	expectRefusal(t, err, "being erased")

	f.begin(0, &sinkstate.SkippedFile{Key: "k", Reason: "it is archived"})
	_, err = f.b.MoveSink(ctx, protocol.MoveRequest{Mode: protocol.MoveAgain})
	must(t, err)
}
