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

		tenant := d.Tenant
		args := argument(d.Queue, "QUEUE")
		if tenant != record.DefaultTenant && tenant != record.NoTenant {
			args += " --tenant " + tenant.String()
		}
		p.Advice = recordsUnreadableAdvice(args)

		known := problems[problemKey{cause: cause, tenant: tenant}]
		if known != nil && slices.Contains(known.Queues, d.Queue) {
			d.Queue = "" // several files or nodes count as one queue
		}
		problems.add(p, tenant, node, d.Queue)
	}
}
