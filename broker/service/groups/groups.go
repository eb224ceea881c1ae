// Package groups reads the consumer groups of both protocols in the same way, for the routes, the
// metrics and the console. The state machine has Queen's own groups (package consume), and KV
// entries have the offsets of Kafka groups (package kafkastore). Every node has both.
//
// Tests: go test ./broker/api ./internal/node ./internal/health -run Group
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package groups

import (
	"context"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// ID identifies a group among the groups of a queue. A Kafka group and a Queen group with the same
// name are unrelated.
type ID struct {
	Name  string
	Kafka bool
}

// Status is what a group's positions in all partitions of a queue add up to.
type Status struct {
	// StalledSince is the time since which the group has had messages waiting without completing
	// any. It is 0 if no message waits, and may be in the future (consume.Progress.StalledSince).
	StalledSince record.Micros
	Missed       consume.Missed
	// Uncommitted has the partitions, at most 1,024, in which a Kafka group has committed no offset.
	// Its lag there is unknown: the group may be reading them, or skip them on purpose. So they do not
	// count for StalledSince.
	Uncommitted []state.Partition
}

// Reader reads groups from a node's applied state. It works in pages, and each page waits for a turn
// (state.State.InTurn).
type Reader struct {
	State *state.State
	Turns record.TenantID // the tenant whose turns are used
	// History is for the lag of Kafka groups (kafkastore.Reader). It may be nil.
	History sinkstate.History
}

// Offsets returns a reader of the offsets of a tenant's Kafka groups.
func (r Reader) Offsets(tenant record.TenantID) kafkastore.Reader {
	return kafkastore.Reader{State: r.State, Tenant: tenant, Turns: r.Turns, History: r.History}
}

// Each visits the groups of a queue until visit returns an error: Queen's groups by name, and then
// the Kafka groups by name. A queue that has been deleted has no groups.
func (r Reader) Each(ctx context.Context, queue *state.QueueConfig, visit func(ID) error) error {
	var own []ID
	exists := false
	err := r.State.Read(func(rd *state.Reader) error {
		_, exists = rd.QueueByID(queue.ID)
		if exists {
			for _, g := range rd.Consumers(queue.ID).Groups() {
				own = append(own, ID{Name: g.Name})
			}
		}
		return nil
	})

	for i := 0; i < len(own) && err == nil; i++ {
		err = visit(own[i])
	}
	if err != nil || !exists {
		return err
	}

	return r.Offsets(queue.Tenant).EachGroup(ctx, queue.ID, func(name string) error {
		return visit(ID{Name: name, Kafka: true})
	})
}

// Has reports whether a queue has a group. A Kafka group must have committed an offset there.
func (r Reader) Has(ctx context.Context, queue *state.QueueConfig, id ID) (has bool, err error) {
	if id.Kafka {
		return r.Offsets(queue.Tenant).Has(ctx, kafkastore.Subscription{Queue: queue.ID, Group: id.Name})
	}
	err = r.ReadOwn(queue.ID, id.Name, func(*consume.Group) { has = true })
	return has, err
}

// ReadOwn calls read with one of Queen's own groups, under the state's lock. It does nothing if the
// group or its queue does not exist.
func (r Reader) ReadOwn(queue record.QueueID, name string, read func(*consume.Group)) error {
	return r.State.Read(func(rd *state.Reader) error {
		_, exists := rd.QueueByID(queue)
		if exists && rd.Consumers(queue).Group(name) != nil {
			read(rd.Consumers(queue).Group(name))
		}
		return nil
	})
}

// Scan visits the position of a group in each partition, and returns the group's status. See
// state.State.ScanProgress and kafkastore.Reader.ScanProgress.
func (r Reader) Scan(
	ctx context.Context, queue *state.QueueConfig, id ID, visit func(state.Partition, consume.Progress) error,
) (status Status, err error) {
	add := func(p state.Partition, progress consume.Progress) error {
		status.StalledSince = progress.EarlierStall(status.StalledSince)
		return visit(p, progress)
	}

	if id.Kafka {
		sub := kafkastore.Subscription{Queue: queue.ID, Group: id.Name}
		summary, uncommitted, err := r.Offsets(queue.Tenant).ScanProgress(ctx, sub, add)
		if status.StalledSince != 0 {
			status.StalledSince = max(status.StalledSince, summary.LastProgress)
		}
		status.Missed = summary.Missed
		status.Uncommitted = uncommitted
		return status, err
	}

	if err := r.State.ScanProgress(ctx, r.Turns, queue.ID, id.Name, add); err != nil {
		return status, err
	}
	err = r.ReadOwn(queue.ID, id.Name, func(g *consume.Group) { status.Missed = g.Missed() })
	return status, err
}
