package raftnode

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"queen/broker/raftlog"
)

// membersKey stores the members of the cluster in the stable store: u64 raft index of the entry
// that named them, then the data of that entry. The key exists once an entry after the first one
// named members, or once the log no longer begins at entry 1 (docs/formats.md section 1.2).
//
// A snapshot holds the members too, for nodes that have nothing else. They are not read from there:
// a broken snapshot beside an intact state must not keep a node from starting.
const membersKey = "Members"

// configEntry are the nodes of the cluster, as one log entry names them.
type configEntry struct {
	index  uint64 // index of the entry that names them
	data   []byte // data of that entry
	config raft.Configuration
}

// readMembers reads the members of the cluster: those of the newest applied entry that named them,
// or else those of entry 1. raft itself reads the entries that are not applied yet. A node that
// waits to be added has neither.
func readMembers(l *raftlog.Log, s raftlog.Store) (configEntry, error) {
	first, err := l.FirstIndex()
	if err != nil {
		return configEntry{}, err
	}
	value, err := s.Get([]byte(membersKey))
	if err != nil && err.Error() != notFound {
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
		return configEntry{}, fmt.Errorf("raft log entry 1 does not name the members of the cluster: %w",
			raftlog.ErrCorruptEntry)
	}
	config, err := decodeMembers(e.Data)
	return configEntry{index: 1, data: e.Data, config: config}, err
}

// decodeConfigEntry decodes the value of membersKey.
func decodeConfigEntry(value []byte) (configEntry, error) {
	if len(value) <= 8 {
		return configEntry{}, errors.New("the raft log begins behind its entry 1, " +
			"and raft/meta does not name the members of the cluster: restore the folder from a copy")
	}
	config, err := decodeMembers(value[8:])
	return configEntry{index: binary.BigEndian.Uint64(value), data: value[8:], config: config}, err
}

// storeMembers stores the members that a committed entry names. They are durable before the log may
// be cut after that entry (Truncate).
func (n *Node) storeMembers(index uint64, config raft.Configuration) {
	n.membersMu.Lock()
	defer n.membersMu.Unlock()
	if index <= n.members.index {
		return
	}
	m := configEntry{index: index, data: raft.EncodeConfiguration(config), config: config}
	if err := n.store.Set([]byte(membersKey), m.encode()); err != nil {
		n.fail(fmt.Errorf("raft log: keep the members of the cluster: %w", err))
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
			err = fmt.Errorf("the members of the cluster cannot be read: %v: %w", p, raftlog.ErrCorruptEntry)
		}
	}()
	return raft.DecodeConfiguration(data), nil
}
