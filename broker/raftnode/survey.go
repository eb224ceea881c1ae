package raftnode

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/peer"
	"queen/internal/base/retry"
)

// raft talks only to members, and only once there is a cluster. So each node also asks its listed peers
// and its members for their standing, in rounds that are called surveys. A survey decides whether an empty
// or a restored node may start (bootstrap.go), and tells the operator what is wrong (findings.go).
const (
	standingPath = "/standing"
	// surveyInterval is the pause between two surveys. A node that waits to start uses probeInterval.
	surveyInterval = 3 * time.Second
	// otherClusterTTL is how long a call from another cluster is reported. A running node calls again sooner.
	otherClusterTTL = 2 * (surveyInterval + probeTimeout)
)

var errNotAsked = errors.New("no answer yet")

// standing is what a node says about itself. It is sent as JSON, so its field names are part of the peer
// protocol.
type standing struct {
	HasData   bool // the node has heard from a leader, or was restored; otherwise it is empty
	Voting    bool // the vote gate is open, or about to open
	Join      bool // see Cluster.Join
	Restored  bool // the node was restored, and waits for its listed peers
	Suspended bool // see Options.Suspended
	HasLeader bool
	LastLog   uint64
	// LeaderTerm is the term in which the node led just before it read LastLog, or 0.
	LeaderTerm uint64
	// Peers is the list with which an empty node would form a cluster, as sorted items `id=raft/http`.
	Peers []string
	// OldList says that Peers is from entry 1, and that the settings have changed since.
	OldList bool
	// Members has the IDs of the members. The value is true for a voter.
	Members map[string]bool
}

func (s standing) canVote() bool { return s.HasData && s.Voting }

func (s standing) canLead() bool { return s.canVote() && !s.Suspended }

// answer is the standing of another node, or the reason why it is unknown.
type answer struct {
	standing
	node   peer.Member
	listed bool // the node is among Cluster.InitialVoters
	err    error
}

// survey is one round of answers. It is immutable once it is in Node.survey.
type survey struct {
	self    standing // from before the first question
	answers []answer
	// callers are the nodes with data whose calls still matter, with the Options.Elapsed of the last call.
	callers map[peer.Caller]time.Duration
	// rejections has the last error of each node that has rejected this node, and has not answered since.
	// A node that is down stays here, because it may only be restarting.
	rejections map[string]error
}

func (n *Node) standing() standing {
	c := n.opts.Cluster
	var leaderTerm uint64
	if term := n.raft.CurrentTerm(); n.raft.State() == raft.Leader {
		leaderTerm = term
	}
	s := standing{
		Voting:     n.bootstrapping.Load() || !n.voteGate.isClosed(),
		Join:       c.joins(),
		Restored:   n.voteGate.isRestored(),
		Suspended:  n.opts.Suspended,
		HasLeader:  n.hasLeader(),
		LastLog:    n.raft.LastIndex(),
		LeaderTerm: leaderTerm,
		Members:    map[string]bool{},
	}
	s.HasData = s.HasLeader || s.Restored || s.LastLog > BootstrapEntries || s.Suspended || c.Mux.HasClusterID()

	list := n.Members()
	for _, m := range list {
		s.Members[string(m.ID)] = m.Suffrage == raft.Voter
	}

	listed := n.opts.initialConfiguration().Servers
	if len(list) == 0 { // there is no entry 1 yet
		list = listed
	}
	s.OldList = !s.HasData && !slices.Equal(list, listed)
	for _, m := range list {
		s.Peers = append(s.Peers, string(peerAddress(m.ID, m.Address)))
	}
	return s
}

// hasLeader is false while the vote gate is closed, because raft then never notices that its leader is gone.
func (n *Node) hasLeader() bool { return n.knowsLeader() && !n.voteGate.isClosed() }

func (f *forwarder) handleStanding(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(f.node.standing()) // the caller may be gone
}

// askStanding uses a new stream for each question. The node need not be a member, and only a handshake
// compares the cluster IDs.
func askStanding(ctx context.Context, mux *peer.Mux, m peer.Member) (s standing, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, probeTimeout, fmt.Errorf("no response within %v", probeTimeout))
	defer cancel()
	conn, err := mux.Dial(ctx, m.ID, m.Address(), peer.Forward)
	if err != nil {
		return s, err
	}
	defer conn.Close()

	client := http.Client{Transport: &http.Transport{
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableKeepAlives: true,
	}}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+hostPrefix+m.ID+standingPath, nil)
	if err != nil {
		return s, err
	}

	resp, err := client.Do(r)
	if err != nil {
		return s, cmp.Or(errors.Unwrap(err), err) // without the internal URL
	}
	defer drain(resp.Body)
	err = json.NewDecoder(io.LimitReader(resp.Body, maxAnswerBytes)).Decode(&s)
	return s, err
}

// CanVote reports whether a member responds, has data of the cluster of mux, and may vote.
// The error says why the member has not answered.
func CanVote(ctx context.Context, mux *peer.Mux, m peer.Member) (bool, error) {
	s, err := askStanding(ctx, mux, m)
	return err == nil && s.canVote(), err
}

// newSurvey returns a survey in which no node has answered yet.
func (n *Node) newSurvey() *survey {
	s := &survey{self: n.standing(), callers: map[peer.Caller]time.Duration{}, rejections: map[string]error{}}
	add := func(m peer.Member, listed bool) {
		if m.ID != n.opts.NodeID && !slices.ContainsFunc(s.answers, func(a answer) bool { return a.node.ID == m.ID }) {
			s.answers = append(s.answers, answer{node: m, listed: listed, err: errNotAsked})
		}
	}
	for _, m := range n.opts.Cluster.InitialVoters {
		add(m, true)
	}
	for _, m := range n.Members() {
		add(peer.ParseMember(string(m.ID), string(m.Address)), false)
	}

	// Each question costs a handshake, and a member of a working cluster has nothing to add.
	s.answers = slices.DeleteFunc(s.answers, func(a answer) bool {
		address, _ := n.addressOf(a.node.ID)
		return s.self.HasLeader && n.links.get(a.node.ID).report != nil && address == a.node.Address()
	})

	// A listed peer is asked itself. The call of any other node keeps an empty node from bootstrapping.
	if previous := n.survey.Load(); previous != nil {
		s.callers = maps.Clone(previous.callers)
		s.rejections = maps.Clone(previous.rejections)
	}
	maps.DeleteFunc(s.callers, func(c peer.Caller, at time.Duration) bool {
		if c.OtherCluster {
			return n.opts.Elapsed()-at > otherClusterTTL
		}
		return s.self.HasData || slices.ContainsFunc(s.listed(), func(a answer) bool { return a.node.ID == c.ID })
	})
	return s
}

func (s *survey) addCallers(callers []peer.Caller, now time.Duration) {
	for _, c := range callers {
		s.callers[c] = now
	}
}

func (s *survey) recordRejections() {
	for _, a := range s.answers {
		if a.err == nil {
			delete(s.rejections, a.node.ID)
		} else if peer.IsRejected(a.err) {
			s.rejections[a.node.ID] = a.err
		}
	}
}

// listed returns the answers of the listed peers.
func (s *survey) listed() []answer {
	return slices.DeleteFunc(slices.Clone(s.answers), func(a answer) bool { return !a.listed })
}

// watchPeers keeps Node.survey current, acts on each survey, and logs new findings.
func (n *Node) watchPeers(ctx context.Context) {
	start := n.opts.Elapsed()
	var logged []Finding
	for {
		s := n.newSurvey()
		var asking sync.WaitGroup
		for i := range s.answers {
			a := &s.answers[i]
			asking.Go(func() { a.standing, a.err = askStanding(ctx, n.opts.Cluster.Mux, a.node) })
		}
		asking.Wait()
		if ctx.Err() != nil {
			return
		}

		s.recordRejections()
		if err := n.startIfPeersAreEmpty(s, n.opts.Elapsed()-start); err != nil {
			n.fail(fmt.Errorf("bootstrap cluster: %w", err))
			return
		}
		n.survey.Store(s)
		logged = n.logFindings(logged)

		interval := surveyInterval
		if !s.self.HasData || s.self.Restored {
			interval = probeInterval
		}
		if retry.Sleep(ctx, interval) != nil {
			return
		}
	}
}
