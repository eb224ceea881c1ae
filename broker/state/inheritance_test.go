package state_test

import (
	"errors"
	"slices"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/stages/sinkapi"
)

// A lost range is a range of offsets in one partition that was removed before a sink had read it.
// When a sink is renamed, the new name inherits the old name's lost ranges. Copying many ranges
// takes several raft entries.

// renameFixture has a queue q with a retention of one second, and a registered sink s that mirrors
// q.
type renameFixture struct {
	*node
	nextID uint32
}

func newRenameFixture(t *testing.T, version int) *renameFixture {
	f := &renameFixture{node: openLargeNode(t, crashdisk.New())}
	f.run(command.Command{Kind: command.KindUpgrade, Body: command.AppendUpgrade(nil, version)})
	f.run(mirroredQueueCmds()...)
	f.rename("s")
	return f
}

func (f *renameFixture) run(commands ...command.Command) { f.apply(f.Now(), commands...) }

func (f *renameFixture) push(partitions int) { f.run(pushToEach(&f.nextID, 0, partitions)) }

// expire advances the clock until all records are past their retention, and applies a retain
// command.
func (f *renameFixture) expire() { f.apply(f.Now()+2_000_000, retainFirstQueueCmd()) }

// rename registers the fixture's sink under the given name, which replaces its previous name.
func (f *renameFixture) rename(name string) {
	spec := sinkapi.SinkSpec{Name: name, Lake: "s3://lake/queen", All: true, Start: "earliest"}
	batch := command.KV{Tenant: state.RegistrationTenant}
	f.read(func(r *state.Reader) {
		var err error
		batch.Ops, err = r.RegistrationOps(tenantOne, func(rs sinkapi.Registrations) sinkapi.Registrations {
			return rs.Replace(spec, 1)
		})
		if err != nil {
			f.t.Fatal(err)
		}
	})
	f.run(command.Command{Kind: command.KindKV, Body: batch.Append(nil)})
}

// continueWork applies what the leader would propose next, and reports whether more is due.
func (n *node) continueWork() bool {
	for _, due := range []<-chan struct{}{n.SweepDue(), n.DeleteDue()} {
		if len(due) > 0 {
			<-due
		}
	}
	n.apply(n.Now(), limitedRetainCmd(1), command.Command{Kind: command.KindSweep})
	return len(n.SweepDue())+len(n.DeleteDue()) > 0
}

func (n *node) lostRecords(sink string) (records int64) {
	n.read(func(r *state.Reader) { records = r.Losses(tenantOne, sink, "q").Records })
	return records
}

func TestRenameCopiesAtMost4096LostRangesPerEntry(t *testing.T) {
	t.Parallel()
	for version, want := range map[int]int64{
		command.BoundedWorkVersion:   manyPartitions,
		command.ContinuedWorkVersion: 4096,
	} {
		f := newRenameFixture(t, version)
		f.push(manyPartitions)
		f.expire()
		f.rename("new")
		if got := f.lostRecords("new"); got != want {
			t.Errorf("version %d: the rename has copied %d ranges, want %d", version, got, want)
		}
		f.sweep(f.Now())
		if f.lostRecords("new") != manyPartitions {
			t.Errorf("version %d: %d ranges after the sweep commands", version, f.lostRecords("new"))
		}
	}
}

func TestDeleteThatWaitsForARenameAsksForNoRetainCommands(t *testing.T) {
	t.Parallel()
	f := newRenameFixture(t, command.ContinuedWorkVersion)
	f.push(manyPartitions)
	f.expire()
	f.push(10)
	f.rename("new")
	f.run(f.limitedDeleteCmd())
	requireDue := func(when string, want int) {
		t.Helper()
		f.read(func(r *state.Reader) {
			if len(r.UnfinishedDeletes()) != want || len(f.DeleteDue()) != want {
				t.Errorf("%s: deletes %v and %d signals, want %d",
					when, r.UnfinishedDeletes(), len(f.DeleteDue()), want)
			}
		})
	}
	requireDue("during the copy", 0)
	f.sweep(f.Now())
	requireDue("after the copy", 1)
}

// Each case leaves the sink "new" with an unfinished inheritance. The expected result comes from a
// node with the previous cluster version, which copies all ranges at once, in the rename or resume.
func TestContinuedInheritanceEndsWithTheSameLosses(t *testing.T) {
	const partitions = 4200
	cases := map[string]struct {
		lostRecords int64
		run         func(f *renameFixture)
	}{
		"two renames during the copy": {lostRecords: partitions, run: func(f *renameFixture) {
			f.push(partitions)
			f.expire()
			f.rename("first")
			f.rename("second") // "second" is replaced before it has inherited any range
			f.rename("new")
		}},
		"retention during the copy": {lostRecords: partitions + 10, run: func(f *renameFixture) {
			f.push(partitions)
			f.expire()
			f.run(pushToEach(&f.nextID, partitions-10, partitions)) // partitions that the first copy step misses
			f.rename("new")
			f.expire()
		}},
		"delete during the copy": {lostRecords: partitions + 10, run: func(f *renameFixture) {
			f.push(partitions)
			f.expire()
			f.run(pushToEach(&f.nextID, partitions-10, partitions)) // partitions that the first copy step misses
			f.rename("new")
			f.run(f.limitedDeleteCmd())
		}},
		"delete with an open window during the rename": {lostRecords: partitions + 10, run: func(f *renameFixture) {
			f.push(partitions)
			f.expire()
			f.push(10)
			f.run(intentCmd(1, f.Now()+1))
			f.rename("first")
			f.rename("s")
			f.rename("new") // this copy has to wait for the copy to "first"
			f.run(f.limitedDeleteCmd())
		}},
		"rename during a delete": {lostRecords: 2000, run: func(f *renameFixture) {
			f.push(2000)
			f.run(f.limitedDeleteCmd())
			f.rename("new")
		}},
		"resume during the sweep of a commit": {lostRecords: 2, run: func(f *renameFixture) {
			f.push(2 * partitions)
			f.expire()
			end := f.Now()
			f.run(intentCmd(1, end))
			f.push(2)
			f.expire()
			f.run(pointerCmd(1, end), startCmd("new"), sinkPointerCmd("new", 1, end))
		}},
		"open window of a deleted queue, which the old name commits": {lostRecords: 9000, run: func(f *renameFixture) {
			for range 9 {
				f.push(1000)
			}
			end := f.Now() + 1
			f.run(intentCmd(1, end), f.limitedDeleteCmd())
			f.rename("new")
			f.run(pointerCmd(1, end))
		}},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			atOnce := newRenameFixture(t, command.BoundedWorkVersion)
			c.run(atOnce)
			for atOnce.continueWork() {
			}
			want, err := atOnce.lostRanges("new")
			if err != nil || len(want) == 0 {
				t.Fatalf("setup: %d lost ranges: %v", len(want), err)
			}
			var wantKept bool
			atOnce.read(func(r *state.Reader) { wantKept = r.IsHidden(1) })

			f := newRenameFixture(t, command.ContinuedWorkVersion)
			c.run(f)
			if _, err := f.lostRanges("new"); !errors.Is(err, state.ErrLossesPending) {
				t.Errorf("listing during the copy: %v", err)
			}
			follower := f.fromSnapshot()
			for _, n := range []*node{f.node, follower} {
				for n.continueWork() {
				}
				n.continueWork() // one more retain command, because retention did nothing during the copy
				got, err := n.lostRanges("new")
				if err != nil || !slices.Equal(got, want) || n.lostRecords("new") != c.lostRecords {
					t.Errorf("%d records in %d ranges are lost, want %d in %d (%v)",
						n.lostRecords("new"), len(got), c.lostRecords, len(want), err)
				}
				n.read(func(r *state.Reader) {
					if r.IsHidden(1) != wantKept {
						t.Errorf("a deleted queue is kept: %t, want %t", r.IsHidden(1), wantKept)
					}
				})
			}
			requireSameEntries(t, f.node, follower)
		})
	}
}
