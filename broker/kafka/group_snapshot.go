package kafka

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state/kv"
)

// Clients expect a group to survive a restart of its coordinator. If the next coordinator did not
// know the members, Java's commitSync would throw. And with auto.offset.reset=latest, a member
// would skip the new records of each partition in which it has not committed yet.
//
// So the group's fence holds a snapshot: the members that were last given partitions. The next
// coordinator restores the group before the first request that could change it. The last member
// that leaves clears the snapshot. If that member crashes instead, the snapshot expires with the fence.

// maxSnapshotBytes leaves room for the rest of the fence. It holds about 200 typical members.
const maxSnapshotBytes = kv.MaxValue - 6<<10

// groupSnapshot is the stored form of a generation.
type groupSnapshot struct {
	// Generation and Leader together differ from those of any other snapshot.
	Generation int32  `json:"generation"`
	Leader     string `json:"leader"`

	ProtocolType string           `json:"protocolType"`
	Protocol     string           `json:"protocol"`
	Members      []memberSnapshot `json:"members,omitempty"`
}

// memberSnapshot lacks the member's subscription, which the member sends again in the next rebalance.
type memberSnapshot struct {
	ID              string            `json:"id"`
	InstanceID      *string           `json:"instanceId,omitempty"`
	ClientID        string            `json:"clientId"`
	Host            string            `json:"host"`
	SessionMillis   int64             `json:"sessionMs"`
	RebalanceMillis int64             `json:"rebalanceMs"`
	Protocols       []string          `json:"protocols"`
	Assignment      []byte            `json:"assignment"`
	Queues          *service.QueueSet `json:"queues,omitempty"`
	Loading         []string          `json:"loading,omitempty"`
}

// encodeSnapshot returns the snapshot of the current generation. If the members take more than limit
// bytes, they are left out, and will have to join again at the next coordinator.
func (g *group) encodeSnapshot(limit int) []byte {
	r := groupSnapshot{
		Generation:   g.generation,
		Leader:       g.members[0].id,
		ProtocolType: g.protocolType,
		Protocol:     g.protocol,
	}
	for _, m := range g.members {
		stored := memberSnapshot{
			ID:              m.id,
			InstanceID:      m.instanceID,
			ClientID:        m.clientID,
			Host:            m.host,
			SessionMillis:   m.sessionTimeout.Milliseconds(),
			RebalanceMillis: m.rebalanceTimeout.Milliseconds(),
			Assignment:      m.assignment,
			Queues:          m.queues,
			Loading:         m.loading,
		}
		for _, p := range m.protocols {
			stored.Protocols = append(stored.Protocols, p.Name)
		}

		encoded, _ := json.Marshal(stored) // encoding strings and numbers cannot fail
		limit -= len(encoded) + 1
		if limit < 0 {
			r.Members = nil
			break
		}
		r.Members = append(r.Members, stored)
	}

	encoded, _ := json.Marshal(r)
	return encoded
}

// restore turns a group without members into the stable group of a snapshot. The sessions of the
// members begin at elected.
func (g *group) restore(elected time.Time, r groupSnapshot, memory reservation) error {
	restored := group{
		state:        stateStable,
		generation:   r.Generation,
		protocolType: r.ProtocolType,
		protocol:     r.Protocol,
		memory:       memory,
	}

	for _, stored := range r.Members {
		m := &member{
			identity:         identity{id: stored.ID, instanceID: stored.InstanceID},
			clientID:         stored.ClientID,
			host:             stored.Host,
			sessionTimeout:   time.Duration(stored.SessionMillis) * time.Millisecond,
			rebalanceTimeout: time.Duration(stored.RebalanceMillis) * time.Millisecond,
			assignment:       stored.Assignment,
			queues:           stored.Queues,
			loading:          stored.Loading,
		}
		m.expires = elected.Add(m.sessionTimeout)
		m.isRestored = true
		for _, name := range stored.Protocols {
			m.protocols = append(m.protocols, kmsg.JoinGroupRequestProtocol{Name: name})
		}
		restored.members = append(restored.members, m)
	}

	restored.snapshot = restored.encodeSnapshot(maxSnapshotBytes)
	if err := restored.reserve(restored.members); err != nil {
		return err
	}
	*g = restored
	return nil
}

// restoreGroup restores a group that has no members, if its fence has a snapshot of an earlier term.
func (s *Server) restoreGroup(call *service.Call, h groupHandle) error {
	co := h.coordinator
	isEmpty := false
	term, err := co.withGroup(h.name, func(g *group, _ time.Time) error {
		isEmpty = len(g.members) == 0
		return nil
	})
	if err != nil || !isEmpty {
		return err
	}

	if co.caughtUpIn.Load() != term { // an older snapshot has members that have been replaced
		if err := call.Barrier(); err != nil {
			return err
		}
		co.caughtUpIn.Store(term)
	}

	entry, err := h.store.LocalEntry(kafkastore.FenceKey(h.name))
	var fence struct { // see encodeFence
		Term     uint64        `json:"term"`
		Snapshot groupSnapshot `json:"roster"`
	}
	if json.Unmarshal(entry.Value, &fence) != nil || fence.Term == term || len(fence.Snapshot.Members) == 0 {
		return err
	}

	elected := s.startOf(term)
	return h.use(func(g *group, now time.Time) error {
		if co.term != term {
			return kerr.NotCoordinator
		}
		latest, err := h.store.LocalEntry(entry.Key)
		if len(g.members) > 0 || !bytes.Equal(latest.Value, entry.Value) {
			return err
		}

		err = g.restore(elected, fence.Snapshot, call.NewGroupMemory(fence.Snapshot.Members[0].Queues))
		g.expire(now)
		return err
	})
}

// startOf returns when this node first noticed that it leads in a term.
func (s *Server) startOf(term uint64) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if term > s.term {
		s.term = term
		s.termStart = s.opts.Now()
	}
	return s.termStart
}
