package kafka

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/service"
)

// expiryInterval is how often the coordinator checks the timeouts of all groups.
const expiryInterval = 100 * time.Millisecond

// coordinator holds one tenant's groups that have members, so tenants never wait for each other's
// lock. It holds groups only while this node is the raft leader, and forgets them when the raft
// term changes. The next leader restores them from their snapshots (group_snapshot.go).
type coordinator struct {
	leaderTerm func() uint64 // as in Options
	now        func() time.Time
	caughtUpIn atomic.Uint64 // the last term in which a barrier has passed through the log
	// room is how many subscriptions may be added before they must be counted again, which takes
	// 0.1 s near kafkastore.MaxSubscriptions.
	room atomic.Int64

	mu     sync.Mutex
	term   uint64 // in which the groups were formed
	groups map[string]*group
}

// coordinatorOf returns the coordinator of the caller's tenant.
func (s *Server) coordinatorOf(call *service.Call) *coordinator {
	s.mu.Lock()
	defer s.mu.Unlock()
	co := s.coordinators[call.Tenant()]
	if co == nil {
		co = &coordinator{leaderTerm: s.opts.LeaderTerm, now: s.opts.Now}
		s.coordinators[call.Tenant()] = co
	}
	return co
}

// checkTerm dissolves the groups of an earlier term, and fails unless this node leads. The caller
// holds mu.
func (co *coordinator) checkTerm() error {
	term := co.leaderTerm()
	if term != co.term {
		for _, g := range co.groups {
			g.dissolve(co.now())
		}
		co.groups = map[string]*group{}
		co.term = term
		co.room.Store(0)
	}
	if term == 0 {
		return kerr.NotCoordinator
	}
	return nil
}

// withGroup calls use with a group, which may have no members, and returns the error of use. use must
// not propose, or keep the group.
//
// The members are only in the leader's memory, so what use has seen is valid only while this node leads.
// withGroup therefore also returns the raft term of that leadership, for the fence of a later write.
func (co *coordinator) withGroup(name string, use func(g *group, now time.Time) error) (term uint64, err error) {
	co.mu.Lock()
	defer co.mu.Unlock()
	if err := co.checkTerm(); err != nil {
		return 0, err
	}

	g := co.groups[name]
	if g == nil {
		g = &group{}
	}

	err = use(g, co.now())
	if len(g.members) > 0 {
		co.groups[name] = g
	} else {
		delete(co.groups, name)
	}
	return co.term, err
}

// forEach calls use with each group that has members, by the rules of withGroup.
func (co *coordinator) forEach(use func(name string, g *group, now time.Time)) error {
	co.mu.Lock()
	defer co.mu.Unlock()
	if err := co.checkTerm(); err != nil {
		return err
	}
	now := co.now()
	for name, g := range co.groups {
		use(name, g, now)
		if len(g.members) == 0 {
			delete(co.groups, name)
		}
	}
	return nil
}

// expireMembers removes the members whose time is up, and logs one of them.
func (s *Server) expireMembers() {
	s.mu.Lock()
	coordinators := slices.Collect(maps.Values(s.coordinators))
	s.mu.Unlock()

	var groupName, member string
	for _, co := range coordinators {
		_ = co.forEach(func(name string, g *group, now time.Time) { // a follower has no groups
			for _, m := range g.expire(now) {
				groupName = name
				member = m.id
			}
		})
	}

	if member != "" {
		s.warn(&s.opts.Log, "member expired").Str("group", groupName).Str("member", member).
			Msg("removed a member of a Kafka group, because it has missed its session or rebalance timeout")
	}
}
