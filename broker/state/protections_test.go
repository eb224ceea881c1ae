package state_test

import (
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
)

// deleteEncrypted creates the encrypted queue q and deletes it.
func (n *node) deleteEncrypted(tenant record.TenantID) {
	enabled := command.Option{Number: command.OptEncryptionEnabled, Type: command.TypeBool, Bool: true}
	create := command.Configure{Tenant: tenant, Queue: "q", Options: []command.Option{enabled}}
	n.apply(n.Now()+1000,
		command.Command{Kind: command.KindConfigure, Body: create.Append(nil)},
		command.Command{Kind: command.KindDelete, Body: command.Delete{Tenant: tenant, Queue: "q"}.Append(nil)})
}

// refusesPlaintext reports whether a plaintext push to q is stale.
func (n *node) refusesPlaintext() bool {
	push := pushCmd(new(uint32), 0, item{queue: "q", partition: "p", messages: []string{"=1"}})
	return n.apply(0, push)[0].(*state.PushResult).Stale
}

func TestNameKeepsEncryptionFromClusterVersion9(t *testing.T) {
	for version, want := range map[int]bool{command.MinClusterVersion: false, command.Version9: true} {
		n := newNode(t)
		bootstrap := command.Bootstrap{ClusterID: [16]byte{1}, Version: version}
		n.apply(1, command.Command{Kind: command.KindBootstrap, Body: bootstrap.Append(nil)})
		n.deleteEncrypted(tenantOne)
		if entries := n.documentKeys(tenantOne, state.SinkNamespace); (len(entries) > 0) != want {
			t.Errorf("version %d: the delete has left %q", version, entries)
		}
		if got := n.restarted().refusesPlaintext(); got != want {
			t.Errorf("version %d: the push is stale: %v", version, got)
		}
	}
}

func TestNameKeepsEncryptionInACopyOfTheCluster(t *testing.T) {
	n := newNode(t)
	n.apply(1, bootstrapCmd([16]byte{1}))
	n.deleteEncrypted(tenantOne)
	n.restore()
	n.confirm(true)
	for n.Recovery().Removal != nil {
		n.apply(0, command.Command{Kind: command.KindSweep})
	}
	if !n.refusesPlaintext() {
		t.Error("the copy has stored plaintext")
	}
}

// A queue in a roster has a history, and therefore no encryption.
func TestRosterBringsNoOlderQueueBackUnderAnEncryptedName(t *testing.T) {
	for _, isNewer := range []bool{false, true} {
		n := newNode(t)
		n.apply(1, bootstrapCmd([16]byte{1}))
		n.deleteEncrypted(record.DefaultTenant)

		found := command.Roster{Event: command.RosterFound, Lake: "s3://lake/queen", Clusters: []string{"lost"}}
		n.read(func(r *state.Reader) { found.Self = r.RosterName() })
		begin := command.Continue{Step: command.ContinueFail, Queue: "q", Created: 1, Note: "loading"}
		if isNewer {
			begin.Created = n.Now() + 1
		}
		n.apply(0, command.Command{Kind: command.KindRoster, Body: found.Append(nil)},
			command.Command{Kind: command.KindContinue, Body: begin.Append(nil)})

		n.read(func(r *state.Reader) {
			if _, exists := r.Queue(record.DefaultTenant, "q"); exists != isNewer {
				t.Errorf("the roster's queue is newer than the delete: %v, and exists: %v", isNewer, exists)
			}
		})
	}
}
