package state_test

import (
	"fmt"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/internal/record"
)

// TestReportedLossesDoNotSlowRetention checks that losses that a sink has reported don't slow down
// later ones. Every push waits for that command.
func TestReportedLossesDoNotSlowRetention(t *testing.T) {
	const partitions = 4000
	n := newNode(t)
	at, next := record.Micros(1_000_000), uint32(0)
	putDoc := func(name, value string) command.Command {
		return kvCmd(kv.Op{
			Kind: kv.Put, NS: state.SinkNamespace, Key: "s3:s:q:" + name, Value: []byte(value), Forever: true,
		})
	}
	n.apply(at, bootstrapCmd([16]byte{1}), putDoc("start", `{"start":"earliest","wait":0}`),
		configureCmd(command.Configure{Queue: "q", Options: []command.Option{
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: 1},
		}}))
	var took []time.Duration
	for k := range 4 {
		var items []item
		for p := range partitions {
			items = append(items, item{queue: "q", partition: fmt.Sprint(p), messages: []string{"=x"}})
		}
		n.apply(at, pushCmd(&next, 1, items...))
		at += 3600_000_000
		n.apply(at, tickCmd())
		start := time.Now()
		out := n.apply(at, command.Command{
			Kind: command.KindRetain, Body: command.Retain{
				MaxAppends: state.Unbounded, Queues: []record.QueueID{1},
			}.Append(nil),
		})
		took = append(took, time.Since(start))
		if r := out[0].(state.RetainResult); len(r) != 1 || len(r[0].Lost) != 1 || r[0].Lost[0].Records != partitions {
			t.Fatalf("lost %+v, want a record of each partition", r)
		}
		at += 1000
		n.apply(at, putDoc("committed", fmt.Sprintf(`{"k":%d,"tEnd":%d}`, k+1, at)))
	}
	if fastest := min(took[1], took[2], took[3]); fastest > 30*took[0] {
		t.Errorf("retention took %s at first, and then %s", took[0], took[1:])
	}
}
