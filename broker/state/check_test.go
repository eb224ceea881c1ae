package state

import (
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/internal/testutil/hostile"
)

func pushOfRecords(counts ...int) []byte {
	p := command.Push{Queues: []command.PushQueue{{Name: "q"}}}
	for i, n := range counts {
		var block []byte
		for range n {
			block = segment.AppendMessage(block, segment.Message{
				TxID: []byte("t"), Trace: make([]byte, 16), Payload: []byte("1"),
			})
		}
		p.Appends = append(p.Appends, command.PushAppend{Partition: string(rune('a' + i)), Count: n, Block: block})
	}
	return p.Append(nil)
}

func TestCheckReportsAcksThatMayStoreDeadLetters(t *testing.T) {
	for status, want := range map[consume.Status]bool{consume.Completed: false, consume.Failed: true} {
		acks := []command.CursorAcks{{Group: "g", Partition: 1, Acks: []consume.Ack{{Status: status}}}}
		for kind, body := range map[command.Kind][]byte{
			command.KindAck:         command.Ack{Cursors: acks}.Append(nil),
			command.KindTransaction: command.Transaction{Acks: acks}.Append(nil),
		} {
			if load, err := new(State).Check(kind, body); err != nil || load.DeadLetters != want {
				t.Errorf("%v with status %d: %+v, %v", kind, status, load, err)
			}
		}
	}
}

// TestCheckAgreesWithDecode checks that State.Check accepts a push if and only if Apply can decode
// the push. It also checks that State.Check allocates almost nothing.
func TestCheckAgreesWithDecode(t *testing.T) {
	push := pushOfRecords(2, 1)
	rejected := 0
	for bit := range uint32(8 * len(push)) {
		changed := hostile.Flip(push, bit)
		_, want := decodePush(changed)
		if _, got := new(State).Check(command.KindPush, changed); (got == nil) != (want == nil) {
			t.Errorf("bit %d changed: checked %v, decoded %v", bit, got, want)
		}
		if want != nil {
			rejected++
		}
	}
	if _, err := new(State).Check(command.KindPush, push); rejected == 0 || err != nil {
		t.Errorf("%d corrupted pushes rejected; Check of the intact push: %v", rejected, err)
	}

	push = pushOfRecords(1 << 16)
	hostile.Bounded(t, 0, 1, func() {
		if _, err := new(State).Check(command.KindPush, push); err != nil {
			t.Error(err)
		}
	})
}
