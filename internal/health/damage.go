package health

import (
	"slices"

	"queen/broker/raftnode"
	"queen/stages/record"
)

// addDamageProblems adds a problem for each kind of damage that a node reports. A problem describes the
// first file of its kind.
func addDamageProblems(problems problemSet, node int, damage []raftnode.Damage) {
	for _, d := range damage {
		cause := CauseDataDamaged
		switch d.Remedy {
		case raftnode.RemedyGiveUp:
			cause = CauseRecordsUnreadable
		case raftnode.RemedyRebuild:
			cause = CauseRebuildNeeded
		case raftnode.RemedyNewDisk:
			cause = CauseDiskDamaged
		case raftnode.RemedyCopy:
		}

		p := newProblem(cause, "File %s of node %d: %s.", d.File, node, d.Detail)
		if cause != CauseRecordsUnreadable {
			problems.addToCluster(p, node)
			continue
		}

		args := argument(d.Queue, "QUEUE")
		if d.Tenant != record.DefaultTenant && d.Tenant != record.NoTenant {
			args += " --tenant " + d.Tenant.String()
		}
		p.Advice = recordsUnreadableAdvice(args)

		known := problems[problemKey{cause: cause, tenant: d.Tenant}]
		if known != nil && slices.Contains(known.Queues, d.Queue) {
			d.Queue = "" // several files or nodes count as one queue
		}
		problems.add(p, d.Tenant, node, d.Queue)
	}
}
