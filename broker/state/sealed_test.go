package state_test

import (
	"testing"

	"queen/broker/command"
	"queen/broker/state"
)

// TestPlaintextPushToRecreatedEncryptedQueueIsStale checks that a push prepared in plaintext stores
// nothing if its queue was deleted and recreated with encryption meanwhile. The settings version
// belongs to one queue only.
func TestPlaintextPushToRecreatedEncryptedQueueIsStale(t *testing.T) {
	n := newNode(t)
	var next uint32
	n.apply(1, pushCmd(&next, 0, item{"q", "p", 0, []string{"a=1"}})) // the queue, Config 1, without encryption
	late := pushCmd(&next, 1, item{"q", "p", 0, []string{"b=2"}})     // prepared against Config 1 on a follower
	n.apply(2, command.Command{
		Kind: command.KindDelete, Body: command.Delete{Tenant: tenantOne, Queue: "q"}.Append(nil),
	})
	n.apply(3, configureCmd(command.Configure{
		Queue: "q", Options: []command.Option{
			{Number: command.OptEncryptionEnabled, Type: command.TypeBool, Bool: true},
		},
	}))
	r := n.apply(4, late)[0].(*state.PushResult)
	if !r.Stale {
		t.Errorf("stored in plaintext after encryption was turned on: %+v", r.Appends)
	}
}
