package state_test

import (
	"fmt"
	"testing"

	"queen/broker/command"
	"queen/broker/state/consume"
)

// BenchmarkLargestPush applies the most expensive pushes that the API accepts. Each shape should
// cost about as much as the shape "plain".
func BenchmarkLargestPush(b *testing.B) {
	for _, shape := range []struct {
		name                                string
		queues, partitions, records, groups int
		repeated                            bool
	}{
		{name: "plain", queues: 1, partitions: 1, records: 100_000},
		{name: "repeated", queues: 1, partitions: 1, records: 100_000, repeated: true},
		{name: "new partitions", queues: 1, partitions: 20_000, records: 20_000},
		{name: "new queues", queues: 1024, partitions: 1024, records: 1024},
		{name: "cursors", queues: 1, partitions: 1000, records: 1000, groups: 50},
	} {
		b.Run(shape.name, func(b *testing.B) {
			items := make([]item, shape.partitions)
			for i := range shape.records {
				it := &items[i%shape.partitions]
				it.queue = fmt.Sprint("q", i%shape.queues)
				it.partition = fmt.Sprint("p", i%shape.partitions)
				it.messages = append(it.messages, fmt.Sprintf("id-%d=1", i))
			}
			push := pushCmd(new(uint32), 0, items...)

			var cpu int64
			for range b.N {
				b.StopTimer()
				n := &node{t: b, State: openOnDisk(b)}
				if shape.repeated || shape.groups > 0 {
					n.apply(1, push)
				}
				if shape.groups > 0 {
					options := parseOptions("dedupWindowSeconds 0")
					n.apply(1, configureCmd(command.Configure{Queue: "q0", Options: options}))
				}
				for g := range shape.groups {
					n.apply(1, popCmd("q0", consume.Pop{Group: fmt.Sprint(g), Start: consume.FromNow, Batch: 1}))
				}

				b.StartTimer()
				before := cpuTime(b)
				n.apply(1, push)
				cpu += cpuTime(b) - before
			}
			b.ReportMetric(float64(cpu)/1e6/float64(b.N), "cpu-ms/op")
		})
	}
}
