package state

import (
	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// Estimates of work, in the unit of command.Load.Cost. The estimates need not be exact: they decide
// which tenant proposes next, not which commands are accepted.
const (
	bytesPerCost      = 512
	partitionsPerCost = 256 // a new group compares each partition with the group's start time
	costCommand       = 20
	costAppend        = 5
	costGroup         = 3 // added to an append for each consumer group of its queue
	costNewQueue      = 200
	costKey           = 10  // for each KV operation, timer or dead letter
	costCursor        = 20  // using a group's cursor may search a segment
	costScan          = 500 // a prefix scan seeks, and may skip deleted keys
	costFailure       = 500 // a failed message may be copied into a dead letter
	costWholeTurn     = 1 << 20
)

// Check returns the load of a command: its tenant and its estimated work. Check returns an error if
// the command cannot be applied, because committing such a command would stop every node.
func (s *State) Check(kind command.Kind, body []byte) (load command.Load, err error) {
	var decoded effect
	if kind == command.KindPush {
		push := &pushEffect{}
		push.Push, err = command.DecodePush(body)
		decoded = push
	} else {
		decoded, err = decodeEffect(command.Command{Kind: kind, Body: body})
	}
	if err == nil {
		err = checkRecords(decoded)
	}
	if err != nil {
		return load, err
	}

	load.Tenant, _ = command.TenantOf(kind, body)
	load.Cost = costCommand + len(body)/bytesPerCost + costOf(s, decoded)
	switch e := decoded.(type) {
	case ackEffect:
		load.DeadLetters = command.MayStoreDeadLetters(e.Cursors)
	case *transactionEffect:
		load.DeadLetters = command.MayStoreDeadLetters(e.Acks)
	case bootstrapEffect:
		err = s.checkClusterVersion(e.Version)
	case upgradeEffect:
		err = s.checkClusterVersion(e.version)
	}
	return load, err
}

// checkRecords checks the blocks that a command pushes.
func checkRecords(e effect) error {
	switch e := e.(type) {
	case *pushEffect:
		return checkBlocks(&e.Push)
	case *transactionEffect:
		if e.push != nil {
			return checkBlocks(&e.push.Push)
		}
	}
	return nil
}

func costOf(s *State, e effect) int {
	switch e := e.(type) {
	case *pushEffect:
		return pushCost(s, e)
	case kvEffect:
		return kvCost(e.Ops)
	case popEffect:
		return popCost(s, e)
	case ackEffect:
		return acksCost(e.Cursors)
	case continueEffect:
		return costNewQueue + costKey*len(e.Partitions)
	case leaseEffect:
		return costCursor
	case keepAliveEffect:
		return costGroup * len(e.Queues)
	case *transactionEffect:
		return transactionCost(s, e)
	}
	// The other commands, such as a seek, a delete or retention, may do the maximum amount of work.
	return costWholeTurn
}

func pushCost(s *State, p *pushEffect) (cost int) {
	if p == nil {
		return 0
	}

	groups := make([]int, len(p.Queues))
	s.mu.RLock()
	for i, named := range p.Queues {
		q := s.findQueue(p.Tenant, named.Name)
		if q == nil {
			cost += costNewQueue
		} else {
			groups[i] = len(q.consumers.Groups())
		}
	}
	s.mu.RUnlock()

	for i := range p.Appends {
		a := &p.Appends[i]
		cost += a.Count + costAppend + costGroup*groups[a.Queue]
		if a.Flags&record.FlagCompressed != 0 {
			cost += int(a.Weight) / bytesPerCost
		}
	}
	return cost
}

func popCost(s *State, p popEffect) int {
	cost := p.Partitions * costCursor
	s.mu.RLock()
	defer s.mu.RUnlock()
	switch q := s.findQueue(p.Tenant, p.Queue); {
	case q == nil:
		cost += costNewQueue
	case q.consumers.Group(p.Group) == nil:
		cost += len(q.partitions) / partitionsPerCost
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

func transactionCost(s *State, t *transactionEffect) int {
	cost := pushCost(s, t.push) + pushCost(s, t.scheduled) + acksCost(t.Acks)
	cost += costKey * (len(t.Timers) + len(t.DeadLetters) + len(t.Leases))
	if t.documents != nil {
		cost += kvCost(t.documents.Ops)
	}
	return cost
}
