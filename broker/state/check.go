package state

import (
	"queen/broker/command"
	"queen/broker/consume"
	"queen/broker/kv"
)

// Estimates of work, in the unit of command.Load.Cost. They use only the command, so they assume a
// large state, and need not be exact: they decide whose turn it is, not what is accepted.
const (
	bytesPerCost  = 512
	costCommand   = 20
	costAppend    = 10
	costNewQueue  = 200
	costKey       = 10  // of a KV operation, a timer or a dead letter
	costCursor    = 20  // may search a segment
	costScan      = 500 // seeks, and may skip deleted keys
	costFailure   = 500 // may copy a message into a dead letter
	costWholeTurn = 1 << 20
)

// Check returns the load of a command, or an error if the command cannot be applied. Committing
// such a command would stop every node.
func Check(kind command.Kind, body []byte) (command.Load, error) {
	cost, err := checkCost(kind, body)
	tenant, _ := command.TenantOf(kind, body)
	return command.Load{Tenant: tenant, Cost: costCommand + len(body)/bytesPerCost + cost}, err
}

func checkCost(kind command.Kind, body []byte) (int, error) {
	if kind == command.KindPush {
		p, err := checkPush(body)
		return pushCost(&p), err
	}
	decoded, err := decodeEffect(command.Command{Kind: kind, Body: body})
	if err != nil {
		return 0, err
	}
	switch e := decoded.(type) {
	case kvEffect:
		return kvCost(e.Ops), nil
	case configureEffect:
		return costNewQueue, nil
	case popEffect:
		return e.Partitions * costCursor, nil
	case ackEffect:
		return acksCost(e.Cursors), nil
	case leaseEffect:
		return costCursor, nil
	case *transactionEffect:
		return e.cost(), nil
	}
	return costWholeTurn, nil // a seek, a delete or retention: the state decides how much they do
}

func pushCost(p *command.Push) (cost int) {
	for _, q := range p.Queues {
		if q.Config == 0 {
			cost += costNewQueue
		}
	}
	for i := range p.Appends {
		cost += costAppend + p.Appends[i].Count
	}
	return cost
}

func kvCost(ops []kv.Op) (cost int) {
	for i := range ops {
		cost += costKey * (1 + len(ops[i].Keys))
		if ops[i].Kind == kv.GetPrefix {
			cost += costScan + ops[i].Limit
		}
	}
	return cost
}

func acksCost(cursors []command.CursorAcks) (cost int) {
	for _, c := range cursors {
		cost += costCursor + len(c.Acks)
		for i := range c.Acks {
			if c.Acks[i].Status >= consume.Failed {
				cost += costFailure
			}
		}
	}
	return cost
}

func (t *transactionEffect) cost() int {
	cost := acksCost(t.Acks) + costKey*(len(t.Timers)+len(t.DeadLetters)+len(t.Leases))
	for _, p := range []*pushEffect{t.push, t.scheduled} {
		if p != nil {
			cost += pushCost(&p.Push)
		}
	}
	if t.documents != nil {
		cost += kvCost(t.documents.Ops)
	}
	return cost
}
