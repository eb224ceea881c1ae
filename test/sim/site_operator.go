package sim

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/internal/health"
)

// This file is the operator of a site. They start, stop and wipe machines, and otherwise use the HTTP API.

const (
	// patience is how long a step of a story may take, such as becoming Healthy.
	patience = 3 * time.Minute

	membershipPath = "/api/v1/system/raft/membership"
)

func (s *site) notef(format string, args ...any) { s.faultLog.printf("operator: "+format, args...) }

// start starts a machine that is off. One start in five is first interrupted by a crash.
func (s *site) start(g generator, m *machine) {
	g = g.split()
	m.withLifecycleLock(func() {
		s.notef("starts %s", m)
		if g.oneIn(5) {
			s.faultLog.printf("fault: %s crashes while it starts", m)
			s.count("crash during a start")
			m.startAndCrash(g, pick(g, 0, 50, 100))
		}
		m.start()
	})
}

func (s *site) stop(m *machine) {
	m.withLifecycleLock(func() {
		s.notef("stops %s", m)
		m.stop(true)
	})
}

func (s *site) restart(g generator, m *machine) {
	s.stop(m)
	s.start(g, m)
}

func (s *site) setPeers(m *machine, peers []peer.Member) {
	s.notef("%s gets the peers %v", m, peers)
	m.withLifecycleLock(func() { m.raft.peers = peers })
}

func (s *site) setJoin(m *machine, join bool) {
	m.withLifecycleLock(func() { m.raft.join = join })
}

// wipe stops a machine, and gives it empty disks.
func (s *site) wipe(m *machine) {
	m.withLifecycleLock(func() {
		s.notef("wipes %s", m)
		m.stop(false)
		m.replaceDisks()
	})
}

// restore stops a machine, and replaces its data with a backup.
func (s *site) restore(m *machine, b backup) {
	m.withLifecycleLock(func() {
		s.notef("restores a backup of %s to %s", b.of, m)
		m.stop(false)
		if err := b.restoreTo(m); err != nil {
			s.fail("restore: %v", err)
		}
	})
}

// retry calls do with each node that is ready in turn, until do succeeds. Meanwhile the operator
// follows the advice of the status.
func (s *site) retry(what string, do func(*process) error) {
	err := errors.New("no node is ready")
	var wrong string
	for start := time.Now(); time.Since(start) < patience && !s.t.Failed(); time.Sleep(time.Second) {
		for _, m := range s.machines {
			if proc := m.running(); proc != nil && proc.ready.Load() {
				if err = do(proc); err == nil {
					return
				}
			}
		}
		wrong = s.followAdvice()
	}

	if !s.t.Failed() {
		s.fail("cannot %s within %s: %v%s", what, patience, err, wrong)
	}
	s.t.FailNow()
}

func (s *site) anyReady() (ready *process) {
	s.retry("find a node", func(proc *process) error {
		ready = proc
		return nil
	})
	return ready
}

func (s *site) leader() (leader *machine) {
	s.retry("find the leader", func(proc *process) error {
		if leader = proc.machine; !proc.broker.Node().IsLeader() {
			return errors.New("no node leads")
		}
		return nil
	})
	return leader
}

func (s *site) configureQueues() {
	s.configureQueuesWithoutHistory()
	s.configure(heldQueue, retentionWithHistory(heldQueue))
}

func (s *site) configureQueuesWithoutHistory() {
	s.configure(weekQueue, retentionByAge(7*24*3600))
	s.configure(briefQueue, retentionByAge(10))
}

func (s *site) configure(queue string, r retention) {
	request := map[string]any{"queue": queue, "options": r.options}
	s.retry("configure "+queue, func(proc *process) error {
		return proc.call("POST", "/api/v1/configure", request, nil)
	})
}

// command sends a request that changes something, and notes the result.
func (s *site) command(proc *process, path string, request, response any) error {
	err := proc.call("POST", path, request, response)
	s.notef("POST %s %+v, on %s: error %v", path, request, proc.machine, err)
	return err
}

// followAdviceFor follows the status's advice for a while.
func (s *site) followAdviceFor(duration time.Duration) {
	for start := time.Now(); time.Since(start) < duration; time.Sleep(statusInterval) {
		s.followAdvice()
	}
}

// restoreHealth follows the status's advice until every node says Healthy and lists the intended voters,
// and the lake has all surviving records, including a new one. It reports whether that has happened.
func (s *site) restoreHealth() bool {
	old := s.witness.surviving(s.name)
	var due []ack
	var wrong string
	for start := time.Now(); time.Since(start) < patience && !s.t.Failed(); time.Sleep(statusInterval) {
		if wrong = s.followAdvice(); wrong != "" {
			old, due = s.witness.surviving(s.name), nil
			continue
		}
		if len(due) <= len(old) {
			due = s.witness.surviving(s.name)
			wrong = "no push is acknowledged"
			continue
		}
		if missing := s.missingFromLake(due); len(missing) > 0 {
			wrong = fmt.Sprintf("the lake lacks %d acknowledged records, such as %+v", len(missing), missing[0])
			continue
		}

		s.notef("%s is Healthy", s.name)
		s.intent = intent{voters: s.voters, prefix: s.prefix}
		return true
	}

	if !s.t.Failed() {
		s.fail("following the status for %s has not made the cluster Healthy: %s", patience, wrong)
	}
	return false
}

// followAdvice reads the status of each node that runs, and does what the problems advise. It returns
// what is wrong, or "" if all is well.
func (s *site) followAdvice() (wrong string) {
	healthy := 0
	for _, m := range s.machines {
		proc := m.running()
		status, ok := proc.status()
		if !ok {
			continue
		}
		for _, p := range status.Problems {
			s.count("status: " + string(p.Cause))
			wrong += fmt.Sprintf("\n%s: %s: %s Advice: %s", m, p.Cause, p.Detail, p.Advice)
			s.resolve(proc, p)
		}

		var voters []peer.Member
		for _, member := range proc.membership().Members {
			if member.Voter {
				id := strconv.Itoa(member.NodeID)
				voters = append(voters, peer.Member{ID: id, Raft: member.Raft, HTTP: member.HTTP})
			}
		}
		if s.voters == 1 || slices.Equal(voters, m.members) {
			healthy++
		} else {
			wrong += fmt.Sprintf("\n%s has the voters %v", m, voters)
		}
	}

	if wrong == "" && healthy < s.voters {
		return "a node does not run"
	}
	return wrong
}

// membership returns the members as the node knows them, or none if the node has stopped.
func (proc *process) membership() protocol.Membership {
	var response protocol.MembershipResponse
	_ = proc.call("GET", membershipPath, nil, &response) // the operator asks again
	return response.Membership
}

// resolve does what one problem advises. For most causes, such as an election, the advice is to wait.
func (s *site) resolve(proc *process, p health.Problem) {
	switch p.Cause {
	case health.CauseUnconfirmed, health.CauseSinkUnconfirmed:
		if s.answer != "" {
			_ = s.confirm(proc) // if a command fails, the status repeats its advice
		}
	case health.CauseLakeAhead:
		s.resume(proc)
	case health.CauseDisksLost:
		if s.disksLost {
			s.forceRecovery(s.namedIn(p.Advice, `QUEEN_RAFT_FORCE_RECOVER=(\d)`)[0])
		} else if s.source == nil {
			s.fail("%s advises a forced recovery without need: %s", proc.machine, p.Detail)
		}
	case health.CauseOtherCluster, health.CauseRestored:
		if proc.machine == s.source {
			s.wipeOtherSide(proc, p.Nodes)
		}
	case health.CauseForming:
		s.startEmpty(s.namedIn(p.Detail, `ode (\d) [^;]*start it on an empty data directory`))
	default:
		if strings.Contains(p.Advice, "queen cluster add") || strings.Contains(p.Advice, "queen cluster promote") {
			s.addAndPromote(proc)
		}
	}
}

// confirm answers, and then resumes as `queen cluster confirm` does. With every third seed, the operator uses
// only the route, and resumes when the status says so.
func (s *site) confirm(proc *process) error {
	s.witness.onAnswer(proc.cluster(), s.answer)
	err := s.command(proc, protocol.ConfirmPath, protocol.ConfirmRequest{Answer: s.answer}, nil)
	if err != nil {
		return err
	}

	s.count("answer: " + string(s.answer))
	if s.seed%3 != 0 {
		s.resume(proc)
	}
	return nil
}

// addAndPromote adds the machines that are not members, and promotes the learners.
func (s *site) addAndPromote(proc *process) {
	members := proc.membership()
	if members.Leader == nil {
		return
	}

	for _, m := range s.machines {
		at := m.member()
		switch {
		case slices.Contains(members.Learners, m.id):
			if s.command(proc, membershipPath+"/promote", protocol.PromoteRequest{IDs: []int{m.id}}, nil) == nil {
				s.count("node promoted")
			}
		case !slices.Contains(members.Voters, m.id):
			request := protocol.AddLearnerRequest{ID: json.Number(at.ID), Raft: at.Raft, HTTP: at.HTTP}
			_ = s.command(proc, membershipPath+"/learners", request, nil) // the status repeats its advice
		}
	}
}

// namedIn returns the machines whose IDs a pattern captures in a text of the status.
func (s *site) namedIn(text, pattern string) (machines []*machine) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		machines = append(machines, s.machines[leadingNumber(match[1])-1])
	}
	return machines
}

// forceRecovery restarts the survivor with QUEEN_RAFT_FORCE_RECOVER.
func (s *site) forceRecovery(survivor *machine) {
	s.notef("forces a recovery of %s", survivor)
	s.stop(survivor)
	old := s.witness.servingAt(s.name)
	s.witness.giveUp(old, s.witness.lastAcknowledged(old, survivor))
	s.disksLost = false
	s.source = survivor
	s.answer = protocol.AnswerOriginalStopped
	survivor.withLifecycleLock(func() { survivor.raft.forceRecover = true })
	s.start(s.newGenerator(operatorStream, 0), survivor)
	survivor.withLifecycleLock(func() { survivor.raft.forceRecover = false })
	s.count("forced recovery")
}

// wipeOtherSide empties those of the given nodes that have data, but are no members of the source's cluster.
func (s *site) wipeOtherSide(source *process, ids []int) {
	members := source.membership()
	var others []*machine
	for _, id := range ids {
		m := s.machines[id-1]
		isMember := slices.Contains(members.Voters, id) || slices.Contains(members.Learners, id)
		proc := m.running()
		if proc == nil || members.NodeID == 0 || isMember {
			continue
		}

		// A node that has begun to download a snapshot of the other side has no entry yet.
		if proc.membership().LastLogIndex > 0 || proc.broker.Status().Suspended != "" {
			others = append(others, m)
		}
	}
	s.startEmpty(others)
}

// startEmpty stops machines, and then starts them on empty disks.
func (s *site) startEmpty(machines []*machine) {
	for _, m := range machines {
		s.wipe(m)
		s.count("node wiped as the status advises")
	}
	for _, m := range machines {
		m.withLifecycleLock(m.start)
	}
}

// resume follows "Resume the lake" in docs/recovery.md. The operator accepts the loss of records that
// the lake lacks: checkLake finds out whether one of them was acknowledged.
func (s *site) resume(proc *process) {
	var response protocol.ResumeResponse
	if s.answer != protocol.AnswerOriginalStopped {
		return // the status's advice is to resume only after a restore
	}
	if s.command(proc, protocol.ResumePath, protocol.ResumeRequest{}, &response) != nil {
		return
	}

	for _, q := range response.Queues {
		s.notef("  %+v", q)
		switch {
		case q.Error == "":
			s.count("lake resumed")
		case q.AbsentRecords > 0, q.UnknownRecords == 0 && strings.Contains(q.Error, "--accept-loss"):
			s.count("resumed with --accept-loss")
			_ = s.command(proc, protocol.ResumePath, protocol.ResumeRequest{Queue: q.Queue, AcceptLoss: true}, nil)
		default:
			for _, key := range s.lake().Keys() {
				if dataKey.MatchString(key) && strings.Contains(q.Error, key) {
					s.count("object without a manifest moved away")
					s.s3.Delete("lake/" + key)
				}
			}
		}
	}
}

// tryToTakeLake sends the commands that could bind a copy to the lake in its settings.
func (s *site) tryToTakeLake() {
	proc := s.anyReady()
	// The commands should fail. If they do not, the witness sees the writes.
	_ = s.command(proc, protocol.ResumePath, protocol.ResumeRequest{AcceptLoss: true}, nil)
	_ = s.command(proc, protocol.MovePath, protocol.MoveRequest{Sink: sinkName, Mode: protocol.MoveContinue}, nil)
}
