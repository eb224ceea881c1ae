package state_test

import (
	"fmt"
	"testing"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/internal/record"
)

// BenchmarkRetentionAfterReportedLosses measures a retention command, for which every push waits.
// Losses that a sink has already reported should not slow it down: ns/op should be close to
// first-ns.
func BenchmarkRetentionAfterReportedLosses(b *testing.B) {
	const partitions = 4000
	n := newNode(b)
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
	b.StopTimer()
	b.ResetTimer()
	for k := range b.N {
		var items []item
		for p := range partitions {
			items = append(items, item{queue: "q", partition: fmt.Sprint(p), messages: []string{"=x"}})
		}
		n.apply(at, pushCmd(&next, 1, items...))
		at += 3600_000_000
		n.apply(at, tickCmd())
		b.StartTimer()
		out := n.apply(at, command.Command{
			Kind: command.KindRetain, Body: command.Retain{
				MaxAppends: state.Unbounded, Queues: []record.QueueID{1},
			}.Append(nil),
		})
		b.StopTimer()
		if k == 0 {
			b.ReportMetric(float64(b.Elapsed()), "first-ns")
		}
		if r := out[0].(state.RetainResult); len(r) != 1 || len(r[0].Lost) != 1 || r[0].Lost[0].Records != partitions {
			b.Fatalf("lost %+v, want a record of each partition", r)
		}
		at += 1000
		n.apply(at, putDoc("committed", fmt.Sprintf(`{"k":%d,"tEnd":%d}`, k+1, at)))
	}
}
