package health

import (
	"fmt"
	"slices"

	"queen/broker/state"
	"queen/internal/base/human"
	"queen/internal/roster"
	"queen/stages/record"
)

// unconfirmedProblem returns a problem if the cluster is unconfirmed, and otherwise nil.
func unconfirmedProblem(st *state.State) *Problem {
	r := st.Recovery()
	if !r.Unconfirmed() {
		return nil
	}
	var lakes string
	switch inherited := r.Inherited.Lakes; {
	case len(inherited) == 1:
		lakes = fmt.Sprintf(" The original has the lake %s.", inherited[0])
	case len(inherited) > 1:
		lakes = fmt.Sprintf(" The original has the lake %s and %d more.", inherited[0], len(inherited)-1)
	}

	const effect = "No sink runs, and retention removes nothing."
	continued, isShadowed := describeContinued(st)
	p := newProblem(CauseUnconfirmed, "%s The cluster has the original's data up to %s.%s%s",
		effect, r.At.ISO(), lakes, continued)
	if r.AwaitsReview() && hasAPIKeys(st) {
		p.Detail += " Tenants' API keys from before the recovery are locked until the confirmation."
		p.Advice = "First repeat every later revocation of a key, and every later suspension or deletion of a " +
			"tenant, because the recovery may have undone them. " + p.Advice
	}
	switch r.Cause {
	case state.CauseReplaced:
		p.Detail = effect + " Another cluster has replaced this one, with " +
			"`queen cluster confirm --original-stopped`. Records that are pushed here do not reach the lake."
		p.Advice = "Send all clients to the other cluster, save any records that exist only in this cluster, and " +
			"then stop this cluster. To keep this cluster instead, permanently stop the other cluster, and run " +
			"`queen cluster confirm --original-stopped` here."
	case state.CauseRoster:
		p.Detail = effect + " The bucket contains the roster of another cluster." + lakes + continued +
			" The lake does not bring back records that were not mirrored, queues without a history, HTTP " +
			"consumer groups, tenants, KV entries, timers or dead letters."
		if isShadowed {
			p.Advice = "To restore all queues, first save the records that this cluster has received, and then start " +
				"all nodes again on empty directories. " + p.Advice
		}
	}
	return p
}

func hasAPIKeys(st *state.State) (found bool) {
	_ = st.Read(func(rd *state.Reader) error { // a failed state is reported elsewhere
		entries, _, err := rd.Documents(record.ProxyTenant, state.APIKeyNamespace, "", 1)
		found = len(entries) > 0
		return err
	})
	return found
}

// describeContinued says what has come back from the lake. Each sentence begins with a space.
func describeContinued(st *state.State) (text string, isShadowed bool) {
	var continued, incomplete int
	var end record.Micros
	for _, q := range defaultQueues(st) {
		var c state.Continuation
		_ = st.Read(func(rd *state.Reader) (err error) { // a failed state is reported elsewhere
			c, err = rd.Continuation(q)
			return err
		})
		if c.Shadowed {
			isShadowed = true
			c.Note = "it got records before the roster could be read, so it repeats offsets and lacks its history"
		}

		switch {
		case c.Note != "":
			incomplete++
			if incomplete <= maxProblemQueues {
				text += fmt.Sprintf(" Queue %.80q did not come back whole: %s.", q.Name, c.Note)
			}
		case c.Digest != 0:
			continued++
			end = max(end, c.End)
		}
	}

	if incomplete > maxProblemQueues {
		text += fmt.Sprintf(" Neither did %d more.", incomplete-maxProblemQueues)
	}
	records := "no record of them"
	if end != 0 {
		records = "records until " + end.ISO()
	}
	if continued > 0 {
		text = fmt.Sprintf(" %d queue(s) came back from the lake, which has %s.%s", continued, records, text)
	}
	return text, isShadowed
}

func defaultQueues(st *state.State) (queues []*state.QueueConfig) {
	_ = st.Read(func(rd *state.Reader) error { // a failed state is reported elsewhere
		queues = rd.Queues(record.DefaultTenant)
		return nil
	})
	return queues
}

// rosterProblems reports the nodes that wait for the roster or cannot update it, the protections that it lacks,
// and the queues that are not loaded from it.
func rosterProblems(st *state.State, reports []nodeReport) problemSet {
	problems := problemSet{}
	for _, r := range reports {
		if r.RosterWait.Reason != "" {
			problems.addToCluster(waitProblem(r.RosterWait), r.Node.ID)
		} else if r.Roster != "" {
			p := newProblem(CauseRoster, "Node %d: %s.", r.Node.ID, r.Roster)
			problems.add(p, record.DefaultTenant, r.Node.ID, "")
		}
		if r.OmittedProtections > 0 {
			problems.add(omittedProtectionsProblem(r.OmittedProtections), record.DefaultTenant, 0, "")
		}
	}

	for _, q := range defaultQueues(st) {
		if q.Loading != "" {
			problems.add(newProblem(CauseNotLoaded, "Queue %q: %s.", q.Name, q.Loading), q.Tenant, 0, q.Name)
		}
	}
	return problems
}

// rosterReaders returns the value of Snapshot.RosterReaders.
func rosterReaders(st *state.State, reports []nodeReport) (nodes []int) {
	if !slices.ContainsFunc(defaultQueues(st), (*state.QueueConfig).HasHistory) {
		return nil
	}
	for _, r := range reports {
		if r.ReadsRoster {
			nodes = append(nodes, r.Node.ID)
		}
	}
	return nodes
}

func waitProblem(w roster.Wait) *Problem {
	p := newProblem(CauseRoster, "%s", w.Reason)
	p.Severity = SeverityError
	p.Label = "Waiting for the roster"
	p.Title = "A node cannot serve clients until it has read the roster"
	p.Advice = "The roster is the object in the bucket that lists the queues to restore. The node tries to read it " +
		"again every few seconds. " + roster.WaitAdvice
	p.Docs = catalogue + "#waiting-for-the-roster"
	p.subject = w.Reason
	p.adminDetail = fmt.Sprintf("%.2000s.", w.Reason+" Last error: "+w.Error)
	return p
}

func omittedProtectionsProblem(names int) *Problem {
	p := newProblem(CauseRoster, "The protections of %s do not fit into the roster. If all disks are lost, "+
		"clients create such a queue again without encryption, and the sink may mirror it.",
		human.Count(int64(names), "queue name"))
	p.Label = "Roster incomplete"
	p.Title = "The roster lacks the protections of some queue names"
	p.Advice = "The names of deleted queues are left out first. Take backups, which contain all protections. " +
		"To clear this warning, end the protections of names that you no longer use: run " +
		"`queen queue create QUEUE encryptionEnabled=false sinkEnabled=`, and delete that queue."
	p.Docs = catalogue + "#roster-incomplete"
	p.subject = "protections"
	return p
}

// maxWithoutGroups limits nodeReport.WithoutGroups.
const maxWithoutGroups = 100

// unprotectedProblems reports the queues with a history that might not come back whole after the loss of all disks.
func unprotectedProblems(st *state.State, reports []nodeReport) problemSet {
	var queues, tooWide []string
	_ = st.Read(func(rd *state.Reader) error { // a failed state is reported elsewhere
		for _, q := range rd.Queues(record.DefaultTenant) { // no other tenant can have a history
			if !q.HasHistory() {
				continue
			}
			if sinks, _ := rd.OwingSinks(q.Tenant, q.Name); len(sinks) == 0 { // the option has no effect then
				continue
			}
			queues = append(queues, q.Name)
			if rd.PartitionCount(q.ID) > roster.MaxPartitions {
				tooWide = append(tooWide, q.Name)
			}
		}
		return nil
	})

	// One node is enough to accept the first push, even if that node runs no sink.
	var nodes []int
	for _, r := range reports {
		if r.Node.Role != RoleUnreachable && !r.WaitsForRoster {
			nodes = append(nodes, r.Node.ID)
		}
	}

	problems := problemSet{}
	if len(nodes) > 0 {
		p := newProblem(CauseHistoryUnprotected, "QUEEN_S3_WAIT_FOR_ROSTER is off. If all disks are lost, and the "+
			"bucket does not answer within 5 s of the next start, clients create the queue again at offset 0, "+
			"and other queues without their protections, such as encryption.")
		p.Advice = "Check that the access key has s3:ListBucket. Then restart the nodes one at a time with " +
			"QUEEN_S3_WAIT_FOR_ROSTER=true. A node that runs no sink also needs the sink's settings."
		p.Nodes = slices.Sorted(slices.Values(nodes))
		p.subject = "setting"
		for _, name := range queues {
			problems.add(p, record.DefaultTenant, 0, name)
		}
	}

	p := newProblem(CauseHistoryUnprotected, "The queue has more than %d partitions. If all disks are lost, only "+
		"its options come back from the lake: its offsets and its history begin again.", roster.MaxPartitions)
	p.Advice = "Take backups, which can restore the history of any queue. To clear this warning, move the producers " +
		"to queues with fewer partitions, and turn off this queue's history with " +
		"`queen queue configure QUEUE sinkHistoryDays=`. Its records stay in the bucket."
	p.subject = "partitions"
	for _, name := range tooWide {
		problems.add(p, record.DefaultTenant, 0, name)
	}

	p = newProblem(CauseHistoryUnprotected, "The queue's Kafka groups do not fit into the roster. If all disks are "+
		"lost, the queue and its history come back from the lake, but the offsets of its groups do not.")
	p.Advice = "Delete the unused Kafka groups of the queue with `kafka-consumer-groups.sh --delete`. " +
		"`queen group list` shows the groups."
	p.subject = "groups"
	for _, name := range queues {
		if slices.ContainsFunc(reports, func(r nodeReport) bool { return slices.Contains(r.WithoutGroups, name) }) {
			problems.add(p, record.DefaultTenant, 0, name)
		}
	}
	return problems
}

// addUnconfirmed adds the result of unconfirmedProblem to a snapshot that is still being built. The
// problem also explains why no queue is mirrored.
func (s *Snapshot) addUnconfirmed(p *Problem) {
	s.addNodeProblem(p, 0)
	for _, sink := range s.Sinks {
		s.stopped[sink.Tenant] = p
		for _, m := range s.mirrors[sink.Tenant] {
			m.Problem = p
		}
	}
}
