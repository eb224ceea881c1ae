package state_test

import (
	"fmt"
	"math/rand/v2"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// workload returns n random raft entries of one to three commands each. The commands are ticks,
// option changes, pushes with repeated transaction IDs, and KV entries that expire. The clock
// sometimes jumps by up to two hours, so that the deduplication index starts new hourly buckets.
func workload(seed uint64, n int) [][]byte {
	rng := rand.New(rand.NewPCG(seed, 7))
	entries := [][]byte{entry(1_000_000, bootstrapCmd([16]byte{1, 2, 3}))}
	at, next := record.Micros(1_000_000), uint32(0)
	for len(entries) < n {
		switch rng.IntN(10) {
		case 0:
			at += record.Micros(rng.IntN(2*3600)) * 1_000_000
		case 1:
			at -= record.Micros(rng.IntN(1000))
		default:
			at += record.Micros(rng.IntN(500_000))
		}

		var commands []command.Command
		for range 1 + rng.IntN(3) {
			commands = append(commands, randomCommand(rng, &next))
		}
		entries = append(entries, entry(at, commands...))
	}
	return entries
}

func randomCommand(rng *rand.Rand, next *uint32) command.Command {
	switch rng.IntN(10) {
	case 0:
		return tickCmd()
	case 1:
		options := []command.Option{
			{Number: command.OptDedupWindowSeconds, Type: command.TypeInt, Int: int64(rng.IntN(3) * 3600)},
		}
		if rng.IntN(2) == 0 { // rejected if the queue has more columns, or a column of another type
			options = append(options, columnsOption(rng.IntN(4), []string{"long", "long", "double"}[rng.IntN(3)]))
		}
		return configureCmd(command.Configure{
			Queue: fmt.Sprintf("q%d", rng.IntN(4)), Mode: command.Mode(rng.IntN(2)), Options: options,
		})
	case 2, 3, 4:
		var batch []kv.Op
		for _, k := range rng.Perm(12)[:1+rng.IntN(4)] {
			op := put(fmt.Sprintf("k%d", k), fmt.Sprint(*next), record.Micros(rng.IntN(3))*1_000_000)
			if rng.IntN(4) == 0 {
				expect := uint64(rng.IntN(2))
				op.Expect, op.Required = &expect, rng.IntN(2) == 0
			}
			if rng.IntN(5) == 0 {
				op = kv.Op{Kind: kv.Delete, NS: "n", Key: op.Key}
			}
			batch = append(batch, op)
		}
		return kvCmd(batch...)
	}

	var items []item
	for _, place := range rng.Perm(12)[:1+rng.IntN(4)] {
		it := item{queue: fmt.Sprintf("q%d", place%4), partition: fmt.Sprintf("p%d", place/4)}
		for range 1 + rng.IntN(5) {
			tx := ""
			if rng.IntN(4) > 0 {
				tx = fmt.Sprintf("t%d", rng.IntN(60))
			}
			it.messages = append(it.messages, fmt.Sprintf("%s=%d-%0*d", tx, *next, rng.IntN(40), 0))
		}
		items = append(items, it)
	}
	return pushCmd(next, 1, items...)
}

// removalWorkload returns n random raft entries that remove many records. The commands push, change
// retention options, advance two sinks, apply retention in small steps, and delete queues. Later
// pushes create the deleted queues again.
func removalWorkload(seed uint64, n int) [][]byte {
	rng := rand.New(rand.NewPCG(seed, 8))
	entries := [][]byte{entry(1_000_000, bootstrapCmd([16]byte{1, 2, 3}), registerCmd("s0", "s1"))}
	at, next := record.Micros(1_000_000), uint32(0)
	k := make(map[string]uint64)
	for len(entries) < n {
		at += record.Micros(rng.IntN(3_000_000))
		if rng.IntN(40) == 0 {
			at += 3600_000_000
		}
		var commands []command.Command
		for range 1 + rng.IntN(3) {
			commands = append(commands, randomRemoval(rng, &next, at, k))
		}
		entries = append(entries, entry(at, commands...))
	}
	return entries
}

func randomRemoval(rng *rand.Rand, next *uint32, at record.Micros, k map[string]uint64) command.Command {
	queue := fmt.Sprintf("q%d", rng.IntN(3))
	switch rng.IntN(12) {
	case 0:
		seconds := func(number uint64) command.Option {
			return command.Option{Number: number, Type: command.TypeInt, Int: int64(rng.IntN(20))}
		}
		return configureCmd(command.Configure{Queue: queue, Options: []command.Option{
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: rng.IntN(4) > 0},
			seconds(command.OptRetentionSeconds), seconds(command.OptMaxWaitTimeSeconds),
		}})
	case 1, 2:
		return sinkStep(rng, fmt.Sprintf("s%d", rng.IntN(2)), queue, at, k)
	case 3, 4, 5:
		return command.Command{
			Kind: command.KindRetain, Body: command.Retain{
				MaxAppends: 1 + rng.Uint64N(6), Queues: someQueues(rng),
			}.Append(nil),
		}
	case 6:
		if rng.IntN(4) == 0 {
			return command.Command{
				Kind: command.KindDelete, Body: command.Delete{Tenant: tenantOne, Queue: queue}.Append(nil),
			}
		}
	}

	var items []item
	for _, place := range rng.Perm(6)[:1+rng.IntN(4)] {
		it := item{queue: fmt.Sprintf("q%d", place%3), partition: fmt.Sprintf("p%d", place/3)}
		for range 1 + rng.IntN(5) {
			it.messages = append(it.messages, fmt.Sprintf("t%d=%d-%0*d", rng.IntN(300), *next, rng.IntN(300), 0))
		}
		items = append(items, it)
	}
	return pushCmd(next, 1, items...)
}

func someQueues(rng *rand.Rand) (ids []record.QueueID) {
	for id := range record.QueueID(12) {
		if rng.IntN(2) == 0 {
			ids = append(ids, id+1)
		}
	}
	if ids == nil {
		return []record.QueueID{1}
	}
	return ids
}

// sinkStep returns a command that writes a sink's next KV entry. The start entry comes first, and
// then intents and commit pointers alternate.
func sinkStep(rng *rand.Rand, sink, queue string, at record.Micros, k map[string]uint64) command.Command {
	name := sink + ":" + queue
	end := at - record.Micros(rng.IntN(4_000_000))
	k[name]++
	suffix, value := "start", `{"start":"earliest","wait":2000000}`
	if n := k[name] / 2; n > 0 && k[name]%2 == 0 {
		suffix, value = "intent", fmt.Sprintf(`{"k":%d,"tStart":0,"tEnd":%d}`, n, end)
	} else if n > 0 {
		suffix, value = "committed", fmt.Sprintf(`{"k":%d,"tEnd":%d}`, n, end)
	}
	return kvCmd(kv.Op{
		Kind: kv.Put, NS: state.SinkNamespace, Key: "s3:" + name + ":" + suffix, Value: []byte(value), Forever: true,
	})
}
