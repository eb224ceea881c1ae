package health

import (
	"fmt"
	"slices"
	"strings"
)

// upgradeProblems warns if the cluster version is below the version of a member's build, because the
// rules of that build are then off.
//
// A process keeps its build, and the version is never lowered. So a node has been below its version
// for as long as it has been running, and the warning begins once that exceeds rollingChange. Any such
// node counts, so that all nodes agree and the restart of one node does not end the warning.
func upgradeProblems(version int, reports []nodeReport) problemSet {
	target := version
	for _, r := range reports {
		if r.Node.UptimeSeconds >= rollingChange.Seconds() {
			target = max(target, r.MaxClusterVersion)
		}
	}
	if target == version {
		return nil
	}

	var older, down, pinned []int
	for _, r := range reports {
		switch {
		case r.Node.Role == RoleUnreachable:
			down = append(down, r.Node.ID)
		case r.MaxClusterVersion < target:
			older = append(older, r.Node.ID)
		case r.Pinned:
			pinned = append(pinned, r.Node.ID)
		}
	}

	p := newProblem(CauseUpgradeUnfinished,
		"The cluster is at version %d, but the newest build supports version %d.", version, target)
	var steps []string
	for _, obstacle := range []struct {
		nodes        []int
		reason, step string
	}{
		{nodes: older, reason: "an older build", step: "Restart %s with the new binary."},
		{
			nodes: down, reason: "no response",
			step: "Start %s with the new binary, or use `queen cluster remove` if a node is permanently gone.",
		},
		{
			nodes: pinned, reason: "a pin",
			step: "When you no longer need to roll back, restart %s without QUEEN_RAFT_CLUSTER_VERSION_MS=0.",
		},
	} {
		if len(obstacle.nodes) > 0 {
			p.Detail += fmt.Sprintf(" Held back by %s: %s.", nameNodes(obstacle.nodes), obstacle.reason)
			steps = append(steps, fmt.Sprintf(obstacle.step, nameNodes(obstacle.nodes)))
		}
	}

	p.Nodes = slices.Sorted(slices.Values(slices.Concat(older, down, pinned)))
	if len(steps) > 0 {
		p.Advice = upgradeAdvice(strings.Join(steps, " "), len(reports) > 1)
	}
	problems := problemSet{}
	problems.addToCluster(p, 0)
	return problems
}
