package health

import (
	"fmt"
	"regexp"
	"strings"

	"queen/broker/api"
	"queen/broker/raftnode/peer"
	"queen/broker/service/groups"
	"queen/stages/record"
)

// This file has the advice that takes arguments. Fixed advice is in the table of causes.

var plainArgument = regexp.MustCompile(`^\w[\w./:@-]*$`)

// argument returns a queue or group name for use in a command that the advice suggests. Clients
// choose the names, and an operator pastes the command into a shell. So a name that could mean
// something to a shell, or look like a flag, is replaced by the placeholder.
func argument(name, placeholder string) string {
	if plainArgument.MatchString(name) {
		return name
	}
	return placeholder
}

// addAdvice names the commands that make the nodes voters. via is a member.
func addAdvice(nodes []peer.Member, via int) string {
	var commands, ids []string
	for _, m := range nodes {
		commands = append(commands, fmt.Sprintf("`queen cluster add %s --raft %s --http %s`", m.ID, m.Raft, m.HTTP))
		ids = append(ids, m.ID)
	}
	return fmt.Sprintf("Send these commands to a member, such as node %d. Run %s. When /health returns 200 on "+
		"each added node, run `queen cluster promote %s`. Stop a node that should not be a member.",
		via, strings.Join(commands, " and "), strings.Join(ids, " "))
}

func disksLostAdvice(node int) string {
	return fmt.Sprintf("If their data directories still exist, start these nodes with them, which loses nothing. "+
		"Otherwise stop node %[1]d, copy its data directory, and start it with QUEEN_RAFT_FORCE_RECOVER=%[1]d "+
		"(docs/recovery.md#recover-from-a-lost-quorum). The status then says how to add the other nodes.", node)
}

func joiningAdvice(node int) string {
	return fmt.Sprintf("If this lasts, ask node %d for the status, and check that the other nodes can connect to "+
		"this node's raft port. If this node has a new address, give it to the cluster with `queen cluster add`.", node)
}

func nodeMovedAdvice(node int, raftAddress, httpAddress string) string {
	return fmt.Sprintf("If QUEEN_RAFT_PEERS is wrong, correct it and restart. If the node has moved, run "+
		"`queen cluster add %d --raft %s --http %s`, with --broker set to a node that works. The node keeps its data "+
		"and its vote. If no node works, first return to the old address.", node, raftAddress, httpAddress)
}

func recordsUnreadableAdvice(args string) string {
	return fmt.Sprintf("Consumers and sinks stop at these records. Unless the detail has other advice, run "+
		"`queen queue give-up %s`, which goes on without the records and lists them as lost.", args)
}

func sinkOffAdvice(sink string) string {
	return fmt.Sprintf("Start the nodes with QUEEN_S3_EMBEDDED=true and the settings of this sink. If the sink is "+
		"gone for good, run `queen sink unregister %s`.", argument(sink, "SINK"))
}

func unclaimedAdvice(sink, selection string) string {
	return fmt.Sprintf("Add the queue to QUEEN_S3_QUEUES, and restart the nodes. If it should no longer be mirrored, "+
		"run `queen sink unregister %s --queue %s`.", argument(sink, "SINK"), selection)
}

func recordsLostAdvice(command string) string {
	return fmt.Sprintf("The manifests list the records under `lost`. Unless they were deleted or given up, retention "+
		"removed them: make the retention longer than the longest outage of the sink. An operator then clears this "+
		"problem with `%s`.", command)
}

func learnerAdvice(ids []string) string {
	return fmt.Sprintf("A learner does not help the cluster to survive a failure. Run `queen cluster promote %s`, or "+
		"remove a node that you no longer need.", strings.Join(ids, " "))
}

func deadLettersAdvice(queue string) string {
	return fmt.Sprintf("Read their errors with `queen dlq list --queue %[1]s`, and fix the consumer. Then run "+
		"`queen dlq replay --queue %[1]s`, or `queen dlq delete --queue %[1]s` to discard them.",
		argument(queue, "QUEUE"))
}

func slowLinkAdvice(sink string) string {
	return fmt.Sprintf("The uploads make progress, and more workers or memory do not help. If the backlog keeps "+
		"growing, get a faster link, compress more (docs/tuning.md#slow-links), or mirror fewer queues. Retention "+
		"waits for the sink only for a limited time, so give each queue that has a retention a hold: "+
		"`queen queue configure QUEUE retentionSinkHold=%s`.", argument(sink, "SINK"))
}

func tableBehindAdvice(sink string) string {
	return fmt.Sprintf("Start every node with QUEEN_S3_ICEBERG=true. The table then catches up by itself. If the "+
		"tables are no longer wanted, run `queen sink unregister %s --tables`.", argument(sink, "SINK"))
}

func glueBehindAdvice(sink string) string {
	return fmt.Sprintf("Start every node with the same QUEEN_S3_GLUE_DATABASE, and fix any error of Glue. Glue then "+
		"catches up by itself. If it is no longer wanted, run `queen sink unregister %s --glue`.",
		argument(sink, "SINK"))
}

func markersBehindAdvice(sink string) string {
	return fmt.Sprintf("Start every node with QUEEN_S3_HOUR_MARKERS=true, and check that the key may read the "+
		"manifests. The markers then catch up by themselves. If they are no longer wanted, run "+
		"`queen sink unregister %s --markers`.", argument(sink, "SINK"))
}

func tableIncompleteAdvice(command string) string {
	return fmt.Sprintf("A table cannot have a window that is JSONL or spans two days, so read those windows from the "+
		"lake (docs/iceberg.md). A repaired table also leaves out missing objects, which `queen lake verify` names. "+
		"An operator clears this problem with `%s`.", command)
}

func columnNoticeAdvice(queue string) string {
	return fmt.Sprintf("`queen queue columns list %s` shows each notice and its remedy. The warning ends after a day.",
		argument(queue, "QUEUE"))
}

func unencryptedAdvice(tenant record.TenantID) string {
	const advice = "Mirroring continues, and the objects may be stored unencrypted. Enable server-side encryption " +
		"in the store. If the lake needs none, "
	if tenant == record.DefaultTenant {
		return advice + "unset QUEEN_S3_SSE and restart."
	}
	return advice + "send the control plane settings without `sse` (docs/tenants.md)."
}

func stuckGroupAdvice(queue string, id groups.ID) string {
	group := argument(id.Name, "GROUP")
	if id.Kafka {
		return fmt.Sprintf("Check that its consumers run and commit, and read their logs. "+
			"`queen group describe %s --protocol kafka` shows where they stopped. %s",
			group, unusedGroupAdvice(queue, id))
	}
	return fmt.Sprintf("Check that its consumers run, and read their logs. "+
		"`queen group describe %s` shows where they stopped. %s", group, unusedGroupAdvice(queue, id))
}

func missedMessagesAdvice(queue string, id groups.ID) string {
	return fmt.Sprintf("Start or add consumers, or raise the retention that `queen queue describe %s` shows. %s",
		argument(queue, "QUEUE"), unusedGroupAdvice(queue, id))
}

func unusedGroupAdvice(queue string, id groups.ID) string {
	queue = argument(queue, "QUEUE")
	group := argument(id.Name, "GROUP")
	if id.Kafka {
		return fmt.Sprintf("If MirrorMaker copies the group's offsets, keep them until its consumers have moved here. "+
			"If the group is no longer used, run `%s --group %s --topic %s --delete-offsets`.",
			api.KafkaGroupTool, group, queue)
	}
	return fmt.Sprintf("If the group is no longer used, run `queen group delete %s --queue %s`.", group, queue)
}
