package kafka

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// expiryInterval is how often the coordinator checks the timeouts of all groups.
const expiryInterval = 100 * time.Millisecond

// coordinator holds the groups that have members. It holds groups only while this node is the raft
// leader, and forgets them when the raft term changes. The members then join again at the new
// leader, and continue from their committed offsets.
type coordinator struct {
	leaderTerm func() uint64 // as in Options
	now        func() time.Time

	mu     sync.Mutex
	term   uint64 // in which the groups were formed
	groups map[groupKey]*group
}

type groupKey struct {
	tenant [16]byte
	name   string
}

// checkTerm dissolves the groups of an earlier term, and fails unless this node leads. The caller
// holds mu.
func (co *coordinator) checkTerm() error {
	term := co.leaderTerm()
	if term != co.term {
		for _, g := range co.groups {
			g.dissolve(co.now())
		}
		co.groups = map[groupKey]*group{}
		co.term = term
	}
	if term == 0 {
		return kerr.NotCoordinator
	}
	return nil
}

// withGroup calls use with a group, which may have no members, and returns the error of use. term
// is the raft term in which this node has led meanwhile. use must not block, or keep the group.
func (co *coordinator) withGroup(key groupKey, use func(g *group, now time.Time) error) (term uint64, err error) {
	co.mu.Lock()
	defer co.mu.Unlock()
	if err := co.checkTerm(); err != nil {
		return 0, err
	}
	g := co.groups[key]
	if g == nil {
		g = &group{}
	}
	err = use(g, co.now())
	if len(g.members) > 0 {
		co.groups[key] = g
	} else {
		delete(co.groups, key)
	}
	return co.term, err
}

// forEach calls use with each group that has members, by the rules of withGroup.
func (co *coordinator) forEach(use func(key groupKey, g *group, now time.Time)) error {
	co.mu.Lock()
	defer co.mu.Unlock()
	if err := co.checkTerm(); err != nil {
		return err
	}
	now := co.now()
	for key, g := range co.groups {
		use(key, g, now)
		if len(g.members) == 0 {
			delete(co.groups, key)
		}
	}
	return nil
}

// expireMembers removes the members whose time is up, and logs one of them.
func (s *Server) expireMembers() {
	var name, member string
	_ = s.coordinator.forEach(func(key groupKey, g *group, now time.Time) { // a follower has no groups
		for _, m := range g.expire(now) {
			name = key.name
			member = m.id
		}
	})
	if member != "" {
		s.warn(&s.opts.Log, "member expired").Str("group", name).Str("member", member).
			Msg("removed a member of a Kafka group, because it has missed its session or rebalance timeout")
	}
}
