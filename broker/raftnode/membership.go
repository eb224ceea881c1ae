package raftnode

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
)

// Limits that a membership change is checked against.
const (
	livenessTimeout = 3 * heartbeatTimeout // a node counts as live if its last response is no older than this
	promoteMaxLag   = 1000                 // a learner that lags by more entries is not promoted
)

// Membership returns the members as this node knows them.
func (n *Node) Membership() protocol.Membership {
	applied := n.appliedMembers()
	latest := n.raft.GetConfiguration().Configuration()
	committed := n.raft.CommitIndex()
	// raft uses new members before their entry is committed and applied.
	inFlight := !slices.Equal(latest.Servers, applied.config.Servers)

	_, leader := n.raft.LeaderWithID()
	m := protocol.Membership{
		NodeID:              numericID(raft.ServerID(n.opts.NodeID)),
		Source:              "follower",
		Term:                n.raft.CurrentTerm(),
		Voters:              []int{},
		Learners:            []int{},
		MembershipIndex:     applied.index,
		MembershipCommitted: !inFlight,
		ChangeInFlight:      inFlight,
		LastLogIndex:        n.raft.LastIndex(),
		CommittedIndex:      committed,
		LiveWithinMs:        livenessTimeout.Milliseconds(),
		PromoteMaxLag:       promoteMaxLag,
		Members:             []protocol.Member{},
	}
	if leader != "" {
		id := numericID(leader)
		m.Leader = &id
	}

	isLeader := n.raft.State() == raft.Leader
	if isLeader {
		m.Source = "leader"
	} else if last := n.raft.LastContact(); !last.IsZero() {
		m.ViewAgeMs = max(0, n.opts.Now().Sub(last).Milliseconds())
	}

	servers := slices.Clone(latest.Servers)
	slices.SortFunc(servers, func(a, b raft.Server) int { return numericID(a.ID) - numericID(b.ID) })
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			m.Voters = append(m.Voters, numericID(s.ID))
		} else {
			m.Learners = append(m.Learners, numericID(s.ID))
		}
		m.Members = append(m.Members, n.describeMember(s, isLeader, m.LastLogIndex))
	}
	return m
}

func (n *Node) describeMember(s raft.Server, isLeader bool, last uint64) protocol.Member {
	addr := peer.ParseMember(string(s.ID), string(s.Address))
	m := protocol.Member{NodeID: numericID(s.ID), Voter: s.Suffrage == raft.Voter, Raft: addr.Raft, HTTP: addr.HTTP}
	if !isLeader {
		return m
	}

	matched := last
	lag := uint64(0)
	ack := int64(0)
	live := true
	if string(s.ID) != n.opts.NodeID {
		f, known := n.progressOf(string(s.ID))
		since := n.opts.Elapsed() - f.lastAck
		matched = f.matched
		lag = last - min(last, f.matched)
		live = known && since <= livenessTimeout
		ack = since.Milliseconds()
		if !known {
			m.Matched = &matched
			m.Lag = &lag
			m.Live = &live
			return m
		}
	}

	m.Matched = &matched
	m.Lag = &lag
	m.LastAckMs = &ack
	m.Live = &live
	return m
}

func (n *Node) progressOf(id string) (progress, bool) {
	if n.progress == nil {
		return progress{}, false
	}
	return n.progress.get(id)
}

// numericID parses a node ID. It returns 0 if the ID is not a number.
func numericID(id raft.ServerID) int {
	n, err := strconv.Atoi(string(id))
	if err != nil {
		return 0
	}
	return n
}

// defaultChangeTimeout is how long a change may take when the caller sets no deadline.
const defaultChangeTimeout = 30 * time.Second

// membersKey is the key under which the stable store keeps the latest configuration entry. The
// value is the entry's index as a u64, followed by the entry's data. The key exists once the
// membership has changed or entry 1 was truncated.
//
// Snapshots also hold the configuration, but startup does not use that copy: a corrupt snapshot
// must not prevent a node with an intact state from starting.
const membersKey = "Members"

// configEntry is a raft configuration and the log entry that holds it.
type configEntry struct {
	index  uint64 // index of the entry
	data   []byte // encoded config
	config raft.Configuration
}

// readMembers returns the latest applied configuration entry, or entry 1 if membersKey is not set
// yet. Unapplied configuration entries are left out, because raft reads them itself. The result is
// empty for a node that waits to be added.
func readMembers(l *raftlog.Log, s raftlog.Store) (configEntry, error) {
	first, err := l.FirstIndex()
	if err != nil {
		return configEntry{}, err
	}

	value, err := s.Get([]byte(membersKey))
	if err != nil {
		return configEntry{}, err
	}
	if first > 1 || len(value) > 0 {
		return decodeConfigEntry(value)
	}

	if first == 0 {
		return configEntry{}, nil
	}

	var e raft.Log
	if err := l.GetLog(1, &e); err != nil {
		return configEntry{}, err
	}
	if e.Type != raft.LogConfiguration {
		return configEntry{}, fmt.Errorf("raft log entry 1 is not a configuration entry: %w",
			raftlog.ErrCorruptEntry)
	}
	config, err := decodeMembers(e.Data)
	return configEntry{index: 1, data: e.Data, config: config}, err
}

// decodeConfigEntry decodes the value of membersKey.
func decodeConfigEntry(value []byte) (configEntry, error) {
	if len(value) <= 8 {
		return configEntry{}, errors.New("the raft log no longer has entry 1 and raft/meta has no cluster " +
			"membership: restore the directory from a backup")
	}
	config, err := decodeMembers(value[8:])
	return configEntry{index: binary.BigEndian.Uint64(value), data: value[8:], config: config}, err
}

// storeMembers persists a committed configuration, so that Truncate may remove its entry.
func (n *Node) storeMembers(index uint64, config raft.Configuration) {
	n.membersMu.Lock()
	defer n.membersMu.Unlock()
	if index <= n.members.index {
		return
	}
	m := configEntry{index: index, data: raft.EncodeConfiguration(config), config: config}
	if err := n.store.Set([]byte(membersKey), m.encode()); err != nil {
		n.fail(fmt.Errorf("raft log: store cluster membership: %w", err))
		return
	}
	n.members = m
}

func (n *Node) appliedMembers() configEntry {
	n.membersMu.Lock()
	defer n.membersMu.Unlock()
	return n.members
}

func (m configEntry) encode() []byte {
	return append(binary.BigEndian.AppendUint64(nil, m.index), m.data...)
}

// decodeMembers decodes raft's configuration, and turns a panic of raft into an error.
func decodeMembers(data []byte) (config raft.Configuration, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("decode cluster membership: %v: %w", p, raftlog.ErrCorruptEntry)
		}
	}()
	return raft.DecodeConfiguration(data), nil
}
