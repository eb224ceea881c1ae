package kafka

import (
	"bytes"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/service"
	"queen/broker/state/kv"
)

// The members of a group divide partitions among themselves in a rebalance, which has two rounds.
// First every member sends JoinGroup, and waits until all members have done so. That begins a new
// generation. Then every member sends SyncGroup, and waits until the group's leader has sent the
// assignment of each member. The leader is a client, and the broker passes on subscriptions
// and assignments unchanged. A member learns of the next rebalance from the
// response to a heartbeat.

// groupState has the names that Kafka's tools print.
type groupState string

const (
	stateJoining groupState = "PreparingRebalance"  // the first round
	stateSyncing groupState = "CompletingRebalance" // the second round
	stateStable  groupState = "Stable"
	stateEmpty   groupState = "Empty" // no members, but committed offsets
	stateDead    groupState = "Dead"  // neither members nor offsets
)

const (
	// initialDelay is how long a new group waits for more members. It is Kafka's default for
	// group.initial.rebalance.delay.ms.
	initialDelay = 3 * time.Second

	maxMembers = 1000
	// maxGroupBytes limits the memory of a group's members, and so the response to its leader.
	maxGroupBytes = 16 << 20
	// memberMemory is the memory in bytes of a member with its names, but without its protocols and
	// its assignment.
	memberMemory = 2048
)

// group is the membership of one consumer group. It does no I/O and reads no clock. The zero value
// is a group without members.
//
// Invariants:
//   - All members have a protocol in common.
//   - A member waits with JoinGroup only in stateJoining, and with SyncGroup only in stateSyncing.
//   - A member that waits does not expire, because it cannot send heartbeats.
type group struct {
	members      []*member // the first is the leader
	state        groupState
	generation   int32
	protocolType string // "consumer" for consumers
	protocol     string // the assignor of this generation

	notBefore time.Time // the first round does not end earlier
	deadline  time.Time // of the current round
	memory    reservation

	assigned     bool   // the leader has sent the assignments of this generation
	snapshot     []byte // of the last generation that was assigned; never modified
	renewFenceAt time.Time
}

// reservation is memory of a shared budget. Resize fails if the budget lacks room.
type reservation interface{ Resize(bytes int) error }

// identity is how a request names a member.
type identity struct {
	id         string  // chosen by the broker; empty in the first JoinGroup
	instanceID *string // group.instance.id, which stays the same when the client restarts
}

// member is a member of a group. Its byte slices are never modified, so responses may share them.
type member struct {
	identity
	clientID, host                   string
	sessionTimeout, rebalanceTimeout time.Duration
	protocols                        []kmsg.JoinGroupRequestProtocol // by preference
	assignment                       []byte
	queues                           *service.QueueSet // of its token
	loading                          []string          // its topics that were not loaded when it joined

	expires time.Time
	isNew   bool // the client has not been told the id yet
	// isRestored says that the member is only known from a snapshot. A newer process may have taken
	// over its instanceID just before the election, so the member must not fence that process.
	isRestored bool
	waiting    chan reply // set while a request waits; has room for the reply
}

// reply is the result of JoinGroup or SyncGroup.
type reply struct {
	err                    error
	generation             int32
	protocolType, protocol string
	leader, memberID       string
	members                []kmsg.JoinGroupResponseMember // only for the leader's JoinGroup
	assignment             []byte                         // only for SyncGroup
}

func (m *member) size() int {
	size := memberMemory + len(m.assignment) + len(m.queues.Claim())
	for _, p := range m.protocols {
		size += len(p.Name) + len(p.Metadata)
	}
	for _, topic := range m.loading {
		size += len(topic)
	}
	return size
}

// metadata returns what the member has sent for a protocol. For a consumer, that is its
// subscription.
func (m *member) metadata(protocol string) (metadata []byte, supported bool) {
	for _, p := range m.protocols {
		if p.Name == protocol {
			return p.Metadata, true
		}
	}
	return nil, false
}

// answer answers the request that waits, if there is one.
func (m *member) answer(now time.Time, r reply) {
	if m.waiting != nil {
		m.waiting <- r
		m.waiting = nil
		m.expires = now.Add(m.sessionTimeout)
	}
}

func sizeOf(members []*member) (size int) {
	for _, m := range members {
		size += m.size()
	}
	return size
}

// reserve sets the group's memory to what it needs with these members.
func (g *group) reserve(members []*member) error {
	if len(members) == 0 {
		return g.memory.Resize(0)
	}
	return g.memory.Resize(sizeOf(members) + len(g.snapshot))
}

// commonProtocol returns the protocol that the first member prefers among those that all support.
func commonProtocol(members []*member) (name string, ok bool) {
	for _, p := range members[0].protocols {
		lacks := func(m *member) bool {
			_, supported := m.metadata(p.Name)
			return !supported
		}
		if !slices.ContainsFunc(members, lacks) {
			return p.Name, true
		}
	}
	return "", false
}

// indexOfInstance returns the index of the member with a group.instance.id, or -1.
func (g *group) indexOfInstance(instanceID *string) int {
	return slices.IndexFunc(g.members, func(m *member) bool {
		return instanceID != nil && m.instanceID != nil && *m.instanceID == *instanceID
	})
}

// find returns the index of a member.
func (g *group) find(who identity) (int, error) {
	i := g.indexOfInstance(who.instanceID)
	if i >= 0 && g.members[i].id != who.id && !g.members[i].isRestored {
		return -1, kerr.FencedInstanceID
	}
	i = slices.IndexFunc(g.members, func(m *member) bool { return m.id == who.id })
	if i < 0 {
		return -1, kerr.UnknownMemberID
	}
	return i, nil
}

// touch returns a member of the current generation, and renews its session.
func (g *group) touch(now time.Time, who identity, generation int32) (*member, error) {
	i, err := g.find(who)
	if err != nil {
		return nil, err
	}
	if generation != g.generation {
		return nil, kerr.IllegalGeneration
	}
	m := g.members[i]
	m.isRestored = false
	m.expires = now.Add(m.sessionTimeout)
	return m, nil
}

// join adds m, or lets m replace the member with its id or its group.instance.id. Unless join
// fails, the reply is sent to m.waiting, at once or when the first round ends.
func (g *group) join(now time.Time, protocolType string, m *member) (err error) {
	i := g.indexOfInstance(m.instanceID)
	if !m.isNew {
		if i, err = g.find(m.identity); err != nil {
			return err
		}
	}
	if !m.isNew && i > 0 && g.state != stateJoining && sameProtocols(g.members[i], m) {
		m.waiting <- g.joinReply(g.members[i]) // the member has only missed the last reply
		return nil
	}

	members := slices.Clone(g.members)
	if i < 0 {
		members = append(members, m)
	} else {
		members[i] = m
	}

	_, compatible := commonProtocol(members)
	switch {
	case !compatible || (len(members) > 1 && protocolType != g.protocolType):
		return kerr.InconsistentGroupProtocol
	case len(members) > maxMembers || sizeOf(members) > maxGroupBytes:
		return kerr.GroupMaxSizeReached
	}
	if err := g.reserve(members); err != nil {
		return err
	}

	switch {
	case len(g.members) == 0:
		g.notBefore = now.Add(initialDelay)
		g.startRound(now, stateJoining, members)
	case i >= 0 && m.isNew:
		g.members[i].answer(now, reply{err: kerr.FencedInstanceID})
	case i >= 0:
		g.members[i].answer(now, reply{err: kerr.RebalanceInProgress})
	}

	g.rebalance(now)
	g.members = members
	g.protocolType = protocolType
	g.tryEndJoining(now)
	return nil
}

func sameProtocols(a, b *member) bool {
	return slices.EqualFunc(a.protocols, b.protocols, func(x, y kmsg.JoinGroupRequestProtocol) bool {
		return x.Name == y.Name && bytes.Equal(x.Metadata, y.Metadata)
	})
}

// startRound gives a round the longest rebalance timeout of the members.
func (g *group) startRound(now time.Time, state groupState, members []*member) {
	var timeout time.Duration
	for _, m := range members {
		timeout = max(timeout, m.rebalanceTimeout)
	}
	g.state = state
	g.deadline = now.Add(timeout)
}

// rebalance starts the first round, unless it is running.
func (g *group) rebalance(now time.Time) {
	if g.state == stateJoining {
		return
	}
	for _, m := range g.members {
		m.answer(now, reply{err: kerr.RebalanceInProgress})
	}
	g.startRound(now, stateJoining, g.members)
}

// tryEndJoining starts the next generation if all members have joined.
func (g *group) tryEndJoining(now time.Time) {
	isAbsent := func(m *member) bool { return m.waiting == nil }
	isEarly := now.Before(g.notBefore) && now.Before(g.deadline)
	if g.state != stateJoining || len(g.members) == 0 || isEarly || slices.ContainsFunc(g.members, isAbsent) {
		return
	}

	g.generation++
	g.assigned = false
	g.notBefore = time.Time{}
	g.protocol, _ = commonProtocol(g.members)
	g.startRound(now, stateSyncing, g.members)

	for _, m := range g.members {
		m.isNew = false
		m.answer(now, g.joinReply(m))
	}
}

func (g *group) replyTo(m *member) reply {
	return reply{
		generation:   g.generation,
		protocolType: g.protocolType,
		protocol:     g.protocol,
		leader:       g.members[0].id,
		memberID:     m.id,
		assignment:   m.assignment,
	}
}

func (g *group) joinReply(m *member) reply {
	r := g.replyTo(m)
	if m != g.members[0] {
		return r
	}
	for _, other := range g.members {
		metadata, _ := other.metadata(g.protocol)
		r.members = append(r.members, kmsg.JoinGroupResponseMember{
			MemberID:         other.id,
			InstanceID:       other.instanceID,
			ProtocolMetadata: metadata,
		})
	}
	return r
}

// assign is the first step of SyncGroup. assignments is by member id, and counts only the first
// time that the leader sends it. snapshotLimit is as in encodeSnapshot.
func (g *group) assign(who identity, assignments map[string][]byte, snapshotLimit int) error {
	if g.state != stateSyncing || g.assigned || who.id != g.members[0].id {
		return nil
	}

	size := sizeOf(g.members) + kv.MaxValue // the snapshot is not encoded yet
	for _, m := range g.members {
		size += len(assignments[m.id])
	}
	if err := g.memory.Resize(size); err != nil {
		return err
	}

	for _, m := range g.members {
		m.assignment = bytes.Clone(assignments[m.id])
	}
	g.assigned = true
	g.snapshot = g.encodeSnapshot(snapshotLimit)
	return g.reserve(g.members)
}

// sync is the last step of SyncGroup. The leader's call ends the second round, so the snapshot must
// have been stored. Unless sync fails, the reply is sent to waiting, at once or when the round ends.
func (g *group) sync(now time.Time, who identity, generation int32, waiting chan reply) error {
	m, err := g.touch(now, who, generation)
	if err != nil {
		return err
	}
	if g.state == stateJoining {
		return kerr.RebalanceInProgress
	}

	if m == g.members[0] {
		g.state = stateStable
	}
	m.answer(now, reply{err: kerr.RebalanceInProgress})
	m.waiting = waiting

	if g.state == stateStable {
		for _, m := range g.members {
			m.answer(now, g.replyTo(m))
		}
	}
	return nil
}

func (g *group) heartbeat(now time.Time, who identity, generation int32) error {
	_, err := g.touch(now, who, generation)
	if err == nil && g.state == stateJoining {
		return kerr.RebalanceInProgress
	}
	return err
}

// mayCommit returns why a client may not commit offsets. A client that assigns its own partitions
// has a negative generation, and may commit only while the group has no members. A member may still
// commit in the first round, because it commits before it gives up its partitions.
func (g *group) mayCommit(now time.Time, who identity, generation int32) error {
	if generation < 0 && len(g.members) == 0 {
		return nil
	}
	_, err := g.touch(now, who, generation)
	if err == nil && g.state == stateSyncing {
		return kerr.RebalanceInProgress
	}
	return err
}

// leave removes a member. An admin client names the member only by its group.instance.id.
func (g *group) leave(now time.Time, who identity) (err error) {
	i := g.indexOfInstance(who.instanceID)
	if who.id != "" || i < 0 {
		if i, err = g.find(who); err != nil {
			return err
		}
	}
	leaving := g.members[i]
	g.remove(now, func(m *member) bool { return m == leaving })
	return nil
}

// remove removes the members that match, and makes the others rebalance.
func (g *group) remove(now time.Time, matches func(*member) bool) (removed []*member) {
	g.members = slices.DeleteFunc(g.members, func(m *member) bool {
		if !matches(m) {
			return false
		}
		removed = append(removed, m)
		return true
	})

	for _, m := range removed {
		m.answer(now, reply{err: kerr.UnknownMemberID})
	}
	if len(removed) > 0 {
		_ = g.reserve(g.members) // shrinking cannot fail
		g.rebalance(now)
	}
	g.tryEndJoining(now)
	return removed
}

// abandon withdraws a waiting request whose connection has ended. A new member is removed, because
// its client would join again under another id, and the first id would get partitions that nobody
// reads.
func (g *group) abandon(now time.Time, waiting chan reply) {
	g.remove(now, func(m *member) bool { return m.waiting == waiting && m.isNew })
	for _, m := range g.members {
		if m.waiting == waiting {
			m.answer(now, reply{err: kerr.NotCoordinator})
		}
	}
}

// expire removes and returns the members whose session has ended, or that have delayed a round
// beyond its deadline.
func (g *group) expire(now time.Time) (removed []*member) {
	overdue := g.state != stateStable && !now.Before(g.deadline)
	return g.remove(now, func(m *member) bool { return m.waiting == nil && (overdue || !now.Before(m.expires)) })
}

// dissolve removes all members, because this node is no longer the coordinator.
func (g *group) dissolve(now time.Time) {
	for _, m := range g.members {
		m.answer(now, reply{err: kerr.NotCoordinator})
	}
	g.remove(now, func(*member) bool { return true })
}
