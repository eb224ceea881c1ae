package state_test

import (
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

func newRenameFixture(t *testing.T) *renameFixture {
	f := &renameFixture{node: openLargeNode(t, crashdisk.New())}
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

func TestDeleteThatWaitsForARenameAsksForNoRetainCommands(t *testing.T) {
	t.Parallel()
	f := newRenameFixture(t)
	f.push(manyPartitions)
	f.expire()
	f.push(10)
	f.rename("new")
	f.run(deleteCmd("q"))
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
