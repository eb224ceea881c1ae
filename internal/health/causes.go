package health

import "slices"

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
	CauseLakeAhead            Cause = "lake_ahead"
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
	CauseClockDiffers         Cause = "clock_differs"
	CauseColumnNotice         Cause = "column_notice"
	CauseHistoryUnreadable    Cause = "history_unreadable"
	CausePacketsLost          Cause = "large_packets_lost"
	CauseSettingsDiffer       Cause = "settings_differ"
	CauseSlowLink             Cause = "slow_link"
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

	// The advice names a size, because a retention by age frees nothing on a disk that has filled quickly.
	freeDiskAdvice = "Set a retention for the largest queues in `queen queue list`: " +
		"`queen queue configure QUEUE retentionEnabled=true retentionBytes=BYTES`. If a sink mirrors the queue, " +
		"add retentionSinkHold=SINK. The lake keeps its records, but consumers miss those that are removed. " +
		"Or enlarge the volume."

	renewAdvice = "Replace the file with a renewed certificate, and its key if that has changed. " +
		"The node loads them within a second, without a restart."
)

// causes lists every cause, in the order in which problems of one severity are shown. A root cause
// comes before its usual consequences.
var causes = []causeSpec{
	{CauseOtherCluster, SeverityError, "Two clusters", "A peer belongs to another cluster",
		"Clients may reach either cluster, and each may have records that the other lacks. Stop the nodes of one " +
			"cluster, and keep their data directories. To use those nodes in the remaining cluster, start them on " +
			"empty directories. If both clusters are wanted, give each its own QUEEN_RAFT_PEERS.", "#two-clusters"},
	{CauseRival, SeverityError, "Not serving",
		"This node is the only voter, and does not serve beside a peer that rejects it",
		"If a token or a TLS setting is wrong, correct it. Otherwise find out which side has your data, for example " +
			"with `queen queue list` on the other side. If it is this node, stop all those peers. Then start them on " +
			"empty directories, or restart this node. If it is the other side, start this node on an empty " +
			"directory. Keep the old directories.", "#two-clusters"},
	{CauseForming, SeverityError, "Forming", "This node is empty, and waits for its peers",
		"A new cluster forms when every node in QUEEN_RAFT_PEERS has answered that it is empty. Start all these " +
			"nodes, with the same QUEEN_RAFT_PEERS and QUEEN_RAFT_TOKEN, and without QUEEN_RAFT_JOIN. If a node has " +
			"data, start it with its data directory: this node then waits to join it.", "#waiting-for-peers"},
	{CauseRestored, SeverityError, "Restored", "This node was restored from a backup, and waits for its peers",
		"This node serves once every other node in QUEEN_RAFT_PEERS has answered that it is empty. If the backup is " +
			"to replace their cluster, move their data directories away, and start them on empty ones. If the other " +
			"nodes are gone for good, restart this node with only itself in QUEEN_RAFT_PEERS.", "#waiting-for-peers"},
	{CauseDisksLost, SeverityError, "Disks lost", "Too many voters have lost their data to elect a leader",
		computedAdvice, "#no-leader"},
	{CauseJoining, SeverityError, "Joining", "This node is empty, and waits for the existing cluster",
		computedAdvice, "#waiting-for-peers"},
	{CauseNotAdded, SeverityWarning, "Not added", "A listed node waits to be added to the cluster",
		computedAdvice, "#waiting-for-peers"},
	{CauseNotMember, SeverityError, "Not a member", "This node is not a member of the cluster",
		"This node serves no requests, and its data is out of date. Ask a member for the state of the cluster. " +
			"Add this node with `queen cluster add`, or stop it. To form a new cluster, start all its nodes " +
			"without QUEEN_RAFT_JOIN.", "#waiting-for-peers"},
	{CauseRaftToken, SeverityError, "Wrong token", "The other nodes reject this node's token",
		"Give every node the same QUEEN_RAFT_TOKEN, and restart this node.", "#node-down"},
	{CauseCertificateExpired, SeverityError, "Certificate not valid",
		"A TLS certificate has expired or is not valid yet, so new connections fail",
		renewAdvice + " If the certificate's dates are right, correct the node's clock instead.",
		"#certificate-expires"},
	{CauseNodeMoved, SeverityError, "Other address", "A node's address differs from the one that the cluster knows",
		computedAdvice, "#node-has-moved"},
	{CauseLostQuorum, SeverityError, "No quorum", "The cluster has lost its quorum",
		"Nothing can be pushed, consumed or mirrored. Start the missing nodes with their disks, or repair the " +
			"network between them. Only if they are gone for good, recover the cluster (docs/recovery.md).",
		"#no-leader"},
	{CauseJWKSUnavailable, SeverityError, "No provider keys", "A node cannot verify the identity provider's tokens",
		"Start the identity provider, or correct JWT_JWKS_URL. The node keeps trying to fetch the keys.",
		"#identity-provider-unavailable"},
	{CauseNodeFailed, SeverityError, "Node failed", "A node has failed",
		"The node exits by itself. Fix the cause, then start the node again.", "#node-down"},
	{CauseDiskStalled, SeverityError, "Disk stalled", "A node's disk does not respond",
		"Check the disk and its storage system. The node exits by itself if the other nodes can go on without it. " +
			"Otherwise start the nodes that are down; pushes wait until then, and nothing is lost.", "#disk-stalled"},
	{CauseRebuildNeeded, SeverityError, "Rebuild needed", "Only a raft log still has some records",
		"Rebuild the node that the detail names now, because its next snapshot drops the records. Give up no " +
			"records before that.", "#damaged-files"},
	{CauseRecordsUnreadable, SeverityError, "Records unreadable", "No node can read some records",
		computedAdvice, "#damaged-files"},
	{CauseDiskDamaged, SeverityError, "Disk damaged", "A node cannot repair a damaged file",
		"The other nodes carry on. Replace this node's disk (docs/operate.md#replace-a-lost-disk), but no other disk " +
			"until the status is healthy. Restore a single node from a backup.", "#damaged-files"},
	{CauseDiskFull, SeverityError, "Disk full", "The disk is full",
		"Pushes are rejected until there is space, and nothing is lost. " + freeDiskAdvice, "#disk-full"},
	{CausePacketsLost, SeverityError, "Packets lost", "A node's link drops large packets",
		"The usual cause is a wrong MTU. Compare the MTU of the node's interface with that of the other nodes, and " +
			"of any tunnel or overlay network between them. The node recovers without a restart. If every node names " +
			"itself, lower the MTU on all nodes.", "#large-packets-lost"},
	{CauseNoLeader, SeverityError, "No leader", "The cluster has no leader",
		"An election takes a few seconds. If this lasts, check the logs of the nodes, and that they can connect to " +
			"this node's raft port.", "#no-leader"},
	{CauseStale, SeverityError, "Out of date", "A node is out of date",
		"Ask another node for the status. If this lasts, read the node's log, and check its connection to the " +
			"leader, its disk and its clock.", "#node-out-of-date"},
	{CauseNoCredentials, SeverityError, "No credentials", "The node cannot get credentials for the bucket",
		"No request reaches the store. `queen check` tests the credentials. The sink keeps retrying, so only a " +
			"changed variable needs a restart.", "#wrong-credentials"},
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
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseUnclaimed, SeverityError, "Not selected", "No node mirrors a registered queue",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseRemirror, SeverityWarning, "Paused", "A queue waits to be mirrored again",
		"Empty the queue's directories in the lake. They may have the only copy of older records, so move the " +
			"objects out of the prefix instead of deleting them. The sink then starts by itself, but no earlier than " +
			"about two and a half minutes after `queen sink remirror`. If the broker was restored from a backup, " +
			"empty nothing, and run `queen lake resume` first.",
		"#paused-queue"},
	{CauseRecordsLost, SeverityError, "Records lost", "Records were removed before they were mirrored",
		computedAdvice, "#records-lost"},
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
		computedAdvice, "#too-few-voters"},
	{CauseTwoVoters, SeverityWarning, "Two voters", "The cluster stops if either of its two voters fails",
		"Add and promote a third node (docs/operate.md#add-a-node).", "#too-few-voters"},
	{CauseDiskSlow, SeverityWarning, "Disk slow", "A node's disk is slow",
		"Pushes wait for the disk of the leader, and of one follower. Move other work off the disk, or use a " +
			"faster one. Restarting a slow leader makes another node the leader.", "#disk-slow"},
	{CauseDiskLow, SeverityWarning, "Disk low", "A disk is running out of space",
		freeDiskAdvice, "#disk-space"},
	{CauseNearLimit, SeverityWarning, "Near a limit", "A count is near its limit, or has reached it",
		"At the limit, requests that would create more are rejected.", "#near-a-limit"},
	{CauseCertificateUntrusted, SeverityWarning, "Certificate not trusted",
		"A node does not trust the raft certificate of another node",
		"Append the CA that has signed the certificate to the file in QUEEN_RAFT_TLS_CA on every node. Restart no " +
			"node before this warning has ended: only the connections that are already open still work.",
		"#certificate-not-trusted"},
	{CauseCertificateReload, SeverityWarning, "Certificate not reloaded", "A node cannot use its new TLS files",
		"Correct the files. The node uses the previous ones meanwhile, so do not restart it before this warning has " +
			"ended.", "#certificate-not-reloaded"},
	{CauseCertificateExpiring, SeverityWarning, "Certificate expiring", "A TLS certificate expires soon",
		renewAdvice, "#certificate-expires"},
	{CauseSettingsDiffer, SeverityWarning, "Settings differ", "The nodes have different settings",
		"Give every node the same value, and restart the nodes that you have changed, one at a time. That does not " +
			"change the objects that are already in the lake.", "#settings-differ"},
	{CauseUnencrypted, SeverityWarning, "Not encrypted", "The store does not confirm that it encrypts the lake",
		computedAdvice, "#encryption-not-confirmed"},
	{CauseStuckGroup, SeverityWarning, "Stuck group", "A consumer group is stuck",
		computedAdvice, "#stuck-groups"},
	{CauseMissedMessages, SeverityWarning, "Missed messages", "A consumer group has missed messages",
		computedAdvice, "#missed-messages"},
	{CauseDeadLetters, SeverityWarning, "Dead letters", "Dead letters are piling up",
		computedAdvice, "#dead-letters-keep-growing"},
	{CauseSlowLink, SeverityWarning, "Slow link", "A backlog waits for the link to the bucket",
		computedAdvice, "#slow-link"},
	{CauseLag, SeverityWarning, "Falling behind", "The lake is falling behind",
		"The backlog is not shrinking. Check with `queen check` that the bucket responds. If it does, raise " +
			"the fetch concurrency with `queen sink concurrency` (docs/tuning.md).", "#lake-behind"},
	{CauseBackfill, severityInfo, "Catching up", "The lake is catching up",
		"The backlog is shrinking, so there is nothing to do. `queen sink concurrency` can speed it up " +
			"(docs/tuning.md).", "#lake-behind"},
	{CauseIceberg, SeverityWarning, "Table behind", "The Iceberg table cannot be published",
		"Fix what the message names. Mirroring goes on, readers see the last snapshot, and the table catches up " +
			"by itself (docs/iceberg.md).", "#table-not-published"},
	{CauseTableBehind, SeverityWarning, "Table behind", "The Iceberg table lacks records that are in the lake",
		computedAdvice, "#registered-but-not-mirrored"},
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
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseMarkersBehind, SeverityWarning, "Markers behind", "An hour is in the lake, but has no marker",
		computedAdvice, "#registered-but-not-mirrored"},
	{CauseTableIncomplete, SeverityWarning, "Table incomplete", "The Iceberg table leaves out records of the lake",
		computedAdvice, "#records-lost"},
	{CauseMissingQueue, SeverityWarning, "Missing queue", "A name or a pattern of the sink matches no queue",
		"If the queue is yet to be created, there is nothing to do. Otherwise compare the settings with " +
			"`queen queue list`, and correct them: `*` is the only wildcard. In the same change, set " +
			"QUEEN_S3_START=earliest (for a tenant's sink, start=earliest), or the lake will lack the records that " +
			"were pushed before the correction.", "#queue-or-pattern-not-found"},
	{CauseUndecodedValues, SeverityWarning, "Not decoded", "Kafka values were stored without being decoded",
		"Their columns are NULL, and `_kafka_value` has their bytes. The reference has the remedy for each reason. " +
			"The warning ends an hour after the last such value.", "#values-not-decoded"},
	{CauseHistoryUnreadable, SeverityWarning, "History unreadable",
		"A consumer waits for records that cannot be read from the lake",
		"The consumer continues by itself once the cause is gone.", "#history-cannot-be-read"},
	{CauseColumnNotice, severityInfo, "Check columns", "A query by a field's name may miss values",
		computedAdvice, "#a-column-lacks-values"},
	{CauseRepartitionTopic, severityInfo, "Repartition topic",
		"A repartition topic of Kafka Streams grows for ever, or is mirrored",
		"Kafka Streams cannot trim such a topic in Queen. Run " +
			"`queen queue configure TOPIC retentionEnabled=true retentionSeconds=604800 sinkEnabled=false`.",
		"#repartition-topic"},
	{CauseHiddenPartitions, SeverityWarning, "Hidden from Kafka",
		"A Kafka consumer does not get all records of a queue",
		"Push to numbered partitions, as with `queen push QUEUE --partition 0`. The warning then ends within an " +
			"hour. To get the earlier records, consume them over HTTP, or copy them as documented.",
		"#records-hidden-from-kafka"},
	{CauseClockDiffers, SeverityWarning, "Clock differs", "A clock differs from the others",
		"Compare `date -u` on the machines, and correct the clock that is wrong. No restart is needed. If all are " +
			"right, wait: a log clock that is ahead runs at half speed until it is right.", "#clock-differs"},
	{CauseUnconfirmed, SeverityError, "Unconfirmed", "The cluster is unconfirmed, because another one may use its lake",
		"If this cluster replaces the original, stop all nodes of the original for good, and run " +
			"`queen cluster confirm --original-stopped`: the sinks continue. If the original goes on running, run " +
			"`queen cluster confirm --copy`: all sinks are removed from this cluster, and no history can be read. " +
			"After either answer, retention removes the records that have expired. A drill needs no answer.",
		"#unconfirmed-cluster"},
	{CauseNotLoaded, SeverityError, "Not loaded", "A queue of the lost cluster refuses requests until it is loaded",
		"The nodes try again every few seconds, except in a copy. To give up the queue's history and offsets " +
			"instead, delete the queue.", "#queue-not-loaded"},
	{CauseRoster, SeverityWarning, "Roster outdated", "The roster in the bucket cannot be read or updated",
		"If all disks were lost now, queues with a history would come back outdated, or not at all. If this " +
			"cluster began empty, it may lack the queues in the roster. The roster needs the " +
			"permissions s3:GetObject, s3:PutObject and s3:ListBucket.", "#roster-outdated"},
	{CauseOriginalLake, SeverityError, "Original's lake", "The settings of a copy name the lake of the original",
		"The node serves clients, but mirrors nothing. Restart it with another QUEEN_S3_PREFIX or QUEEN_S3_BUCKET, " +
			"and without the original's QUEEN_S3_GLUE_DATABASE. If the copy needs no lake, restart the node without " +
			"QUEEN_S3_EMBEDDED.", "#lake-of-the-original"},
	{CauseEncryptionKey, SeverityError, "Missing key", "A node lacks the key of an encrypted queue",
		"Give every node the same QUEEN_ENCRYPTION_KEY. That does not encrypt the payloads already stored.",
		"#missing-encryption-key"},
	{CauseQueueOption, severityInfo, "Ineffective option", "An option of a queue does not do what it says",
		"`queen queue describe` lists all such options of a queue, and `queen queue configure` changes them.",
		"#ineffective-option"},
	{CauseHistoryUnprotected, severityInfo, "History unprotected",
		"A queue with a history may not survive the loss of all disks", computedAdvice, "#history-unprotected"},
	{CauseFutureStart, SeverityWarning, "Future start", "A consumer group starts in the future",
		"Until its start, the group skips every message and shows no lag. If that is a mistake, move the group with " +
			"`queen group seek`, and check the time zone of the consumer's subscriptionFrom.",
		"#group-starts-in-the-future"},
	{CauseTopicNotChosen, severityInfo, "Not mirrored", "A compacted Kafka topic is left out of the lake",
		"No pattern selects such a topic, because Kafka Connect keeps passwords in one. An administrator decides for " +
			"each with `queen queue configure QUEUE sinkEnabled=true`, or sinkEnabled=false. `queen sink list` shows " +
			"them all.", "#compacted-topic-not-mirrored"},
	{CauseTopicLarge, severityInfo, "Large topic", "A compacted Kafka topic has grown large",
		"Queen keeps every record of such a topic, and a program that reads it from the start gets slower. If old " +
			"records may go, set cleanup.policy=compact,delete and a retention.ms with kafka-configs.sh. The same " +
			"policy with retention.ms=-1 and retention.bytes=-1 keeps them all, and ends this warning.",
		"#compacted-topic-is-large"},
}

func (c Cause) rank() int {
	return slices.IndexFunc(causes, func(spec causeSpec) bool { return spec.cause == c })
}
