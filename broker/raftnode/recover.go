package raftnode

import (
	"fmt"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
)

// Recovery makes a node the only member of its cluster, while raft is not running. It takes the
// steps of raft.RecoverCluster, which cannot be called here because that function restores and
// snapshots the state through raft (see truncate.go).
type Recovery struct {
	Dir   string      // directory of the raft log, for error messages
	Self  peer.Member // without addresses in single-node mode
	Store raftlog.Store
	Base  raftlog.Base // the last entry that the latest snapshot covers
	State StateMachine
}

func (r Recovery) log() *raftlog.Log {
	l := raftlog.New(r.Store, raftlog.Options{Fatal: func(error) {}}) // the error is also returned
	l.SetBase(r.Base)
	return l
}

// Voters returns the voters of the latest applied configuration. It fails if the log belongs to
// another node.
func (r Recovery) Voters() ([]peer.Member, error) {
	if _, err := checkOwner(r.Dir, r.Store, r.Self.ID); err != nil {
		return nil, err
	}
	members, err := readMembers(r.log(), r.Store)
	if err != nil {
		return nil, err
	}

	var voters []peer.Member
	for _, s := range members.config.Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, peer.ParseMember(string(s.ID), string(s.Address)))
		}
	}
	return voters, nil
}

// Run appends two entries: a configuration in which this node is the only member, and an entry that
// sets the recovery ID and makes the cluster unconfirmed. It applies the whole log, including entries
// that may not have been committed. Run then calls snapshot, which must make a durable snapshot of the
// state. Finally, Run truncates the log. Nodes that join later therefore start from that snapshot, and
// never take on the identity of the old cluster.
//
// After a failure or a crash, Run must be repeated before raft starts.
func (r Recovery) Run(id [16]byte, snapshot func(SnapshotMeta) error) error {
	if _, err := checkOwner(r.Dir, r.Store, r.Self.ID); err != nil {
		return err
	}

	l := r.log()
	meta, err := r.appendEntries(l, id)
	if err != nil {
		return fmt.Errorf("raft log in %s: %w", r.Dir, err)
	}

	last := meta.MembersIndex + 1
	for index := r.State.Applied() + 1; index <= last; index++ {
		var e raft.Log
		if err := l.GetLog(index, &e); err != nil {
			return err
		}
		if e.Type != raft.LogCommand {
			continue
		}
		if _, err := r.State.Apply(index, e.Data); err != nil {
			return err
		}
	}

	if err := snapshot(meta); err != nil {
		return err
	}
	first, err := l.FirstIndex()
	if err != nil {
		return err
	}
	return l.DeleteRange(first, last-1)
}

// appendEntries writes the new configuration and the two commands in a new term, and lets this
// node vote.
func (r Recovery) appendEntries(l *raftlog.Log, id [16]byte) (SnapshotMeta, error) {
	last, err := l.LastIndex()
	if err != nil {
		return SnapshotMeta{}, err
	}
	term, err := StoredTerm(r.Store)
	if err != nil {
		return SnapshotMeta{}, err
	}

	// After a restore from a backup, the log is empty and only the snapshot knows the index and the
	// term.
	last = max(last, r.Base.Index)
	term = max(term, r.Base.Term) + 1
	if err := r.Store.SetUint64([]byte(raftlog.CurrentTermKey), term); err != nil {
		return SnapshotMeta{}, err
	}

	self := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(r.Self.ID), Address: serverAddress(r.Self)}
	members := configEntry{
		index: last + 1,
		data:  raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{self}}),
	}
	entry := command.AppendCommand(command.AppendEntry(nil),
		command.Command{Kind: command.KindRecover, Time: r.State.Now(), Body: id[:]})
	entry = command.AppendCommand(entry, command.Command{Kind: command.KindUnconfirm, Time: r.State.Now()})

	if err := l.StoreLogs([]*raft.Log{
		{Index: last + 1, Term: term, Type: raft.LogConfiguration, Data: members.data},
		{Index: last + 2, Term: term, Type: raft.LogCommand, Data: entry},
	}); err != nil {
		return SnapshotMeta{}, err
	}
	if err := r.Store.Set([]byte(membersKey), members.encode()); err != nil {
		return SnapshotMeta{}, err
	}

	meta := SnapshotMeta{Term: term, MembersIndex: members.index, Members: members.data}
	return meta, r.Store.SetUint64([]byte(voteGateKey), 0)
}
