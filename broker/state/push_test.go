package state_test

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/hostile"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// TestHugePushHasBoundedMemory measures the memory for a push of many tiny records. One push can
// hold more than a million such records. Each record should allocate about 230 bytes (300 with the
// race detector). A slice that was copied as it grew would exceed the limit.
func TestHugePushHasBoundedMemory(t *testing.T) {
	segments, err := segment.Open(segment.Options{FS: vfs.Default, Dir: t.TempDir(), Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{Dir: t.TempDir(), Segments: segments, Fatal: func(err error) {
		t.Error("fatal:", err)
	}})
	if err != nil {
		t.Fatal(err)
	}

	const records = 1 << 17
	n := uint32(0)
	push := entry(record.Micros(1_760_000_000_000_000), pushCmd(&n, 0, item{
		queue: "q", partition: "p", messages: strings.Split(strings.Repeat("=1 ", records-1)+"=1", " "),
	}))
	hostile.Bounded(t, records, 350, func() {
		if _, err := s.Apply(s.Applied()+1, push); err != nil {
			t.Fatal(err)
		}
	})

	if err := s.Close(); err != nil {
		t.Error(err)
	}
	if err := segments.Close(); err != nil {
		t.Error(err)
	}
}

// TestPlaintextPushToRecreatedEncryptedQueueIsStale checks that a push prepared in plaintext stores
// nothing if its queue was deleted and recreated with encryption meanwhile. The new queue must not
// reuse the configuration version of the old queue.
func TestPlaintextPushToRecreatedEncryptedQueueIsStale(t *testing.T) {
	n := newNode(t)
	var next uint32
	n.apply(1, pushCmd(&next, 0, item{"q", "p", 0, []string{"a=1"}})) // creates the queue without encryption
	late := pushCmd(&next, 1, item{"q", "p", 0, []string{"b=2"}})     // prepared now, but applied after the delete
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
