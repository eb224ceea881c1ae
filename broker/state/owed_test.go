package state_test

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// guardFixture is a node with the sink s, and the queue q once something has created it.
type guardFixture struct {
	*node
	next    uint32
	windows int
}

func newGuardFixture(t *testing.T, version int) *guardFixture {
	f := &guardFixture{node: newNode(t)}
	bootstrap := command.Bootstrap{ClusterID: [16]byte{1}, Version: version}
	f.apply(1, command.Command{Kind: command.KindBootstrap, Body: bootstrap.Append(nil)}, registerCmd("s"))
	return f
}

func boolOption(number uint64, value bool) command.Option {
	return command.Option{Number: number, Type: command.TypeBool, Bool: value}
}

func intOption(number uint64, value int64) command.Option {
	return command.Option{Number: number, Type: command.TypeInt, Int: value}
}

func (f *guardFixture) configure(options ...command.Option) {
	f.apply(0, configureCmd(command.Configure{Queue: "q", Mode: command.Merge, Options: options}))
}

func (f *guardFixture) enable(value bool) { f.configure(boolOption(command.OptSinkEnabled, value)) }

func (f *guardFixture) unsetEnabled() {
	f.configure(command.Option{Number: command.OptSinkEnabled, Type: command.TypeDefault})
}

func (f *guardFixture) createCompacted() {
	topic := &command.TopicChange{Topic: command.Topic{Partitions: 1}, Creates: true, Compacted: true}
	f.apply(0, configureCmd(command.Configure{Queue: "q", Mode: command.Merge, Topic: topic}))
}

// push adds a record to a new partition, encrypted if the name asks for that.
func (f *guardFixture) push() {
	it := item{queue: "q", partition: fmt.Sprint("p", f.next), messages: []string{"=x"}}
	if f.protections()&command.ProtectEncrypted != 0 {
		it.flags = record.FlagEncrypted | 7<<8
	}
	if f.apply(0, pushCmd(&f.next, 0, it))[0].(*state.PushResult).Stale {
		f.t.Fatal("the push is stale")
	}
}

func (f *guardFixture) begin() { f.apply(0, startCmd("s")) }

// openWindow writes the intent of a window with all records so far, and returns its commit.
func (f *guardFixture) openWindow() (commit func()) {
	f.windows++
	k, end := f.windows, f.Now()+1
	f.apply(0, startCmd("s"), intentCmd(k, end))
	return func() { f.apply(0, pointerCmd(k, end)) }
}

func (f *guardFixture) mirror() { f.openWindow()() }

// emptyBucket stores that the bucket has lost all windows so far.
func (f *guardFixture) emptyBucket() {
	e := sinkstate.Emptied{Sink: "s", Queue: "q", K: uint64(f.windows), Windows: int64(f.windows)}
	e.Span.To = f.Now()
	value, _ := sinkapi.MarshalEntry(e)
	f.apply(0, kvCmd(kv.Op{
		Kind: kv.Put, NS: state.SinkNamespace, Key: sinkstate.EmptiedKey("s", "q"), Value: value, Forever: true,
	}))
}

func (f *guardFixture) remirror() {
	rewind := command.Rewind{Tenant: tenantOne, Sink: "s", Queue: "q"}
	if refusal := f.apply(0, command.Command{Kind: command.KindRewind, Body: rewind.Append(nil)})[0]; refusal != nil {
		f.t.Fatal(refusal)
	}
}

// exclude makes a pause permanent, and returns the refusal, or "".
func (f *guardFixture) exclude(abandon bool) string {
	c := command.Exclude{Tenant: tenantOne, Sink: "s", Queue: "q", Abandon: abandon}
	refusal, _ := f.apply(0, command.Command{Kind: command.KindExclude, Body: c.Append(nil)})[0].(sinkstate.Refusal)
	return string(refusal)
}

func (f *guardFixture) relation() (relation sinkstate.Relation) {
	f.read(func(r *state.Reader) { relation, _ = r.Relation(tenantOne, "s", "q") })
	return relation
}

// flushes reports whether `queen sink flush` would succeed without any further window.
func (f *guardFixture) flushes() bool {
	c, found := f.completeness()
	isRewound := c.Stopped && c.Relation != sinkstate.Paused
	return !found || (c.Through > f.Now() && !isRewound && (len(c.Losses) == 0 || c.LossesAcknowledged))
}

// waits reports whether the status says that records wait for the sink.
func (f *guardFixture) waits() bool {
	backlogs, err := f.Backlogs(tenantOne, f.registration())
	if err != nil {
		f.t.Fatal(err)
	}
	return state.UnmirroredIn(backlogs) != nil
}

func (f *guardFixture) acknowledge() {
	for _, tally := range f.tallies() {
		tenant, op := tally.AcknowledgeOp()
		f.write(tenant, op)
	}
}

func (f *guardFixture) write(tenant record.TenantID, ops ...kv.Op) {
	f.apply(0, command.Command{Kind: command.KindKV, Body: command.KV{Tenant: tenant, Ops: ops}.Append(nil)})
}

// register makes the sink select these names. Without names, it unregisters the sink.
func (f *guardFixture) register(queues ...string) {
	var ops []kv.Op
	f.read(func(r *state.Reader) {
		ops, _ = r.RegistrationOps(tenantOne, func(rs sinkstate.Registrations) sinkstate.Registrations {
			if len(queues) == 0 {
				return nil
			}
			return rs.Replace(sinkapi.SinkSpec{Name: "s", Lake: "s3://lake/s", Queues: queues, Start: "earliest"}, 1)
		})
	})
	f.write(record.ProxyTenant, ops...)
}

func (f *guardFixture) registration() sinkstate.Registration {
	registered, err := f.Registrations(tenantOne)
	if err != nil {
		f.t.Fatal(err)
	}
	registration, _ := registered.Find("s")
	return registration
}

// mayUnregister is the guard of a purge, and of every route that ends a registration.
func (f *guardFixture) mayUnregister() bool {
	abandoned, err := f.Abandoned(tenantOne, f.registration(), sinkstate.Registration{})
	if err != nil {
		f.t.Fatal(err)
	}
	return len(abandoned) == 0
}

func (f *guardFixture) delete(ifLossless bool) *state.DeleteResult {
	d := command.Delete{Tenant: tenantOne, Queue: "q", IfLossless: ifLossless, CountsMirroredTopic: true}
	return f.apply(0, command.Command{Kind: command.KindDelete, Body: d.Append(nil)})[0].(*state.DeleteResult)
}

// expire lets retention run after the options have made every record expire.
func (f *guardFixture) expire(options ...command.Option) {
	options = append(options, boolOption(command.OptRetentionEnabled, true), intOption(command.OptRetentionSeconds, 1))
	f.configure(options...)
	var id record.QueueID
	f.read(func(r *state.Reader) { id = r.Queues(tenantOne)[0].ID })
	for range 320 { // a longer step would count as a pause of the cluster, and a remirror gets five minutes
		f.apply(f.Now()+1_000_000, tickCmd())
	}
	f.apply(0, command.Command{Kind: command.KindRetain, Body: command.NewRetain([]record.QueueID{id}).Append(nil)})
}

// stored counts the records of the queue q.
func (f *guardFixture) stored() (records int) {
	f.read(func(r *state.Reader) {
		if q, exists := r.Queue(tenantOne, "q"); exists {
			for h, err := range r.Segments(q.ID).Headers(r.Removed(q.ID).Below, math.MaxInt64) {
				if err != nil {
					f.t.Fatal(err)
				}
				records += int(h.Count)
			}
		}
	})
	return records
}

func (f *guardFixture) protections() (p command.Protections) {
	f.read(func(r *state.Reader) { p, _ = r.Protections(tenantOne, "q") })
	return p
}

func (f *guardFixture) tallies() []state.LossTally {
	tallies, err := f.LossTallies()
	if err != nil {
		f.t.Fatal(err)
	}
	return tallies
}

// counted returns the records and windows that the status reports as lost. Each window has one record.
func (f *guardFixture) counted() (records int) {
	for _, tally := range f.tallies() {
		records += int(tally.Records + tally.Windows)
	}
	return records
}

// listed returns the partitions that a later manifest would list as lost.
func (f *guardFixture) listed() (partitions []string) {
	f.read(func(r *state.Reader) {
		ranges, err := readLostRanges(r, tenantOne, "s", "q", math.MaxInt64)
		if err != nil {
			f.t.Fatal(err)
		}
		for _, l := range ranges {
			partitions = append(partitions, l.Partition)
		}
	})
	return partitions
}

func (f *guardFixture) completeness() (sinkstate.Completeness, bool) {
	c, found, err := f.Completeness(tenantOne, f.registration(), "q")
	if err != nil {
		f.t.Fatal(err)
	}
	return c, found
}

// guardState is a state of the queue q. The sink selects all queues unless setup changes that.
type guardState struct {
	name        string
	setup       func(f *guardFixture)
	relation    sinkstate.Relation // the default is Mirrored
	owed        int                // records that the sink owes, and that retention keeps for it
	inLake      int                // owed records that a forced delete does not lose, because it ends a remirror
	protections command.Protections
}

func guardStates() []guardState {
	const (
		disabled     = command.ProtectSinkDisabled
		byNameOnly   = command.ProtectByNameOnly
		paused       = sinkstate.Paused
		excluded     = sinkstate.Excluded
		unregistered = sinkstate.Unregistered
	)
	mirrored := func(f *guardFixture) { f.push(); f.mirror() }
	behind := func(f *guardFixture) { mirrored(f); f.push() }
	emptied := func(f *guardFixture) { mirrored(f); f.emptyBucket() }
	chosen := func(f *guardFixture) { f.register("other"); f.enable(true); mirrored(f) }
	abandoned := func(f *guardFixture) { f.enable(false); f.push(); f.exclude(true) }
	return []guardState{
		{name: "mirrored", setup: mirrored},
		{name: "behind", setup: behind, owed: 1},
		{name: "not begun, or the sink is off", setup: (*guardFixture).push, owed: 1},
		{name: "paused", relation: paused, owed: 1, protections: disabled,
			setup: func(f *guardFixture) { mirrored(f); f.enable(false); f.push() }},
		{name: "paused and mirrored", relation: paused, protections: disabled,
			setup: func(f *guardFixture) { mirrored(f); f.enable(false) }},
		{name: "paused before the sink has begun", relation: paused, owed: 1, protections: disabled,
			setup: func(f *guardFixture) { f.push(); f.enable(false) }},
		{name: "paused after sinkEnabled=true", relation: paused, owed: 1, protections: disabled,
			setup: func(f *guardFixture) { chosen(f); f.enable(false); f.push() }},
		{name: "paused, and the option is removed", relation: paused, owed: 1,
			setup: func(f *guardFixture) { chosen(f); f.enable(false); f.push(); f.unsetEnabled() }},
		{name: "paused, and no longer selected", relation: paused, owed: 1, protections: disabled,
			setup: func(f *guardFixture) { behind(f); f.enable(false); f.register("other") }},
		{name: "sinkEnabled=true is removed too early", relation: paused, owed: 1,
			setup: func(f *guardFixture) { chosen(f); f.push(); f.unsetEnabled() }},
		{name: "sinkEnabled=true is removed after a flush", relation: unregistered,
			setup: func(f *guardFixture) { chosen(f); f.unsetEnabled(); f.push() }},
		{name: "excluded", relation: excluded, protections: disabled,
			setup: func(f *guardFixture) { f.enable(false); f.push() }},
		{name: "excluded with a history", relation: excluded, protections: disabled, setup: func(f *guardFixture) {
			f.configure(intOption(command.OptSinkHistoryDays, 1))
			f.enable(false)
			f.push()
		}},
		{name: "excluded after the sink has begun", relation: excluded, protections: disabled,
			setup: func(f *guardFixture) { f.configure(); f.begin(); f.enable(false); f.push() }},
		{name: "excluded before a sink selects it", relation: excluded, protections: disabled,
			setup: func(f *guardFixture) { f.register("other"); f.push(); f.enable(false); f.register("q") }},
		{name: "excluded by a deleted queue", relation: excluded, protections: disabled,
			setup: func(f *guardFixture) { mirrored(f); f.enable(false); f.delete(true); f.push() }},
		{name: "abandoned", relation: excluded, protections: disabled,
			setup: func(f *guardFixture) { mirrored(f); abandoned(f); f.push() }},
		{name: "abandoned, and enabled again", owed: 1,
			setup: func(f *guardFixture) { mirrored(f); abandoned(f); f.enable(true) }},
		{name: "abandoned, and the option is removed", relation: unregistered,
			setup: func(f *guardFixture) { chosen(f); abandoned(f); f.unsetEnabled() }},
		{name: "abandoned during a remirror", relation: excluded, protections: disabled,
			setup: func(f *guardFixture) { mirrored(f); f.remirror(); abandoned(f) }},
		{name: "compacted", relation: excluded, protections: byNameOnly,
			setup: func(f *guardFixture) { f.createCompacted(); f.push() }},
		{name: "compacted, after a mirrored queue", relation: excluded, protections: byNameOnly,
			setup: func(f *guardFixture) { mirrored(f); f.delete(true); f.createCompacted(); f.push() }},
		{name: "compacted, and mirrored for a time", relation: paused, owed: 1, protections: byNameOnly,
			setup: func(f *guardFixture) { f.createCompacted(); chosen(f); f.unsetEnabled(); f.push() }},
		{name: "compacted, abandoned, and the option is removed", relation: excluded, protections: byNameOnly,
			setup: func(f *guardFixture) {
				f.createCompacted()
				f.enable(true)
				mirrored(f)
				abandoned(f)
				f.unsetEnabled()
			}},
		{name: "encrypted", owed: 1, protections: command.ProtectEncrypted,
			setup: func(f *guardFixture) { f.configure(boolOption(command.OptEncryptionEnabled, true)); behind(f) }},
		{name: "emptied", setup: emptied, owed: 1},
		{name: "emptied and paused", relation: paused, owed: 1, protections: disabled,
			setup: func(f *guardFixture) { emptied(f); f.enable(false) }},
		{name: "emptied, and sinkEnabled=true is removed", relation: paused, owed: 1,
			setup: func(f *guardFixture) { chosen(f); f.emptyBucket(); f.unsetEnabled() }},
		{name: "emptied and acknowledged", setup: func(f *guardFixture) { emptied(f); f.acknowledge() }},
		{name: "emptied, paused and acknowledged", relation: paused, protections: disabled,
			setup: func(f *guardFixture) { emptied(f); f.enable(false); f.acknowledge() }},
		{name: "remirroring", setup: func(f *guardFixture) { behind(f); f.remirror() }, owed: 2, inLake: 1},
		{name: "remirroring after a loss", setup: func(f *guardFixture) { emptied(f); f.remirror() }, owed: 1},
		{name: "remirroring and paused", relation: paused, owed: 1, protections: disabled,
			setup: func(f *guardFixture) { emptied(f); f.remirror(); f.enable(false) }},
		{name: "unconfirmed", setup: func(f *guardFixture) { behind(f); f.restore() }, owed: 1},
		{name: "unregistered", relation: unregistered, setup: func(f *guardFixture) { behind(f); f.register() }},
		{name: "paused and unregistered", relation: unregistered, protections: disabled,
			setup: func(f *guardFixture) { behind(f); f.enable(false); f.register() }},
	}
}

// held returns the number of records that retention keeps.
func (s guardState) held() int {
	if s.name == "unconfirmed" { // no retention runs
		return 2
	}
	return s.owed
}

// guardSteps returns the steps that may remove records. Each checks that a record goes only if it is
// mirrored, owed to nobody, or counted as lost.
func guardSteps() map[string]func(f *guardFixture, s guardState) {
	forceDelete := func(f *guardFixture, s guardState) {
		if f.delete(false); f.stored() > 0 || f.counted() != s.owed-s.inLake {
			f.t.Errorf("%d records are left, and %d count as lost, want 0 and %d",
				f.stored(), f.counted(), s.owed-s.inLake)
		}
		if c, _ := f.completeness(); c.Stopped {
			f.t.Errorf("a flush still waits: %+v", c)
		}
		if listed := f.listed(); len(listed) > 0 && s.protections&^command.ProtectEncrypted != 0 {
			f.t.Errorf("a manifest would list the partitions %q", listed)
		}
	}
	unregister := func(f *guardFixture, s guardState) {
		if may := f.mayUnregister(); may != (s.owed == 0) {
			f.t.Fatalf("the guard lets the step pass: %v, and the sink owes %d records", may, s.owed)
		}
	}

	return map[string]func(f *guardFixture, s guardState){
		"retention": func(f *guardFixture, s guardState) {
			if f.expire(); f.stored() != s.held() {
				f.t.Errorf("retention has left %d records, want %d", f.stored(), s.held())
			}
		},
		"retention, and then a delete": func(f *guardFixture, s guardState) {
			f.expire()
			forceDelete(f, s)
		},
		"retention with a limit": func(f *guardFixture, s guardState) {
			f.expire(intOption(command.OptRetentionSinkHoldMaxSeconds, 1))
			if s.name == "unconfirmed" { // no retention runs
				return
			}
			if f.stored() > 0 {
				f.t.Errorf("%d records are left", f.stored())
			}
			if f.counted() != s.owed || (s.owed > 0 && f.flushes()) {
				f.t.Errorf("%d records count as lost, want %d, or a flush succeeds", f.counted(), s.owed)
			}
			if f.acknowledge(); f.counted() > 0 || f.waits() || !f.delete(true).Existed {
				f.t.Errorf("after the acknowledgement, %d records count as lost, or some still wait", f.counted())
			}
		},
		"a flush and the status": func(f *guardFixture, s guardState) {
			if relation := f.relation(); relation != cmp.Or(s.relation, sinkstate.Mirrored) {
				f.t.Errorf("the relation is %s", relation)
			}
			if f.flushes() != (s.owed == 0) || f.waits() != (s.owed > 0) {
				f.t.Errorf("the sink owes %d records, a flush succeeds: %v, and the status shows records: %v",
					s.owed, f.flushes(), f.waits())
			}
		},
		"a delete": func(f *guardFixture, s guardState) {
			before := f.stored()
			result := f.delete(true)
			if result.Existed != (s.owed == 0) || (!result.Existed && f.stored() != before) {
				f.t.Errorf("the sink owes %d records, and the result is %+v", s.owed, result)
			}
			if result.Existed && f.counted() > 0 {
				f.t.Errorf("%d records count as lost", f.counted())
			}
		},
		"a forced delete": forceDelete,
		"a delete, and then a push": func(f *guardFixture, s guardState) {
			forceDelete(f, s)
			f.push()
			if s.protections&^command.ProtectEncrypted == 0 {
				return
			}
			if c, _ := f.completeness(); c.Stopped || !f.mayUnregister() || !f.delete(true).Existed {
				f.t.Errorf("the sink owes records of the new queue: %+v", c)
			}
		},
		"unregistering": unregister,
		"a purge": func(f *guardFixture, s guardState) {
			if unregister(f, s); s.owed == 0 {
				f.register()
				forceDelete(f, s)
			}
		},
	}
}

func TestNoStepLosesAnOwedRecordOrEndsAProtection(t *testing.T) {
	for _, s := range guardStates() {
		for name, step := range guardSteps() {
			t.Run(s.name+"/"+name, func(t *testing.T) {
				t.Parallel()
				f := newGuardFixture(t, command.MaxClusterVersion)
				s.setup(f)
				step(f, s)

				all, err := f.Protections(tenantOne)
				if got := f.protections(); err != nil || got != s.protections || all[command.HashName("q")] != got {
					t.Errorf("the name has the protections %b, want %b: %v, %v", got, s.protections, all, err)
				}
			})
		}
	}
}

func TestOnlyAPausedQueueIsExcludedAndOnlyAbandonGivesUpRecords(t *testing.T) {
	for _, s := range guardStates() {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			f := newGuardFixture(t, command.MaxClusterVersion)
			s.setup(f)
			before := f.relation()
			if before != sinkstate.Paused && before != sinkstate.Excluded {
				if f.exclude(true) == "" || f.relation() != before {
					t.Errorf("the command was not refused, and the queue is now %s", f.relation())
				}
				return
			}

			refusal := f.exclude(false)
			if strings.Contains(refusal, `lake of sink "s"`) != (s.owed > 0) || f.waits() != (s.owed > 0) {
				t.Errorf("the sink owes %d records, and the refusal is %q", s.owed, refusal)
			}
			if refusal := f.exclude(true); refusal != "" {
				t.Fatal(refusal)
			}

			f.node = f.restarted()
			f.push()
			f.acknowledge() // what the bucket has lost stays a loss
			if f.relation() != sinkstate.Excluded || !f.flushes() || f.waits() || !f.mayUnregister() {
				t.Errorf("the queue is %s, a flush succeeds: %v, and records wait: %v",
					f.relation(), f.flushes(), f.waits())
			}
			if f.expire(); f.stored() > 0 || f.counted() > 0 || !f.delete(true).Existed || len(f.listed()) > 0 {
				t.Errorf("%d records are left, %d count as lost, and %q are listed",
					f.stored(), f.counted(), f.listed())
			}
			if f.push(); f.relation() != sinkstate.Excluded {
				t.Errorf("the next queue with the name is %s", f.relation())
			}
		})
	}
}

func TestDeleteDuringARemirrorKeepsTheWindowThatWasOpen(t *testing.T) {
	f := newGuardFixture(t, command.MaxClusterVersion)
	f.push()
	f.mirror()
	f.push()
	commit := f.openWindow()
	f.remirror()
	if f.delete(false); f.counted() > 0 || f.flushes() {
		t.Errorf("%d records count as lost, or a flush does not wait for the window", f.counted())
	}
	if commit(); !f.flushes() {
		t.Error("a flush waits after the commit")
	}
}

// A restart replays the commands of version 10, which must have the effect that they had then.
func TestVersion10KeepsItsRulesForPausedQueues(t *testing.T) {
	f := newGuardFixture(t, command.Version10)
	f.push()
	f.mirror()
	f.enable(false)
	f.push()
	if f.expire(); f.stored() > 0 || f.counted() > 0 {
		t.Errorf("retention has left %d records, and %d count as lost", f.stored(), f.counted())
	}
	if _, refused := errors.AsType[*state.VersionError](f.CheckVersion(command.KindExclude, nil)); !refused {
		t.Error("a node may propose a command that its peers do not know")
	}

	f = newGuardFixture(t, command.Version10)
	f.push()
	f.mirror()
	f.remirror()
	if f.delete(false); f.counted() != 1 {
		t.Errorf("%d records count as lost after a remirror", f.counted())
	}
}

func TestOnlyTheOpenWindowListsPartitionsOfADeletedPausedQueue(t *testing.T) {
	f := newGuardFixture(t, command.MaxClusterVersion)
	f.push()
	f.expire(intOption(command.OptMaxWaitTimeSeconds, 1))
	f.push()
	commit := f.openWindow()
	end := f.Now()
	f.push()
	f.enable(false)
	f.delete(false)

	f.node = f.restarted()
	f.read(func(r *state.Reader) {
		ranges, err := readLostRanges(r, tenantOne, "s", "q", end)
		if kept, _ := r.KeptNames(); err != nil || len(ranges) != 1 || ranges[0].Partition != "p0" || kept != 1 {
			t.Errorf("the open window lists %v, and %d names are kept: %v", ranges, kept, err)
		}
	})
	if c, _ := f.completeness(); c.Through >= end {
		t.Errorf("the lake is complete before the commit: %+v", c)
	}

	// The sink may mirror the name again before it has finished the window.
	f.push()
	f.enable(true)
	f.expire(intOption(command.OptMaxWaitTimeSeconds, 1))
	commit()
	if listed := f.listed(); !slices.Equal(listed, []string{"p3"}) || f.counted() != 3 {
		t.Errorf("the next window lists %q, and %d records count as lost", listed, f.counted())
	}
}

func TestExcludedQueueReportsOnlyTheLossOfItsPredecessor(t *testing.T) {
	f := newGuardFixture(t, command.MaxClusterVersion)
	f.begin()
	f.enable(false)
	f.push()
	f.expire()
	if c, found := f.completeness(); found {
		t.Errorf("retention has made an excluded queue incomplete: %+v", c)
	}
	f.enable(true)
	if c, _ := f.completeness(); len(c.Losses) > 0 || c.Since <= c.Created || f.counted() > 0 {
		t.Errorf("once it is mirrored, %d records count as lost: %+v", f.counted(), c)
	}

	f = newGuardFixture(t, command.MaxClusterVersion)
	f.push()
	f.begin()
	f.enable(false)
	f.delete(false)
	deleted := f.Now()
	f.push()
	f.expire()
	c, found := f.completeness()
	if !found || !c.Excluded || c.Stopped || c.Through <= deleted || len(c.Losses) != 1 || c.Losses[0].To > deleted+1 {
		t.Errorf("after the delete at %d: %+v", deleted, c)
	}
}

// A restart replays the commands of version 9, which must have the effect that they had then.
func TestVersion9KeepsItsRulesForPausedAndEmptiedQueues(t *testing.T) {
	f := newGuardFixture(t, command.Version9)
	f.push()
	f.enable(false)
	if result := f.delete(true); !result.Existed || f.protections() != 0 {
		t.Errorf("a paused queue that the sink has not begun: %+v, protections %b", result, f.protections())
	}

	f.push()
	f.mirror()
	f.emptyBucket()
	if f.expire(); f.stored() > 0 {
		t.Error("retention has kept the records of an emptied lake")
	}
}

func TestQueueFromVersion9IsPausedIfTheSinkHasBegunIt(t *testing.T) {
	for _, begun := range []bool{false, true} {
		f := newGuardFixture(t, command.Version9)
		f.push()
		if begun {
			f.begin()
		}
		f.enable(false)
		f.apply(0, command.Command{Kind: command.KindUpgrade, Body: command.AppendUpgrade(nil, command.Version10)})
		f.configure(intOption(command.OptSinkMaxWindowMs, 1000))

		if result := f.delete(true); result.Existed == begun || f.protections() != command.ProtectSinkDisabled {
			t.Errorf("begun=%v: %+v, protections %b", begun, result, f.protections())
		}
	}
}
