package health

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"queen/broker/api"
	"queen/stages/record"
	"queen/upload"
	"queen/upload/s3client"
)

// Cause identifies a kind of Problem. Scripts may branch on it.
type Cause string

// The causes.
const (
	CauseNotMember         Cause = "not_a_member"
	CauseRaftToken         Cause = "raft_token"
	CauseLostQuorum        Cause = "lost_quorum"
	CauseNoLeader          Cause = "no_leader"
	CauseStale             Cause = "stale"
	CauseNodeDown          Cause = "node_down"
	CauseNodeFailed        Cause = "node_failed"
	CauseNodeBehind        Cause = "node_behind"
	CauseDiskStalled       Cause = "disk_stalled"
	CauseDiskDamaged       Cause = "disk_damaged"
	CauseDataDamaged       Cause = "data_damaged"
	CauseRebuildNeeded     Cause = "rebuild_needed"
	CauseRecordsUnreadable Cause = "records_unreadable"
	CauseDiskSlow          Cause = "disk_slow"
	CauseDiskFull          Cause = "disk_full"
	CauseDiskLow           Cause = "disk_low"
	CauseNearLimit         Cause = "near_limit"
	CauseStuckGroup        Cause = "stuck_group"
	CauseMissedMessages    Cause = "missed_messages"
	CauseDeadLetters       Cause = "dead_letters"
	CauseWrongCredentials  Cause = "wrong_credentials"
	CauseAccessDenied      Cause = "access_denied"
	CauseMissingBucket     Cause = "missing_bucket"
	CauseWrongRegion       Cause = "wrong_region"
	CauseBucketUnreachable Cause = "bucket_unreachable"
	CauseBucketError       Cause = "bucket_error"
	CauseLakeAhead         Cause = "lake_ahead"
	CauseLakeMismatch      Cause = "lake_mismatch"
	CauseSinkSettings      Cause = "sink_settings"
	CauseSinkCrashed       Cause = "sink_crashed"
	CauseNameTooLong       Cause = "name_too_long"
	CauseQueueError        Cause = "queue_error"
	CauseSinkOff           Cause = "sink_off"
	CauseUnclaimed         Cause = "unclaimed"
	CauseLag               Cause = "lag"
	CauseBackfill          Cause = "backfill"
	CauseTableBehind       Cause = "table_behind"
	CauseTableIncomplete   Cause = "table_incomplete"
	CauseTableBroken       Cause = "table_broken"
	CauseGlueBehind        Cause = "glue_behind"
	CauseDropBehind        Cause = "drop_behind"
	CauseMarkersBehind     Cause = "markers_behind"
	CauseIceberg           Cause = "iceberg"
	CauseGlue              Cause = "glue"
	CauseRemirror          Cause = "remirror"
	CauseRecordsLost       Cause = "records_lost"
	CauseMissingQueue      Cause = "missing_queue"
)

const (
	catalogue = "docs/reference/status.md"
	// maxProblemQueues limits Problem.Queues.
	maxProblemQueues = 5

	// The advice names a size, because a retention by age frees nothing on a disk that has filled quickly.
	freeDiskAdvice = "Set a retention for the largest queues in `queen queue list`: " +
		"`queen queue configure QUEUE retentionEnabled=true retentionBytes=BYTES`. If a sink mirrors the queue, " +
		"add retentionSinkHold=SINK. The lake keeps its records, but consumers miss those that are removed. " +
		"Or enlarge the volume."
)

// causeSpec is the text for one cause.
type causeSpec struct {
	cause                      Cause
	severity                   Severity
	label, title, advice, docs string
}

// causes lists every cause, in the order in which problems of one severity are shown. A root cause
// comes before its usual consequences. In the advice for a queue's consumers, %[1]s stands for the
// queue and %[2]s for the group. In the advice for a lag or a loss, %s stands for a command.
var causes = slices.Concat(peerCauses, []causeSpec{
	{CauseNotMember, SeverityError, "Not a member", "This node is not a member of the cluster",
		"This node serves no requests, and its data is out of date. Ask a member for the state of the cluster. " +
			"Add this node with `queen cluster add`, or stop it. To form a new cluster, start all its nodes " +
			"without QUEEN_RAFT_JOIN.", "#waiting-for-peers"},
	{CauseRaftToken, SeverityError, "Wrong token", "The other nodes reject this node's token",
		"Give every node the same QUEEN_RAFT_TOKEN, and restart this node.", "#node-down"},
	certificateExpired,
	{CauseNodeMoved, SeverityError, "Other address", "A node's address differs from the one that the cluster knows",
		"If QUEEN_RAFT_PEERS is wrong, correct it and restart. If the node has moved, run " +
			"`queen cluster add %d --raft %s --http %s`, with --broker set to a node that works. The node keeps " +
			"its data and its vote. If no node works, first return to the old address.", "#node-has-moved"},
	{CauseLostQuorum, SeverityError, "No quorum", "The cluster has lost its quorum",
		"Nothing can be pushed, consumed or mirrored. Start the missing nodes with their disks, or repair the " +
			"network between them. Only if they are gone for good, recover the cluster (docs/recovery.md).",
		"#no-leader"},
	{CauseNodeFailed, SeverityError, "Node failed", "A node has failed",
		"The node exits by itself. Fix the cause, then start the node again.", "#node-down"},
	{CauseDiskStalled, SeverityError, "Disk stalled", "A node's disk does not respond",
		"Check the disk and its storage system. The node exits by itself if the other nodes can go on without it. " +
			"Otherwise start the nodes that are down; pushes wait until then, and nothing is lost.", "#disk-stalled"},
	{CauseRebuildNeeded, SeverityError, "Rebuild needed", "Only a raft log still has some records",
		"Rebuild the node that the detail names now, because its next snapshot drops the records. Give up no " +
			"records before that.", "#damaged-files"},
	{CauseRecordsUnreadable, SeverityError, "Records unreadable", "No node can read some records",
		"Consumers and sinks stop at these records. Unless the detail has other advice, run " +
			"`queen queue give-up %s`, which goes on without the records and lists them as lost.", "#damaged-files"},
	{CauseDiskDamaged, SeverityError, "Disk damaged", "A node cannot repair a damaged file",
		"The other nodes carry on. Replace this node's disk (docs/operate.md#replace-a-lost-disk), but no other disk " +
			"until the status is healthy. Restore a single node from a backup.", "#damaged-files"},
	{CauseDiskFull, SeverityError, "Disk full", "The disk is full",
		"Pushes are rejected until there is space, and nothing is lost. " + freeDiskAdvice, "#disk-full"},
	packetsLostCause,
	{CauseNoLeader, SeverityError, "No leader", "The cluster has no leader",
		"An election takes a few seconds. If this lasts, check the logs of the nodes, and that they can connect to " +
			"this node's raft port.", "#no-leader"},
	{CauseStale, SeverityError, "Out of date", "A node is out of date",
		"Ask another node for the status. If this lasts, read the node's log, and check its connection to the " +
			"leader, its disk and its clock.", "#node-out-of-date"},
	noCredentials,
	{CauseWrongCredentials, SeverityError, "Wrong credentials", "The bucket rejects the credentials",
		"Correct QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY, try them with `queen check`, and restart " +
			"unless they are in files. " +
			"If they are not set, correct the source of the process's AWS credentials instead.",
		"#wrong-credentials"},
	{CauseAccessDenied, SeverityError, "Access denied", "The bucket denies access",
		"Grant the permission in the policy of the bucket or the key. The sink then continues by itself.",
		"#missing-permission"},
	{CauseMissingBucket, SeverityError, "Missing bucket", "The bucket does not exist",
		"The sink starts as soon as the bucket exists. The bucket's name is in QUEEN_S3_BUCKET.", "#missing-bucket"},
	{CauseWrongRegion, SeverityError, "Wrong region", "The bucket is in another region",
		"Correct QUEEN_S3_REGION and QUEEN_S3_ENDPOINT, try them with `queen check`, and restart.", "#missing-bucket"},
	{CauseBucketUnreachable, SeverityError, "Bucket unreachable", "The bucket is unreachable",
		"Make sure that the store is running and not overloaded, and that no firewall or proxy holds up the " +
			"requests. `queen check` tests the connection. The sink keeps retrying, and catches up by itself.",
		"#bucket-unreachable"},
	{CauseBucketError, SeverityError, "Bucket error", "The bucket returns errors",
		"Look for the cause in the store's log or on its status page. The sink keeps retrying, and catches up " +
			"by itself.", "#uploads-rejected"},
	{CauseLakeMismatch, SeverityError, "Other lake", "A node's settings name another lake or sink than the cluster",
		"The node serves clients, but mirrors nothing. Give every node the same sink name, endpoint, bucket and " +
			"prefix. To change the lake after the first commit, then run `queen sink move`.", "#another-lake-or-name"},
	{CauseLakeAhead, SeverityError, "Lake ahead", "The lake is ahead of the broker",
		"The queue is stopped so that it overwrites nothing. Check that QUEEN_RAFT_DIR is the directory that " +
			"wrote the lake. If another broker writes to this prefix, give each broker its own prefix. " +
			"Only after a restore or a loss of data, run `queen lake resume`.", "#lake-ahead-of-the-broker"},
	{CauseSinkSettings, SeverityError, "Invalid settings", "The settings of the sink cannot be used",
		"Send corrected settings to the control plane (docs/tenants.md).", "#tenant-settings-not-applied"},
	{CauseSinkCrashed, SeverityError, "Sink crashed", "The sink has crashed",
		"It restarts by itself and loses nothing. Please report this bug, with the stack from the log.",
		"#sink-crashed"},
	{CauseNameTooLong, SeverityError, "Name too long", "A queue's name is too long for a bucket",
		"No record of the queue reaches the lake. Push to a queue with a shorter name. To keep this queue without " +
			"mirroring it, run `queen queue configure QUEUE sinkEnabled=false`.", "#queue-stopped"},
	{CauseQueueError, SeverityError, "Error", "Mirroring has stopped on an error",
		"Fix what the message names. The queue is tried again every minute.", "#queue-stopped"},
	{CauseSinkOff, SeverityError, "Sink off", "No node runs a registered sink",
		"Start the nodes with QUEEN_S3_EMBEDDED=true and the settings of this sink. If the sink is gone for " +
			"good, run `%s`.", "#registered-but-not-mirrored"},
	{CauseUnclaimed, SeverityError, "Not selected", "No node mirrors a registered queue",
		"Add the queue to QUEEN_S3_QUEUES, and restart the nodes. If it should no longer be mirrored, run `%s`.",
		"#registered-but-not-mirrored"},
	{CauseRemirror, SeverityWarning, "Paused", "A queue waits to be mirrored again",
		"Empty the queue's directories in the lake. They may have the only copy of older records, so move the " +
			"objects out of the prefix instead of deleting them. The sink then starts by itself, but no earlier than " +
			"about two and a half minutes after `queen sink remirror`. If the broker was restored from a backup, " +
			"empty nothing, and run `queen lake resume` first.",
		"#paused-queue"},
	{CauseRecordsLost, SeverityError, "Records lost", "Records were removed before they were mirrored",
		"The manifests list the records under `lost`. Unless they were deleted or given up, retention removed " +
			"them: make the retention longer than the longest outage of the sink. An operator then clears this " +
			"problem with `%s`.", "#records-lost"},
	{CauseDataDamaged, SeverityWarning, "Damaged file", "A node is repairing a damaged file",
		"The node fetches a good copy from another node. Start the nodes that are down, and replace no disk until " +
			"the repair is done.", "#damaged-files"},
	{CauseNodeDown, SeverityWarning, "Node down", "A node is down",
		"The other nodes take over its queues, and the node catches up when it returns. Read the end of its log, " +
			"which says if its disk must be kept. Then start the node again, or replace it (docs/recovery.md), " +
			"before another node fails. If it runs, ask it for its own status, and check that the other nodes can " +
			"connect to its raft port.",
		"#node-down"},
	{CauseNodeBehind, SeverityWarning, "Node behind", "A node has not caught up with the leader",
		"A node that has just returned needs some time. If its applied index does not rise, check that it and the " +
			"leader can reach each other's raft port.", "#node-behind"},
	{CauseLearner, SeverityWarning, "Not promoted", "A node has caught up, but has no vote",
		"A learner does not help the cluster to survive a failure. Run `queen cluster promote %s`, or remove a " +
			"node that you no longer need.", "#too-few-voters"},
	{CauseTwoVoters, SeverityWarning, "Two voters", "The cluster stops if either of its two voters fails",
		"Add and promote a third node (docs/operate.md#add-a-node).", "#too-few-voters"},
	{CauseDiskSlow, SeverityWarning, "Disk slow", "A node's disk is slow",
		"Pushes wait for the disk of the leader, and of one follower. Move other work off the disk, or use a " +
			"faster one. Restarting a slow leader makes another node the leader.", "#disk-slow"},
	{CauseDiskLow, SeverityWarning, "Disk low", "A disk is running out of space",
		freeDiskAdvice, "#disk-space"},
	{CauseNearLimit, SeverityWarning, "Near a limit", "A count is near its limit, or has reached it",
		"At the limit, requests that would create more are rejected.", "#near-a-limit"},
	certificateUntrusted,
	certificateReload,
	certificateExpiring,
	settingsDiffer,
	unencrypted,
	{CauseStuckGroup, SeverityWarning, "Stuck group", "A consumer group is stuck",
		"Check that its consumers run, and read their logs. `queen group describe %[2]s` shows where they " +
			"stopped. If the group is no longer used, run `queen group delete %[2]s --queue %[1]s`.",
		"#stuck-groups"},
	{CauseMissedMessages, SeverityWarning, "Missed messages", "A consumer group has missed messages",
		"Start or add consumers, or raise the retention that `queen queue describe %[1]s` shows. If the group " +
			"is no longer used, run `queen group delete %[2]s --queue %[1]s`.",
		"#missed-messages"},
	{CauseDeadLetters, SeverityWarning, "Dead letters", "Dead letters are piling up",
		"Read their errors with `queen dlq list --queue %[1]s`, and fix the consumer. Then run " +
			"`queen dlq replay --queue %[1]s`, or `queen dlq delete --queue %[1]s` to discard them.",
		"#dead-letters-keep-growing"},
	slowLink,
	{CauseLag, SeverityWarning, "Falling behind", "The lake is falling behind",
		"The backlog is not shrinking. Check with `queen check` that the bucket responds. If it does, raise " +
			"the fetch concurrency with `queen sink concurrency` (docs/tuning.md).", "#lake-behind"},
	{CauseBackfill, SeverityWarning, "Catching up", "The lake is catching up",
		"The backlog is shrinking, so there is nothing to do. `queen sink concurrency` can speed it up " +
			"(docs/tuning.md).", "#lake-behind"},
	{CauseIceberg, SeverityWarning, "Table behind", "The Iceberg table cannot be published",
		"Fix what the message names. Mirroring goes on, readers see the last snapshot, and the table catches up " +
			"by itself (docs/iceberg.md).", "#table-not-published"},
	{CauseTableBehind, SeverityWarning, "Table behind", "The Iceberg table lacks records that are in the lake",
		"Start every node with QUEEN_S3_ICEBERG=true. The table then catches up by itself. If the tables are no " +
			"longer wanted, run `%s`.", "#registered-but-not-mirrored"},
	{CauseTableBroken, SeverityWarning, "Table broken", "The Iceberg table lists a file that was deleted",
		"Queries that need the file fail. Check the bucket's lifecycle rules. Drop the expired days with " +
			"`queen lake drop --queue QUEUE --before DATE`, and set sinkTableDays so that days leave the table " +
			"before they expire. The warning ends about a minute after the drop.", "#table-lists-a-deleted-file"},
	{CauseDropBehind, SeverityWarning, "Old days not dropped", "The Iceberg table keeps days beyond sinkTableDays",
		"Queries fail once the bucket's lifecycle rule deletes the objects of those days. Run the sink with " +
			"Iceberg tables, and with Glue if it is registered. Look for errors in the logs. Until then, " +
			"disable the rule.",
		"#old-days-not-dropped"},
	{CauseGlue, SeverityWarning, "Glue error", "An Iceberg table cannot be updated in AWS Glue",
		"Fix what the message names. Mirroring goes on, queries through Glue see an older version, and Glue " +
			"catches up by itself (docs/iceberg.md).", "#table-not-published"},
	{CauseGlueBehind, SeverityWarning, "Glue behind", "AWS Glue lacks records that are in the Iceberg table",
		"Start every node with the same QUEEN_S3_GLUE_DATABASE, and fix any error of Glue. Glue then catches up by " +
			"itself. If it is no longer wanted, run `%s`.", "#registered-but-not-mirrored"},
	{CauseMarkersBehind, SeverityWarning, "Markers behind", "An hour is in the lake, but has no marker",
		"Start every node with QUEEN_S3_HOUR_MARKERS=true, and check that the key may read the manifests. The " +
			"markers then catch up by themselves. If they are no longer wanted, run `%s`.",
		"#registered-but-not-mirrored"},
	{CauseTableIncomplete, SeverityWarning, "Table incomplete", "The Iceberg table leaves out records of the lake",
		"A table cannot have a window that is JSONL or spans two days, so read those windows from the lake " +
			"(docs/iceberg.md). A repaired table also leaves out missing objects, which `queen lake verify` names. " +
			"An operator clears this problem with `%s`.", "#records-lost"},
	{CauseMissingQueue, SeverityWarning, "Missing queue", "A name or a pattern of the sink matches no queue",
		"If the queue is yet to be created, there is nothing to do. Otherwise compare the settings with " +
			"`queen queue list`, and correct them: `*` is the only wildcard. In the same change, set " +
			"QUEEN_S3_START=earliest (for a tenant's sink, start=earliest), or the lake will lack the records that " +
			"were pushed before the correction.", "#queue-or-pattern-not-found"},
	undecodedValues,
	historyUnreadable,
	columnNotice,
	repartitionTopic,
	hiddenPartitions,
	clockDiffers,
}, recoveryCauses, settingsCauses)

// kafkaAdvice replaces the advice of a cause if the affected group is a Kafka group.
var kafkaAdvice = map[Cause]string{
	CauseStuckGroup: "Check that its consumers run and commit, and read their logs. " +
		"`queen group describe %[2]s --protocol kafka` shows where they stopped. " + unusedKafkaGroupAdvice,
	CauseMissedMessages: "Start or add consumers, or raise the retention that `queen queue describe %[1]s` shows. " +
		unusedKafkaGroupAdvice,
}

const unusedKafkaGroupAdvice = "If MirrorMaker copies the group's offsets, keep them until its consumers have moved " +
	"here. If the group is no longer used, run `" + api.KafkaGroupTool + " --group %[2]s --topic %[1]s " +
	"--delete-offsets`."

func (c Cause) rank() int {
	return slices.IndexFunc(causes, func(spec causeSpec) bool { return spec.cause == c })
}

func newProblem(cause Cause, detailFormat string, args ...any) *Problem {
	spec := causes[cause.rank()]
	return &Problem{
		Cause:    cause,
		Severity: spec.severity,
		Label:    spec.label,
		Title:    spec.title,
		Detail:   fmt.Sprintf("%.2000s", fmt.Sprintf(detailFormat, args...)),
		Advice:   spec.advice,
		Docs:     catalogue + spec.docs,
	}
}

// diagnose explains an error of a tenant's sink.
func diagnose(tenant string, err error) *Problem {
	if _, ok := errors.AsType[*upload.KeyError](err); ok {
		return newProblem(CauseNameTooLong, "%v", err)
	}
	s3Err, ok := errors.AsType[*s3client.Error](err)
	if !ok {
		return newProblem(CauseQueueError, "%v", err)
	}

	cause := CauseBucketError
	switch {
	case s3Err.Cause == s3client.CauseNoCredentials:
		cause = CauseNoCredentials
	case s3Err.Cause == s3client.CauseCredentials:
		cause = CauseWrongCredentials
	case s3Err.Cause == s3client.CausePermission:
		cause = CauseAccessDenied
	case s3Err.Cause == s3client.CauseNoBucket:
		cause = CauseMissingBucket
	case s3Err.Cause == s3client.CauseRegion:
		cause = CauseWrongRegion
	case s3Err.Status == 0:
		cause = CauseBucketUnreachable
	}

	p := newProblem(cause, "%v", err)
	if tenant != record.DefaultTenant && strings.Contains(p.Advice, "QUEEN_S3_") {
		p.Advice = causes[CauseSinkSettings.rank()].advice // a tenant cannot set environment variables
	}

	// Move the hint from the detail to the advice, unless the hint only names the endpoint.
	if hint := s3Err.Hint; hint != "" && !strings.HasPrefix(hint, "endpoint ") {
		p.Detail = strings.Replace(p.Detail, " ("+hint+")", "", 1)
		p.Advice = strings.TrimSpace(strings.ToUpper(hint[:1]) + hint[1:] + ". " + p.Advice)
	}
	return p
}

// problemSet merges problems that have the same cause, tenant, sink and subject. The first one added
// provides the text.
type problemSet map[problemKey]*Problem

type problemKey struct {
	cause                 Cause
	tenant, sink, subject string
}

// add adds a problem that affects a node, a queue, or both. Pass 0 for no node and "" for no queue.
func (s problemSet) add(p *Problem, tenant string, node int, queue string) {
	key := problemKey{cause: p.Cause, tenant: tenant, sink: p.Sink, subject: p.subject}
	merged := s[key]
	if merged == nil {
		merged = new(*p)
		merged.Tenant = tenant
		s[key] = merged
	}

	if p.Severity == SeverityError {
		merged.Severity = SeverityError
	}
	if node != 0 && !slices.Contains(merged.Nodes, node) {
		merged.Nodes = append(merged.Nodes, node)
		slices.Sort(merged.Nodes)
	}
	if queue != "" {
		merged.QueueCount++
		if len(merged.Queues) < maxProblemQueues {
			merged.Queues = append(merged.Queues, queue)
		}
	}
}

// addFinding adds a problem of the cluster like add, but keeps the detail of every node.
func (s problemSet) addFinding(p *Problem, node int) {
	known := s[problemKey{cause: p.Cause}]
	if known != nil {
		known.Detail += " " + p.Detail
	}
	s.add(p, "", node, "")
}
