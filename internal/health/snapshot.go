package health

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/broker/state"
	"queen/internal/sink/status"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	// snapshotTTL is how long a snapshot is reused. However many clients ask, this node collects
	// reports from the other nodes at most once per second.
	snapshotTTL = time.Second
	peerTimeout = 2 * time.Second
)

var errPeerTimeout = fmt.Errorf("no response within %v", peerTimeout)

// Values of Node.Role in addition to raft's roles.
const (
	RoleUnreachable = "unreachable"
	roleUnknown     = "unknown"
	roleNonMember   = "nonmember"
)

// Snapshot is the state of the cluster and of all tenants. It is immutable.
type Snapshot struct {
	taken   time.Time
	Nodes   []Node
	Sinks   []*Sink                                // sorted by tenant
	mirrors map[record.TenantID]map[string]*Mirror // by tenant and queue
	running map[record.TenantID]*runningSink       // by tenant; the registered sinks that a node runs
	stopped map[record.TenantID]*Problem           // by tenant; set if a problem stops the tenant's sink on every node
	pauses  map[QueueKey]pausedQueue

	stoppedLakes map[QueueKey]*sinkapi.Totals // see LeftInLake

	Problems []Problem // the most urgent first

	noLeader  *Problem      // the problem that stops the whole cluster, or nil
	CheckedAt record.Micros // when the lakes were checked against the log, on the log clock

	QueueProblems map[QueueKey][]Problem // the problems of each queue's consumers and columns
	RosterReaders []int                  // the IDs of the nodes that can read the roster, if a queue has a history
}

// Snapshot returns a recent snapshot. It may wait up to peerTimeout for the other nodes.
func (mon *Monitor) Snapshot() *Snapshot {
	mon.refreshing <- struct{}{}
	defer func() { <-mon.refreshing }()

	if mon.latest == nil || mon.opts.Now().Sub(mon.latest.taken).Abs() >= snapshotTTL {
		earlier := mon.latest
		mon.latest = mon.takeSnapshot()
		mon.latest.keepFinished(earlier)
	}
	return mon.latest
}

// takeSnapshot collects the reports of all nodes, and returns a new snapshot.
func (mon *Monitor) takeSnapshot() *Snapshot {
	members := mon.opts.Broker.Node().Membership()
	hasLeader := knowsLeader(members, mon.opts.Broker.Status().CannotVote)
	var catchUpErr error
	var catchingUp sync.WaitGroup
	if hasLeader {
		catchingUp.Go(func() { catchUpErr = mon.catchUp() })
	}
	reports := mon.collect(members)
	catchingUp.Wait()
	s := merge(reports, hasLeader)

	check := mon.lakes.check()
	now, clockProblems := compareClocks(reports, record.MicrosOf(mon.opts.Now()), mon.opts.Broker.State().Now())
	s.addProblems(clockProblems)
	stale := s.noLeader
	if stale == nil {
		stale = cmp.Or(mon.startProblem(reports), check.staleProblem(now, catchUpErr))
		s.addNodeProblem(stale, members.NodeID)
	}

	// A node that is behind may not know the answer yet.
	if p := unconfirmedProblem(mon.opts.Broker.State()); p != nil && stale == nil {
		s.addLakes(check, reports, now, p)
		s.addUnconfirmed(p)
	} else {
		s.addLakes(check, reports, now, stale)
	}

	if stale == nil { // otherwise this node may not know the cluster's version
		s.addProblems(upgradeProblems(mon.opts.Broker.State().ClusterVersion(), reports))
	}

	mon.explainDiskProblems(s)
	s.addProblems(mon.memberProblems(members, s.Nodes))
	s.addProblems(mon.settingsProblems(reports))
	s.addProblems(mon.patternProblems(reports))
	s.addProblems(agreementProblems(reports))
	s.addProblems(certificateProblems(reports))
	s.addProblems(jwksProblems(reports))
	s.addProblems(undecodedProblems(reports))
	s.addProblems(historyProblems(reports))
	s.addProblems(rosterProblems(mon.opts.Broker.State(), reports))
	s.addProblems(unprotectedProblems(mon.opts.Broker.State(), reports))
	s.addProblems(mon.limits.Load().problems())
	s.addQueueProblems(slices.Concat(
		mon.consumers.problems(), mon.columnProblems(check), unfilledProblems(check), hiddenProblems(reports),
		refusalProblems(reports), erasureProblems(mon.opts.Broker.State())))
	s.RosterReaders = rosterReaders(mon.opts.Broker.State(), reports)
	s.taken = mon.opts.Now()
	return s
}

// Mirror returns the state of a queue in its sink, or nil if no sink mirrors the queue. The queue may
// be newer than the snapshot.
func (s *Snapshot) Mirror(queue *state.QueueConfig) *Mirror {
	m := s.mirrors[queue.Tenant][queue.Name]
	if m == nil && s.running[queue.Tenant].selects(queue.Name, queue.SinkOptions()) {
		return &Mirror{State: status.Claiming, Problem: s.stopped[queue.Tenant]}
	}
	return m
}

// LeftInLake returns what the lake has of a queue that has been stopped for good, and nil for any other queue.
func (s *Snapshot) LeftInLake(queue QueueKey) *sinkapi.Totals { return s.stoppedLakes[queue] }

// catchUp waits until this node has applied what the leader has. Otherwise the node might miss a
// registration, a loss or an acknowledgement.
func (mon *Monitor) catchUp() error {
	ctx, cancel := withPeerTimeout(context.Background())
	defer cancel()
	if err := mon.opts.Broker.CatchUp(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// startProblem returns a problem if this node does not accept requests yet, and otherwise nil. It leaves a node
// that waits for the roster to rosterProblems.
func (mon *Monitor) startProblem(reports []nodeReport) *Problem {
	isWaiting := func(r nodeReport) bool { return r.Node.Self && r.RosterWait.Reason != "" }
	if mon.opts.Ready == nil || slices.ContainsFunc(reports, isWaiting) {
		return nil
	}
	select {
	case <-mon.opts.Ready:
		return nil
	default:
		return newProblem(CauseStale, "This node is still starting, so pushes and pops get 503.")
	}
}

// addNodeProblem adds a problem of one node, unless p is nil, to a snapshot that is being built.
func (s *Snapshot) addNodeProblem(p *Problem, node int) {
	if p != nil {
		problems := problemSet{}
		problems.addToCluster(p, node)
		s.addProblems(problems)
	}
}

// collect returns a report for each member of the cluster, and for this node even if it is not a
// member.
func (mon *Monitor) collect(membership protocol.Membership) []nodeReport {
	// Other requests share the result, so the context of one request must not cancel the work.
	ctx, cancel := withPeerTimeout(context.Background())
	defer cancel()

	members := membership.Members
	isMember := slices.ContainsFunc(members, func(m protocol.Member) bool { return m.NodeID == membership.NodeID })
	if !isMember {
		members = append(members, protocol.Member{NodeID: membership.NodeID})
	}

	reports := make([]nodeReport, len(members))
	var wg sync.WaitGroup
	for i, member := range members {
		wg.Go(func() {
			r := &reports[i]
			if member.NodeID == membership.NodeID {
				*r = mon.report(true)
				r.Node.Self = true
			} else if err := mon.ask(ctx, member.NodeID, query{}, r); err != nil {
				*r = nodeReport{Node: Node{ID: member.NodeID, Role: RoleUnreachable, Error: err.Error()}}
				r.Node.otherToken = errors.As(err, new(peer.TokenError))
			}

			r.clockOffset = r.Clock.Sub(record.MicrosOf(mon.opts.Now()))
			r.Node.Voter = member.Voter
			r.Node.Address = member.Raft
		})
	}
	wg.Wait()

	for i := range reports {
		if n := &reports[i].Node; n.Self && (!isMember || wasRemoved(n.ID, reports)) {
			n.Role = roleNonMember
		}
	}
	return reports
}

func (mon *Monitor) ask(ctx context.Context, node int, q query, response any) error {
	request, err := json.Marshal(q)
	if err != nil {
		return err
	}
	body, err := mon.opts.Broker.Node().Query(ctx, strconv.Itoa(node), request)
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return json.Unmarshal(body, response)
}

// knowsLeader reports whether this node knows a leader. A node that cannot vote has no election timer, so
// raft never forgets its last leader, however long that leader has been silent.
func knowsLeader(m protocol.Membership, cannotVote bool) bool {
	gone := cannotVote && m.ViewAgeMs > peerTimeout.Milliseconds()
	return m.Leader != nil && !gone
}

// merge combines the reports of the nodes. hasLeader says whether this node knows a leader.
func merge(reports []nodeReport, hasLeader bool) *Snapshot {
	s := &Snapshot{mirrors: map[record.TenantID]map[string]*Mirror{}, stopped: map[record.TenantID]*Problem{}}
	lossy := findLossyLinks(reports)
	var cannotVote []int
	for _, r := range reports {
		s.Nodes = append(s.Nodes, lossy.explain(r.Node))
		if r.Node.Voter && r.CannotVote {
			cannotVote = append(cannotVote, r.Node.ID)
		}
	}

	problems := problemSet{}
	s.noLeader = addPeerProblems(problems, reports)
	if s.noLeader == nil {
		s.addClusterProblems(problems, cannotVote, lossy, hasLeader)
	}
	lossy.addProblems(problems)
	for _, r := range reports {
		addDamageProblems(problems, r.Node.ID, r.Damage)
	}

	excuseSpareNodes(reports)
	s.mergeSinks(reports, problems)
	s.addProblems(problems)
	return s
}

// mergeSinks adds one sink for each tenant. This node's description of a sink is preferred.
func (s *Snapshot) mergeSinks(reports []nodeReport, problems problemSet) {
	sinks := map[record.TenantID]*Sink{}
	glue := map[record.TenantID]*status.GlueReport{}
	links := map[record.TenantID][]Link{}
	for _, r := range reports {
		for _, sink := range r.Sinks {
			tenant := sink.Sink.Tenant
			if sinks[tenant] == nil || r.Node.Self {
				sinks[tenant] = &sink.Sink
			}

			links[tenant] = append(links[tenant], sink.Sink.Links...)
			if g := sink.Sink.Glue; g != nil {
				if glue[tenant] == nil || g.LagSeconds > glue[tenant].LagSeconds {
					glue[tenant] = g
				}
				if g.LastError != "" {
					problems.add(newProblem(CauseGlue, "%s", g.LastError), tenant, r.Node.ID, "")
				}
			}

			s.mergeSinkReport(sink, r.Node.ID, problems)
		}
	}

	for _, tenant := range slices.SortedFunc(maps.Keys(sinks), record.TenantID.Compare) {
		sinks[tenant].Glue = glue[tenant]
		sinks[tenant].Links = links[tenant]
		s.Sinks = append(s.Sinks, sinks[tenant])
		summarize(sinks[tenant], s.mirrors[tenant], problems, s.noLeader)
	}

	for _, p := range problems {
		if sink := sinks[p.Tenant]; sink != nil {
			sink.raiseSeverity(p.Severity)
		}
	}
}

// mergeSinkReport adds the problems and the queues of one node's sink. A problem that stops the
// cluster or the whole sink is the likely cause of a queue's problem, and replaces it.
func (s *Snapshot) mergeSinkReport(sink sinkReport, node int, problems problemSet) {
	tenant := sink.Sink.Tenant
	var stoppedBy *Problem
	for _, p := range sink.Problems {
		if p.Cause != CauseStale || s.noLeader == nil {
			problems.add(p, tenant, node, "")
		}
		// Invalid settings stop nothing, because the sink keeps its previous settings.
		if p.Severity == SeverityError && p.Cause != CauseSinkSettings {
			stoppedBy = cmp.Or(stoppedBy, p)
		}
	}
	if _, seen := s.stopped[tenant]; !seen || stoppedBy == nil {
		s.stopped[tenant] = stoppedBy
	}

	if s.mirrors[tenant] == nil {
		s.mirrors[tenant] = map[string]*Mirror{}
	}
	for _, q := range sink.Queues {
		m := &q.Mirror
		hasOtherCause := m.State == status.Held || (m.Problem != nil && m.Problem.Cause == CauseLakeAhead)
		if s.noLeader != nil {
			m.Problem = s.noLeader
			m.LagSeconds = nil // the lake lag is measured on the log's clock, which has stopped
		} else if stoppedBy != nil && !hasOtherCause {
			m.Problem = stoppedBy
		}
		if known := s.mirrors[tenant][q.Name]; known == nil || authority(m) > authority(known) {
			s.mirrors[tenant][q.Name] = m
		}
	}
}

func (s *Sink) raiseSeverity(severity Severity) {
	if s.Severity != SeverityError {
		s.Severity = severity
	}
}

// addProblems adds problems to a snapshot that is still being built, and keeps them in order.
func (s *Snapshot) addProblems(problems problemSet) {
	for _, p := range problems {
		s.Problems = append(s.Problems, *p)
	}
	slices.SortStableFunc(s.Problems, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Severity, b.Severity), // "error" comes before "warning"
			a.Cause.rank()-b.Cause.rank(), a.Tenant.Compare(b.Tenant), cmp.Compare(a.Sink, b.Sink),
			cmp.Compare(a.subject, b.subject))
	})
}

// authority ranks the reports of different nodes about the same queue. The highest rank wins, and
// the owner's report ranks highest.
func authority(m *Mirror) int {
	switch {
	case m.OwnerNode != 0:
		return 3
	case m.State == status.Failed || m.State == status.Crashed:
		return 2
	case m.State == status.Held:
		return 1
	}
	return 0
}

// addClusterProblems adds the problems of the nodes, and sets s.noLeader if one of them stops the
// whole cluster. cannotVote has the voters that respond but may not vote yet.
func (s *Snapshot) addClusterProblems(problems problemSet, cannotVote []int, lossy lossyLinks, hasLeader bool) {
	var voters, otherToken int
	var down []int
	for _, n := range s.Nodes {
		if n.Role == roleNonMember {
			s.noLeader = newProblem(CauseNotMember, "Node %d has not been added, or was removed.", n.ID)
			problems.addToCluster(s.noLeader, n.ID)
			return
		}

		addLocalProblems(problems, n)
		if n.Voter {
			voters++
		}
		if n.Voter && n.otherToken {
			otherToken++
		}
		if n.Voter && n.Role == RoleUnreachable {
			down = append(down, n.ID)
		}
	}

	up, quorum := voters-len(down), voters/2+1
	counts := fmt.Sprintf("%d of %d voters respond, and the cluster needs %d.", up, voters, quorum)
	for _, id := range cannotVote {
		counts += fmt.Sprintf(" Node %d cannot vote until it has copied the data from a leader.", id)
	}

	tokenPreventsQuorum := up < quorum && up+otherToken >= quorum
	outagePreventsQuorum := up-len(cannotVote) < quorum && len(down) > 0 // if all respond, see CauseDisksLost
	switch {
	case hasLeader:
	case tokenPreventsQuorum:
		s.noLeader = newProblem(CauseRaftToken, "%d of %d voters have another token.", otherToken, voters)
		problems.addToCluster(s.noLeader, 0)
		return
	case outagePreventsQuorum:
		s.noLeader = newProblem(CauseLostQuorum, "%s", counts)
		for _, id := range down {
			problems.addToCluster(s.noLeader, id)
		}
		return
	default:
		s.noLeader = newProblem(CauseNoLeader, "%s", counts)
		problems.addToCluster(s.noLeader, 0)
	}

	for _, n := range s.Nodes {
		isReportedElsewhere := n.Stalled || n.Self || n.Role == roleUnknown // for Self, see staleProblem
		switch {
		case len(lossy[n.ID]) > 0: // that explains why the node is behind
		case n.Role == RoleUnreachable:
			p := newProblem(CauseNodeDown, "%s", counts)
			if len(cannotVote) > 0 {
				p.Advice = "Start the node with its existing disk. Do not replace another disk until every running " +
					"node can vote."
			}
			problems.addToCluster(p, n.ID)
		case hasLeader && !n.CaughtUp && !isReportedElsewhere:
			problems.addToCluster(newProblem(CauseNodeBehind, "Node %d has applied entry %d.", n.ID, n.Applied), n.ID)
		}
	}
}

// addLocalProblems adds the problems that a node reports about itself.
func addLocalProblems(problems problemSet, n Node) {
	if disk := diskProblem(n); disk != nil {
		problems.addFinding(disk, n.ID)
	}
	if n.Stalled {
		problems.addToCluster(newProblem(CauseDiskStalled, "A write to the raft log or the state hangs."), n.ID)
	} else if n.DiskSlow {
		p := newProblem(CauseDiskSlow, "Writes to the raft log take seconds, or a flush or a read is overdue.")
		problems.addToCluster(p, n.ID)
	}
	if n.Suspended != "" {
		problems.addToCluster(newProblem(CauseNodeBehind, "Node %d only votes: %s.", n.ID, n.Suspended), n.ID)
	}
	if n.Failure != "" {
		problems.addToCluster(newProblem(CauseNodeFailed, "%s", n.Failure), n.ID)
	}
}

// summarize computes the totals of a sink from its queues. It also adds the problem of each queue
// to problems, unless that problem is noLeader.
func summarize(sink *Sink, mirrors map[string]*Mirror, problems problemSet, noLeader *Problem) {
	var total, remaining int64
	var rate, longest float64
	for _, name := range slices.Sorted(maps.Keys(mirrors)) {
		m := mirrors[name]
		if m.Problem != nil && m.Problem != noLeader {
			problems.add(m.Problem, sink.Tenant, m.OwnerNode, name)
		}

		if m.State != status.Missing {
			sink.Queues++
		}
		if m.LagSeconds != nil && (sink.LagSeconds == nil || *m.LagSeconds > *sink.LagSeconds) {
			sink.LagSeconds = m.LagSeconds
		}
		sink.PayloadMBPerSecond += m.PayloadMBPerSecond
		if b := m.Backfill; b != nil {
			total += b.TotalBytes
			remaining += b.RemainingBytes
			rate += b.BytesPerSecond
			if b.ETASeconds != nil {
				longest = max(longest, *b.ETASeconds)
			}
		}
	}

	if len(sink.Links) > 0 {
		rate = 0 // the rate would lack the queues that wait for a link
	}
	if total > 0 {
		sink.Backfill = newBackfill(total, remaining, rate)
		if eta := sink.Backfill.ETASeconds; eta != nil { // a queue may not get the share of those that finish
			*eta = max(*eta, longest)
		}
	}
	if noLeader != nil {
		sink.Severity = SeverityError
	}
}
