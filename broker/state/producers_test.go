package state_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/dedup"
	"queen/broker/state/producer"
	"queen/internal/testutil/crashdisk"
	"queen/stages/record"
)

// sequencedAppend returns two records of an idempotent producer for the partition "0".
func sequencedAppend(id int64, sequence int32) command.PushAppend {
	a := command.PushAppend{
		Partition: "0", Flags: record.FlagNumbered, Count: 2, FirstID: dedup.AppendProducerID(nil, id, 0, sequence),
		Producer: &producer.Append{
			ID: producer.ID{Producer: id}, Batches: []producer.Batch{{Sequence: sequence, Count: 2}},
		},
	}
	for i := range int32(2) {
		txID := dedup.AppendProducerID(nil, id, 0, sequence+i)
		a.Block = segment.AppendMessage(a.Block, segment.Message{TxID: txID, Payload: []byte("1")})
		a.Weight += int32(record.Weight(len(txID), len("0"), 1))
	}
	return a
}

func appendCmd(queue string, a command.PushAppend) command.Command {
	p := command.Push{Tenant: tenantOne, Queues: []command.PushQueue{{Name: queue}}, Appends: []command.PushAppend{a}}
	return command.Command{Kind: command.KindPush, Body: p.Append(nil)}
}

// expectProduce pushes a sequencedAppend, and checks what becomes of it.
func (n *node) expectProduce(queue string, id int64, sequence int32, want string) {
	n.t.Helper()
	a := sequencedAppend(id, sequence)
	result := n.apply(1, appendCmd(queue, a))[0].(*state.PushResult).Appends[0]
	got := fmt.Sprint("stored at ", result.Base)
	if r := result.Refusal; r != nil {
		verdict, offset := r.Recent.Judge(a.Producer.Batches[0])
		got = map[producer.Verdict]string{
			producer.Gap: "gap", producer.TooOld: "too old", producer.Duplicate: fmt.Sprint("duplicate of ", offset),
		}[verdict]
		if r.TooManyProducers {
			got = "too many"
		}
	}
	if got != want {
		n.t.Errorf("producer %d, sequence %d: %q, want %q", id, sequence, got, want)
	}
}

// passHour advances the TTL clock by one hour.
func (n *node) passHour() {
	ticks := make([]command.Command, 3600)
	for i := range ticks {
		ticks[i] = command.Command{Kind: command.KindTick, Time: n.Now() + record.Micros(i+1)*1_000_000}
	}
	e := command.AppendEntry(nil)
	for _, tick := range ticks {
		e = command.AppendCommand(e, tick)
	}
	if _, err := n.Apply(n.Applied()+1, e); err != nil {
		n.t.Fatal(err)
	}
}

func (n *node) expectProducerEntries(want int) {
	n.t.Helper()
	dump, err := n.Dump()
	if got := strings.Count(dump, "\np "); err != nil || got != want || strings.Contains(dump, "\nn ") != (want > 0) {
		n.t.Errorf("%d producer entries, want %d; %v\n%s", got, want, err, dump)
	}
}

func TestProducersAndTheirIDsSurviveARestart(t *testing.T) {
	fs := crashdisk.New()
	n := openNode(t, fs, 1)
	for i := range int32(6) {
		n.expectProduce("q", 7, 2*i, fmt.Sprint("stored at ", 2*i))
	}
	n.expectProducerEntries(1)
	n.close()

	n = openNode(t, fs, 2)
	defer n.close()
	n.expectProduce("q", 7, 0, "too old")
	n.expectProduce("q", 7, 2, "duplicate of 2")
	n.expectProduce("q", 7, 14, "gap")
	n.expectProduce("q", 7, 12, "stored at 12")

	n.read(func(r *state.Reader) {
		q, _ := r.Queue(tenantOne, "q")
		p, _ := r.Partition(q.ID, "0")
		for sequence := range int32(15) {
			m, found, err := r.FindMessage(state.Location{Queue: q, Partition: p},
				dedup.AppendProducerID(nil, 7, 0, sequence))
			if err != nil || found != (sequence < 14) || (found && m.Offset != int64(sequence)) {
				t.Errorf("sequence %d: found %v at %d, %v", sequence, found, m.Offset, err)
			}
		}
	})

	n.SetMaxProducers(1)
	n.expectProduce("q", 8, 0, "too many")
}

func TestIdleProducerExpiresAfterOneToTwoHours(t *testing.T) {
	n := newNode(t)
	n.expectProduce("q", 7, 0, "stored at 0")
	n.expectProduce("q", 8, 0, "stored at 2")
	n.apply(n.Now()+30*24*3600_000_000, tickCmd()) // a cluster that is down forgets nothing
	n.passHour()
	n.expectProduce("q", 8, 0, "duplicate of 2")
	n.expectProduce("q", 7, 2, "stored at 4")
	n.expectProducerEntries(2)

	n.passHour()
	n.expectProduce("q", 8, 2, "gap")
	n.expectProduce("q", 7, 2, "duplicate of 4")
	n.expectProducerEntries(1)

	n.passHour()
	retain := command.Retain{MaxAppends: 1, Queues: []record.QueueID{1}}
	n.apply(1, command.Command{Kind: command.KindRetain, Body: retain.Append(nil)})
	n.expectProducerEntries(0)
}

func TestProducersOfATenantAreLimited(t *testing.T) {
	n := newNode(t)
	n.SetMaxProducers(2)
	n.expectProduce("a", 7, 0, "stored at 0")
	n.expectProduce("b", 7, 0, "stored at 0")
	n.expectProduce("b", 8, 0, "too many")
	n.passHour()
	n.expectProduce("b", 7, 2, "stored at 2")
	n.apply(1, appendCmd("a", sequencedAppend(7, 2)), deleteAtOnceCmd("a"))
	n.expectProducerEntries(1)
	n.expectProduce("b", 8, 0, "stored at 4")
}

// Apply stores a numbered append without reading it, so Check must find whatever is wrong with it.
func TestCheckRejectsAppendsThatMisdescribeTheirBlock(t *testing.T) {
	n := newNode(t)
	check := func(a command.PushAppend) error {
		_, err := n.Check(command.KindPush, appendCmd("q", a).Body)
		return err
	}
	if err := check(sequencedAppend(7, 0)); err != nil {
		t.Fatal(err)
	}

	for name, change := range map[string]func(a *command.PushAppend){
		"truncated block": func(a *command.PushAppend) { a.Block = a.Block[:len(a.Block)-1] },
		"not compressed":  func(a *command.PushAppend) { a.Flags |= record.FlagCompressed },
		"count":           func(a *command.PushAppend) { a.Count, a.Producer = 1, nil },
		"weight":          func(a *command.PushAppend) { a.Weight-- },
		"first ID":        func(a *command.PushAppend) { a.FirstID = []byte("k7.0.1") },
		"event times":     func(a *command.PushAppend) { a.Times.Add([]byte(`{"kafka":1,"timestamp":5}`)) },
		"batches":         func(a *command.PushAppend) { a.Producer.Batches[0].Count = 3 },
		"too large after decompression": func(a *command.PushAppend) {
			m := segment.Message{TxID: []byte("t"), Payload: make([]byte, 200_000)}
			block := segment.AppendMessage(nil, m)
			size, _ := segment.Compress(block, nil)
			*a = command.PushAppend{
				Flags: record.FlagCompressed, Count: 300, Weight: 300 * int32(record.Weight(1, 0, len(m.Payload))),
				Block: []byte(strings.Repeat(string(block[:size]), 300)),
			}
		},
	} {
		a := sequencedAppend(7, 0)
		change(&a)
		if check(a) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
