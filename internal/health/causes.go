package health

import (
	"slices"

	"queen/stages/record"
)

// Cause identifies a kind of Problem. Scripts may branch on it.
type Cause string

// The causes. Each has a row in the table below, whose title says what it means.
const (
	CauseNoCredentials        Cause = "no_credentials"
	CauseUnencrypted          Cause = "encryption_unconfirmed"
	CauseCertificateExpired   Cause = "certificate_expired"
	CauseCertificateExpiring  Cause = "certificate_expiring"
	CauseCertificateReload    Cause = "certificate_reload"
	CauseCertificateUntrusted Cause = "certificate_untrusted"
	CauseJWKSUnavailable      Cause = "jwks_unavailable"
	CauseNodeMoved            Cause = "node_moved"
	CauseLearner              Cause = "learner_not_promoted"
	CauseTwoVoters            Cause = "two_voters"
	CauseOtherCluster         Cause = "other_cluster"
	CauseRival                Cause = "not_serving_alone"
	CauseForming              Cause = "forming"
	CauseRestored             Cause = "restored"
	CauseDisksLost            Cause = "disks_lost"
	CauseJoining              Cause = "joining"
	CauseNotAdded             Cause = "not_added"
	CauseNotMember            Cause = "not_a_member"
	CauseRaftToken            Cause = "raft_token"
	CauseLostQuorum           Cause = "lost_quorum"
	CauseNoLeader             Cause = "no_leader"
	CauseStale                Cause = "stale"
	CauseNodeDown             Cause = "node_down"
	CauseNodeFailed           Cause = "node_failed"
	CauseNodeBehind           Cause = "node_behind"
	CauseDiskStalled          Cause = "disk_stalled"
	CauseDiskDamaged          Cause = "disk_damaged"
	CauseDataDamaged          Cause = "data_damaged"
	CauseRebuildNeeded        Cause = "rebuild_needed"
	CauseRecordsUnreadable    Cause = "records_unreadable"
	CauseDiskSlow             Cause = "disk_slow"
	CauseDiskFull             Cause = "disk_full"
	CauseDiskLow              Cause = "disk_low"
	CauseNearLimit            Cause = "near_limit"
	CauseStuckGroup           Cause = "stuck_group"
	CauseMissedMessages       Cause = "missed_messages"
	CauseDeadLetters          Cause = "dead_letters"
	CauseWrongCredentials     Cause = "wrong_credentials"
	CauseAccessDenied         Cause = "access_denied"
	CauseMissingBucket        Cause = "missing_bucket"
	CauseWrongRegion          Cause = "wrong_region"
	CauseBucketUnreachable    Cause = "bucket_unreachable"
	CauseBucketError          Cause = "bucket_error"
	CauseSinkUnconfirmed      Cause = "sink_unconfirmed"
	CauseLakeAhead            Cause = "lake_ahead"
	CauseLakeEmptied          Cause = "lake_emptied"
	CauseLakeMismatch         Cause = "lake_mismatch"
	CauseSinkSettings         Cause = "sink_settings"
	CauseSinkCrashed          Cause = "sink_crashed"
	CauseNameTooLong          Cause = "name_too_long"
	CauseQueueError           Cause = "queue_error"
	CauseSinkOff              Cause = "sink_off"
	CauseUnclaimed            Cause = "unclaimed"
	CauseLag                  Cause = "lag"
	CauseBackfill             Cause = "backfill"
	CauseTableBehind          Cause = "table_behind"
	CauseTableIncomplete      Cause = "table_incomplete"
	CauseTableBroken          Cause = "table_broken"
	CauseGlueBehind           Cause = "glue_behind"
	CauseDropBehind           Cause = "drop_behind"
	CauseMarkersBehind        Cause = "markers_behind"
	CauseIceberg              Cause = "iceberg"
	CauseGlue                 Cause = "glue"
	CauseRemirror             Cause = "remirror"
	CauseQueuePaused          Cause = "queue_paused"
	CauseRecordsLost          Cause = "records_lost"
	CauseMissingQueue         Cause = "missing_queue"
	CauseNotLoaded            Cause = "not_loaded"
	CauseRoster               Cause = "roster"
	CauseHistoryUnprotected   Cause = "history_unprotected"
	CauseUnconfirmed          Cause = "unconfirmed"
	CauseOriginalLake         Cause = "original_lake"
	CauseEncryptionKey        Cause = "encryption_key"
	CauseQueueOption          Cause = "queue_option"
	CauseFutureStart          Cause = "future_start"
	CauseTopicNotChosen       Cause = "compacted_topic_not_mirrored"
	CauseTopicLarge           Cause = "compacted_topic_large"
	CauseUndecodedValues      Cause = "undecoded_values"
	CauseRepartitionTopic     Cause = "repartition_topic"
	CauseHiddenPartitions     Cause = "hidden_partitions"
	CauseFetchRefused         Cause = "kafka_fetch_refused"
	CauseClockDiffers         Cause = "clock_differs"
	CauseColumnNotice         Cause = "column_notice"
	CauseColumnUnfilled       Cause = "column_unfilled"
	CauseErasureUnfinished    Cause = "erasure_unfinished"
	CauseGCOverdue            Cause = "gc_overdue"
	CauseHistoryUnreadable    Cause = "history_unreadable"
	CausePacketsLost          Cause = "large_packets_lost"
	CauseSettingsDiffer       Cause = "settings_differ"
	CauseSlowLink             Cause = "slow_link"
	CauseUpgradeUnfinished    Cause = "upgrade_unfinished"
)

// causeSpec is the text for one cause.
type causeSpec struct {
	cause                      Cause
	severity                   Severity
	label, title, advice, docs string
}

const (
	// severityInfo marks a warning that needs no prompt action. The status shows it like any other
	// warning, but its metric, and so its alert, has the severity info.
	severityInfo Severity = "info"

	// computedAdvice stands for advice that has arguments, such as the name of a queue. The code that
	// finds the problem sets Problem.Advice with a function from advice.go.
	computedAdvice = ""

	// The advice names an age, because retentionBytes keeps the newest push of a queue, and so its file.
	freeDiskAdvice = "Enlarge the volume, or remove old records from the largest queues. Find them with " +
		"`queen queue list`, and run `queen queue configure QUEUE retentionEnabled=true retentionSeconds=SECONDS`, " +
		"which removes the records that are older than SECONDS. Consumers miss those that they have not read. " +
		"The lake loses none, unless the queue has a retentionSinkHoldMaxSeconds or a maxWaitTimeSeconds."
	diskFullEffect = "Pushes are rejected until there is free space. No stored data is lost. "

	renewAdvice = "Replace the file with a renewed certificate, and replace the key file too if the key has changed. " +
		"The node loads them within a second, without a restart."
)

// causes lists every cause, in the order in which problems of one severity are shown. A root cause
// comes before its usual consequences.
var causes = []causeSpec{
	{CauseOtherCluster, SeverityError, "Two clusters", "A peer belongs to another cluster",
		"Clients may be writing to two separate clusters, so each may contain records that the other does not. Stop " +
			"the nodes of one cluster, and keep their data directories. To reuse those nodes in the remaining " +
			"cluster, start them on empty directories. If you do want two clusters, give each its own " +
			"QUEEN_RAFT_PEERS.", "#two-clusters"},
	{CauseRival, SeverityError, "Not serving",
		"This node is the only voter, and will not serve clients while a peer rejects it",
		"If the raft token or a TLS setting is wrong, correct it. Otherwise this node and its peers are separate " +
			"clusters. Find out which side holds your data, for example by running `queen queue list` against the " +
			"peers. If this node holds the data, stop all those peers, and then either start them on empty " +
			"directories or restart this node. If the peers hold the data, start this node on an empty directory. In " +
			"both cases, keep the old directories.", "#two-clusters"},
	{CauseForming, SeverityError, "Forming", "This node is empty, and is waiting for its peers",
		"A new cluster starts only after every node in QUEEN_RAFT_PEERS has confirmed that it has no data. Start all " +
			"of these nodes with the same QUEEN_RAFT_PEERS and QUEEN_RAFT_TOKEN, and without QUEEN_RAFT_JOIN. If one " +
			"of them already has data, start it with its data directory. This node then waits to join that node's " +
			"cluster.", "#waiting-for-peers"},
	{CauseRestored, SeverityError, "Restored", "This node was restored from a backup, and is waiting for its peers",
		"This node starts serving clients after every other node in QUEEN_RAFT_PEERS has confirmed that it has no " +
			"data. If the backup should replace their data, move their data directories away, and start them on " +
			"empty directories. If the other nodes are permanently gone, restart this node with only itself in " +
			"QUEEN_RAFT_PEERS.", "#waiting-for-peers"},
	{CauseDisksLost, SeverityError, "Disks lost", "Too many voters have lost their data to elect a leader",
		computedAdvice, "#no-leader"},
	{CauseJoining, SeverityError, "Joining", "This node is empty, and is waiting to join the existing cluster",
		computedAdvice, "#waiting-for-peers"},
	{CauseNotAdded, SeverityWarning, "Not added", "A node is waiting to be added to the cluster",
		computedAdvice, "#waiting-for-peers"},
	{CauseNotMember, SeverityError, "Not a member", "This node is not a member of the cluster",
		"This node does not serve requests, and its data is out of date, so run `queen status` against a member to " +
			"see the state of the cluster. Either add this node with `queen cluster add`, or stop it. If you meant " +
			"to create a new cluster, start all of its nodes without QUEEN_RAFT_JOIN.", "#waiting-for-peers"},
	{CauseRaftToken, SeverityError, "Wrong token", "The other nodes reject this node's token",
		"Give every node the same QUEEN_RAFT_TOKEN, and restart this node.", "#node-down"},
	{CauseCertificateExpired, SeverityError, "Certificate not valid",
		"A TLS certificate has expired or is not valid yet, so new connections fail",
		renewAdvice + " If the certificate's dates are right, correct the node's clock instead.",
		"#certificate-expires"},
	{CauseNodeMoved, SeverityError, "Other address", "A node's address differs from the one that the cluster knows",
		computedAdvice, "#node-has-moved"},
	{CauseLostQuorum, SeverityError, "No quorum", "The cluster has lost its quorum",
		"A majority of the nodes must be reachable, or nothing can be pushed, consumed or copied to the bucket. " +
			"Start the missing nodes with their existing disks, or repair the network between them. Recover the " +
			"cluster (docs/recovery.md) only if those nodes are permanently gone.", "#no-leader"},
	{CauseJWKSUnavailable, SeverityError, "No provider keys", "A node cannot verify the identity provider's tokens",
		"Start the identity provider, or correct JWT_JWKS_URL. The node keeps trying to fetch the keys.",
		"#identity-provider-unavailable"},
	{CauseNodeFailed, SeverityError, "Node failed", "A node has failed",
		"The node has hit a fatal error, and exits by itself. Fix the cause shown above, then start the node again.",
		"#node-down"},
	{CauseDiskStalled, SeverityError, "Disk stalled", "A node's disk does not respond",
		"Check the disk and the storage system behind it. If the other nodes can continue without this node, it " +
			"exits by itself. If they cannot, start any nodes that are down. Pushes wait in the meantime, and no " +
			"data is lost.", "#disk-stalled"},
	{CauseRebuildNeeded, SeverityError, "Rebuild needed",
		"Some records are damaged, and their only good copy is in a node's raft log",
		"The detail says which node still has the records in its raft log. Rebuild that node now " +
			"(docs/reference/operations.md#rebuild-a-node-from-its-raft-log), because its next snapshot removes that " +
			"copy. Do not discard the damaged records before you have tried this.", "#damaged-files"},
	{CauseRecordsUnreadable, SeverityError, "Records unreadable", "No node can read some records",
		computedAdvice, "#damaged-files"},
	{CauseDiskDamaged, SeverityError, "Disk damaged", "A node cannot repair a damaged file",
		"The other nodes keep working. Replace this node's disk (docs/operate.md#replace-a-lost-disk), and do not " +
			"replace any other disk until the status is healthy again. If this is your only node, restore it from a " +
			"backup.", "#damaged-files"},
	{CauseDiskFull, SeverityError, "Disk full", "The disk is full",
		diskFullEffect + freeDiskAdvice, "#disk-full"},
	{CausePacketsLost, SeverityError, "Packets lost", "A node's link drops large packets",
		"The usual cause is a wrong MTU. Compare the MTU of the node's network interface with that of the other " +
			"nodes, and of any tunnel or overlay network between them. If every node reports itself as the affected " +
			"node, lower the MTU on all of them. No restart is needed.", "#large-packets-lost"},
	{CauseNoLeader, SeverityError, "No leader", "The cluster has no leader",
		"Electing a leader normally takes a few seconds. If it takes longer, read the logs of the nodes, and check " +
			"that they can connect to this node's raft port.", "#no-leader"},
	{CauseStale, SeverityError, "Out of date", "A node is out of date",
		"The node's view of the cluster may be old, so run `queen status` against another node. If the problem " +
			"persists, read the node's log, and check its disk, its clock and its connection to the leader.",
		"#node-out-of-date"},
	{CauseNoCredentials, SeverityError, "No credentials", "The node cannot get credentials for the bucket",
		"Queen cannot send any request to the bucket without credentials. Test them with `queen check`. Queen keeps " +
			"retrying, so you need to restart the node only if you change an environment variable.",
		"#wrong-credentials"},
	{CauseWrongCredentials, SeverityError, "Wrong credentials", "The bucket rejects the credentials",
		"Correct QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY, and test them with `queen check`. Then restart the " +
			"node, unless it reads the keys from files. If you do not use these two settings, fix the source that " +
			"the process gets its AWS credentials from.", "#wrong-credentials"},
	{CauseAccessDenied, SeverityError, "Access denied", "The bucket denies access",
		"Grant the permission that the error names. Copying to the bucket then resumes by itself.",
		"#missing-permission"},
	{CauseMissingBucket, SeverityError, "Missing bucket", "The bucket does not exist",
		"Check the bucket's name in QUEEN_S3_BUCKET. Queen starts copying records as soon as the bucket exists.",
		"#missing-bucket"},
	{CauseWrongRegion, SeverityError, "Wrong region", "The bucket is in another region",
		"Correct QUEEN_S3_REGION and QUEEN_S3_ENDPOINT, test them with `queen check`, and restart the node.",
		"#missing-bucket"},
	{CauseBucketUnreachable, SeverityError, "Bucket unreachable", "The bucket is unreachable",
		"Make sure that the store is running and not overloaded, and that no firewall or proxy is blocking the " +
			"requests. Test the connection with `queen check`. Queen keeps retrying, and catches up by itself.",
		"#bucket-unreachable"},
	{CauseBucketError, SeverityError, "Bucket error", "The bucket returns errors",
		"Look for the cause in the object store's log or on its status page. Queen keeps retrying, and catches up by " +
			"itself.", "#uploads-rejected"},
	{CauseLakeMismatch, SeverityError, "Other lake",
		"A node's bucket or sink settings differ from those stored in the cluster",
		"The node serves clients, but copies nothing to the bucket. Give every node the same sink name, endpoint, " +
			"bucket and prefix. If you are changing the bucket or prefix on purpose, and the sink has already " +
			"written data, then also run `queen sink move`.", "#another-lake-or-name"},
	{CauseSinkUnconfirmed, SeverityError, "Sink unconfirmed", "A new sink has found data in its lake",
		takeoverAdvice(sinkKey{tenant: record.DefaultTenant, name: "SINK"}), "#unconfirmed-sink"},
	{CauseLakeAhead, SeverityError, "Lake ahead", "The lake is ahead of the broker",
		"The bucket contains data that this broker has no record of writing, so Queen has stopped copying the queue " +
			"to avoid overwriting that data. Check that QUEEN_RAFT_DIR is the data directory that wrote to this " +
			"bucket. If another broker writes to the same prefix, give each broker its own prefix. Run " +
			"`queen lake resume` only if this broker was restored from a backup or has lost data.",
		"#lake-ahead-of-the-broker"},
	{CauseSinkSettings, SeverityError, "Invalid settings", "The settings of the sink cannot be used",
		"Correct the tenant's sink settings, and send them to the control plane again (docs/tenants.md).",
		"#tenant-settings-not-applied"},
	{CauseSinkCrashed, SeverityError, "Sink crashed", "The sink has crashed",
		"The sink, which copies records to the bucket, restarts by itself, and no data is lost. This is a bug in " +
			"Queen. Please report it, with the stack trace from the node's log.", "#sink-crashed"},
	{CauseNameTooLong, SeverityError, "Name too long", "A queue's name is too long for a bucket",
		"None of this queue's records can be copied to the bucket. Push to a queue with a shorter name instead. To " +
			"keep this queue without copying it, run `queen queue configure QUEUE sinkEnabled=false`.",
		"#queue-stopped"},
	{CauseQueueError, SeverityError, "Error", "Mirroring has stopped on an error",
		"Fix the error shown above. Queen tries to copy the queue to the bucket again every minute.", "#queue-stopped"},
	{CauseSinkOff, SeverityError, "Sink off", "No node runs a registered sink",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseUnclaimed, SeverityError, "Not selected", "No node mirrors a registered queue",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseLakeEmptied, SeverityError, "Lake emptied", "The bucket has lost records that were mirrored",
		computedAdvice, "#lake-emptied"},
	{CauseRemirror, SeverityWarning, "Paused", "A queue is paused until it can be mirrored again",
		"Before Queen can copy this queue to the bucket again, you must empty the directories listed above. They may " +
			"contain the only copy of older records, so move the objects out of the prefix instead of deleting them. " +
			"Copying then starts by itself, but no sooner than about two and a half minutes after " +
			"`queen sink remirror`. If the broker was restored from a backup, do not empty anything: run " +
			"`queen lake resume` first.", "#paused-queue"},
	{CauseRecordsLost, SeverityError, "Records lost", "Records were removed before they were mirrored",
		computedAdvice, "#records-lost"},
	{CauseQueuePaused, SeverityWarning, "Paused", "A queue is paused, and its records wait for the sink",
		computedAdvice, "#paused-queue"},
	{CauseDataDamaged, SeverityWarning, "Damaged file", "A node is repairing a damaged file",
		"The node repairs the file by fetching a good copy from another node. Start any nodes that are down, and do " +
			"not replace any disk until the repair is done.", "#damaged-files"},
	{CauseNodeDown, SeverityWarning, "Node down", "A node is down",
		"The other nodes take over its queues, and it catches up when it returns. Read the end of its log, which " +
			"tells you if its disk must be kept. Then start the node again, or replace it (docs/recovery.md), before " +
			"another node fails. If the node is actually running, run `queen status` against it, and check that the " +
			"other nodes can connect to its raft port.", "#node-down"},
	{CauseNodeBehind, SeverityWarning, "Node behind", "A node has not caught up with the leader",
		"A node that has just come back needs some time to catch up. If the number of its last applied entry does " +
			"not rise, check that the node and the leader can reach each other's raft port.", "#node-behind"},
	{CauseLearner, SeverityWarning, "Not promoted", "A node has caught up, but has no vote",
		computedAdvice, "#too-few-voters"},
	{CauseTwoVoters, SeverityWarning, "Two voters", "The cluster stops if either of its two voters fails",
		"Add a third node and promote it to a voter, so that the cluster can survive a failure " +
			"(docs/operate.md#add-a-node).", "#too-few-voters"},
	{CauseDiskSlow, SeverityWarning, "Disk slow", "A node's disk is slow",
		"Every push waits for the disks of the leader and of one follower, so a slow disk can delay pushes. Move " +
			"other work off the disk, or use a faster disk. If the slow node is the leader of at least three " +
			"nodes, and all the others are healthy, you can restart it so that another node takes over.", "#disk-slow"},
	{CauseDiskLow, SeverityWarning, "Disk low", "A disk is running out of space",
		freeDiskAdvice, "#disk-space"},
	{CauseNearLimit, SeverityWarning, "Near a limit", "A limit is nearly or fully used",
		"Once the limit is reached, Queen rejects requests that would exceed it.", "#near-a-limit"},
	{CauseCertificateUntrusted, SeverityWarning, "Certificate not trusted",
		"A node does not trust the raft certificate of another node",
		"Append the CA that signed the certificate to the file in QUEEN_RAFT_TLS_CA on every node. Do not restart " +
			"any node until this warning clears: connections that are already open still work, but new connections " +
			"fail.", "#certificate-not-trusted"},
	{CauseCertificateReload, SeverityWarning, "Certificate not reloaded", "A node cannot use its new TLS files",
		"Correct the TLS files. The node keeps using the previous files from memory, so do not restart it until this " +
			"warning clears.", "#certificate-not-reloaded"},
	{CauseCertificateExpiring, SeverityWarning, "Certificate expiring", "A TLS certificate expires soon",
		renewAdvice, "#certificate-expires"},
	{CauseUpgradeUnfinished, SeverityWarning, "Upgrade unfinished",
		"The upgrade is unfinished, so the rules of the new version are off",
		"No member is in the way, so the leader should raise the version within QUEEN_RAFT_CLUSTER_VERSION_MS. If it " +
			"does not, the leader's log says why.", "#upgrade-unfinished"},
	{CauseSettingsDiffer, SeverityWarning, "Settings differ", "The nodes have different settings",
		"Give every node the same value, and restart the changed nodes one at a time. Objects that are already in " +
			"the bucket stay as they were written.", "#settings-differ"},
	{CauseUnencrypted, SeverityWarning, "Not encrypted", "The store does not confirm that it encrypts the lake",
		computedAdvice, "#encryption-not-confirmed"},
	{CauseStuckGroup, SeverityWarning, "Stuck group", "A consumer group is stuck",
		computedAdvice, "#stuck-groups"},
	{CauseMissedMessages, SeverityWarning, "Missed messages", "A consumer group has missed messages",
		computedAdvice, "#missed-messages"},
	{CauseDeadLetters, SeverityWarning, "Dead letters", "Dead letters are piling up",
		computedAdvice, "#dead-letters-keep-growing"},
	{CauseSlowLink, SeverityWarning, "Slow link", "The network connection to the bucket is too slow for the backlog",
		"Uploads are making progress, but the network limits them, so more workers or memory will not help. If the " +
			"backlog keeps growing, get a faster link, compress more (docs/tuning.md#slow-links), or mirror fewer " +
			"queues.", "#slow-link"},
	{CauseLag, SeverityWarning, "Falling behind", "The lake is falling behind",
		"Records are waiting to be copied to the bucket, and the backlog is not shrinking. Run `queen check` to see " +
			"whether the bucket responds. If it does, raise the fetch concurrency with `queen sink concurrency` " +
			"(docs/tuning.md).", "#lake-behind"},
	{CauseBackfill, severityInfo, "Catching up", "The lake is catching up",
		"Queen is copying a backlog to the bucket. The backlog is shrinking, so there is nothing to do. To speed it " +
			"up, use `queen sink concurrency` (docs/tuning.md).", "#lake-behind"},
	{CauseIceberg, SeverityWarning, "Table behind", "The Iceberg table cannot be published",
		"Fix the error shown above, and the table catches up by itself (docs/iceberg.md). Meanwhile, records still " +
			"reach the bucket, but queries of the table see its last snapshot.", "#table-not-published"},
	{CauseTableBehind, SeverityWarning, "Table behind", "The Iceberg table is missing records that are in the lake",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseTableBroken, SeverityWarning, "Table broken", "The Iceberg table lists a file that was deleted",
		"Queries that need the file will fail. Check whether a lifecycle rule of the bucket deleted it. Remove the " +
			"expired days from the table with `queen lake drop --queue QUEUE --before DATE`, and set the queue's " +
			"sinkTableDays so that days leave the table before their files expire. This warning clears about a " +
			"minute after the drop. A day can be dropped only after it has ended, so for a file of today, follow " +
			"`queen docs lake repair-a-table`.", "#table-lists-a-deleted-file"},
	{CauseDropBehind, SeverityWarning, "Old days not dropped",
		"The Iceberg table still contains days older than sinkTableDays",
		"Queries will fail once the bucket's lifecycle rule deletes the files of those days, so disable the rule " +
			"until this is fixed. Make sure that the sink runs with Iceberg tables enabled, and with Glue if it used " +
			"Glue before. Look for errors in the nodes' logs.", "#old-days-not-dropped"},
	{CauseGlue, SeverityWarning, "Glue error", "An Iceberg table cannot be updated in AWS Glue",
		"Fix the error shown above, and Glue catches up by itself (docs/iceberg.md). Meanwhile, records still reach " +
			"the bucket, but queries through Glue see an older version of the table.", "#table-not-published"},
	{CauseGlueBehind, SeverityWarning, "Glue behind", "AWS Glue is missing records that are in the Iceberg table",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseMarkersBehind, SeverityWarning, "Markers behind", "An hour is in the lake, but has no marker",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseTableIncomplete, SeverityWarning, "Table incomplete", "The Iceberg table leaves out records of the lake",
		computedAdvice, "#records-lost"},
	{CauseMissingQueue, SeverityWarning, "Missing queue",
		"A queue name or pattern in the sink's settings matches no queue",
		"If the queue has not been created yet, there is nothing to do. Otherwise compare the sink's settings with " +
			"`queen queue list`, and correct them (`*` is the only wildcard).", "#queue-or-pattern-not-found"},
	{CauseUndecodedValues, SeverityWarning, "Not decoded", "Kafka values were stored without being decoded",
		"No record is lost: the typed columns of these records are NULL, and the column `_kafka_value` contains " +
			"their original bytes. The linked page explains how to fix each reason. This warning clears an hour " +
			"after the last value that could not be decoded.", "#values-not-decoded"},
	{CauseHistoryUnreadable, SeverityWarning, "History unreadable",
		"A consumer is waiting for records that cannot be read from the bucket",
		"Fix the error shown above, and the consumer continues by itself.", "#history-cannot-be-read"},
	{CauseErasureUnfinished, severityInfo, "Erasing", "An erasure of records is not finished",
		"There is nothing to do: the erasure continues by itself, and clients are not affected. Until it is done, " +
			"the named records may still be in the bucket.", "#unfinished-erasure"},
	{CauseColumnNotice, severityInfo, "Check columns", "A query by a field's name may miss values",
		computedAdvice, "#a-column-lacks-values"},
	{CauseColumnUnfilled, severityInfo, "Fill columns", "A column of an Iceberg table is NULL for earlier records",
		computedAdvice, "#a-column-lacks-values"},
	{CauseGCOverdue, severityInfo, "Cleanup overdue", "Files that have left an Iceberg table are still in the bucket",
		computedAdvice, "#cleanup-overdue"},
	{CauseRepartitionTopic, severityInfo, "Repartition topic",
		"A repartition topic of Kafka Streams grows for ever, or is mirrored",
		"Kafka Streams cannot delete old records from its repartition topics in Queen. To give the topic a retention " +
			"and keep it out of the bucket, run `queen queue configure TOPIC retentionEnabled=true " +
			"retentionSeconds=604800 sinkEnabled=false`. If that pauses the topic, end the pause for good with " +
			"`queen sink unregister SINK --queue TOPIC --abandon`, or retention waits.", "#repartition-topic"},
	{CauseHiddenPartitions, SeverityWarning, "Hidden from Kafka",
		"A Kafka consumer does not get all records of a queue",
		"Push to numbered partitions, for example with `queen push QUEUE --partition 0`. This warning then clears " +
			"within an hour. To get the records that are already hidden, consume them over HTTP, or copy them to " +
			"another queue as the linked page shows.", "#records-hidden-from-kafka"},
	{CauseFetchRefused, SeverityWarning, "Kafka fetch refused", "A Kafka consumer may not read a queue",
		"Do what the message above says, and a running consumer continues by itself. Until then, it gets no records " +
			"of this queue, and perhaps no error. This warning clears a minute after the last refusal.",
		"#kafka-fetch-refused"},
	{CauseClockDiffers, SeverityWarning, "Clock differs", "A clock differs from the others",
		"Compare `date -u` on the machines, and correct any clock that is wrong. No restart is needed. If all of " +
			"them are right, Queen's internal log clock is ahead. In that case, wait: it runs at half speed until it " +
			"is correct again.", "#clock-differs"},
	{CauseUnconfirmed, SeverityError, "Unconfirmed",
		"The cluster is unconfirmed, because another cluster may be using its bucket",
		"Tell Queen whether this cluster replaces the original cluster that wrote to the bucket. If it does, " +
			"permanently stop all nodes of the original, and run `queen cluster confirm --original-stopped`. Copying " +
			"to the bucket then resumes. If the original keeps running, run `queen cluster confirm --copy`. That " +
			"removes all sinks from this cluster, and its consumers can no longer read old records from the bucket. " +
			"After either command, retention deletes the expired records that no sink still needs. If this is only a " +
			"recovery drill, you need not run either.", "#unconfirmed-cluster"},
	{CauseNotLoaded, SeverityError, "Not loaded", "A queue rejects requests until it has been restored from the bucket",
		"Fix the error shown above. The nodes retry every few seconds, unless this cluster was confirmed as a copy. " +
			"If you do not need the queue's history and offsets, you can delete the queue instead.",
		"#queue-not-loaded"},
	{CauseRoster, SeverityWarning, "Roster outdated", "The roster in the bucket cannot be read or updated",
		"The roster is the object from which an empty cluster restores the queues that have a history. If all disks " +
			"were lost now, those queues would be restored to an older state, or not at all. If this cluster started " +
			"empty, it may be missing queues that the roster lists. Fix the error shown above: the access key must " +
			"be able to list the bucket, and to read and overwrite the roster.", "#roster-outdated"},
	{CauseOriginalLake, SeverityError, "Original's lake",
		"This cluster is a copy, but its settings point to the original's lake",
		"The node serves clients, but writes nothing to the bucket, to protect the original cluster's data. Restart " +
			"it with a different QUEEN_S3_PREFIX or QUEEN_S3_BUCKET, and without the original's " +
			"QUEEN_S3_GLUE_DATABASE. If the copy does not need a bucket, restart the node without QUEEN_S3_EMBEDDED.",
		"#lake-of-the-original"},
	{CauseEncryptionKey, SeverityError, "Missing key", "A node does not have the key of an encrypted queue",
		"Give every node the same QUEEN_ENCRYPTION_KEY.", "#missing-encryption-key"},
	{CauseQueueOption, severityInfo, "Ineffective option", "An option of a queue does not do what it says",
		"Run `queen queue describe` to list the queue's ineffective options, and change them with " +
			"`queen queue configure`.", "#ineffective-option"},
	{CauseHistoryUnprotected, severityInfo, "History unprotected",
		"A queue with a history may not survive the loss of all disks", computedAdvice, "#history-unprotected"},
	{CauseFutureStart, SeverityWarning, "Future start", "A consumer group starts in the future",
		"The group skips every message until its start time, and shows no lag. If that is a mistake, move the group " +
			"with `queen group seek`, and check the time zone of the subscriptionFrom that the consumer sends.",
		"#group-starts-in-the-future"},
	{CauseTopicNotChosen, severityInfo, "Not mirrored", "A compacted Kafka topic is left out of the lake",
		"Wildcard patterns never select a compacted topic, because Kafka Connect stores passwords in such topics. An " +
			"administrator must decide for each topic: run `queen queue configure QUEUE sinkEnabled=true` to copy it " +
			"to the bucket, or set sinkEnabled=false to leave it out. `queen sink list` shows all of these topics.",
		"#compacted-topic-not-mirrored"},
	{CauseTopicLarge, severityInfo, "Large topic", "A compacted Kafka topic has grown large",
		"Queen does not compact topics: it keeps every record, so reading this topic from the start gets slower. If " +
			"old records can be deleted, use kafka-configs.sh to set cleanup.policy=compact,delete and a " +
			"retention.ms. To keep all records and clear this warning, set the same policy with retention.ms=-1 and " +
			"retention.bytes=-1.", "#compacted-topic-is-large"},
}

func (c Cause) rank() int {
	return slices.IndexFunc(causes, func(spec causeSpec) bool { return spec.cause == c })
}
