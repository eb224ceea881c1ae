// Package sink mirrors queues to a bucket, so that every record reaches the lake exactly once.
//
// A queue is mirrored in windows. A window is all records of the queue between two timestamps. The
// sink writes each window in three steps:
//
//  1. Store an intent in the replicated KV store. The intent fixes the window's bounds and format.
//  2. Encode the records, and upload the objects and then the manifest.
//  3. Move the queue's commit pointer to the end of the window.
//
// A node can crash between any two steps. The next owner of the queue then finds the intent, and
// writes the same bytes under the same keys. A node needs the queue's sink lease for steps 1 and 3,
// so a node that has lost the lease cannot commit.
//
// Start with pipeline.go, which connects the stages that do those steps. The other files decide
// when and on which node a pipeline runs:
//
//	manager.go, tenant.go   run one Sink for each tenant, with the tenant's stored settings
//	sink.go, drain.go       start and stop a Sink; env.go has what its parts share
//	supervisor.go           restarts a Sink after a panic
//	binding.go              mirrors only while the settings name the lake that the cluster has,
//	                        and never in a cluster that is unconfirmed
//	bucket.go               probes the bucket, and knows whether it is down
//	queueset.go, names.go   the runners of a Sink; names that query engines would misread
//	runner.go, retry.go     the loop of one queue: prepare, check the lake, run the pipeline, retry
//	runner_claim.go         how a runner acquires and releases its queue's sink lease
//	runner_events.go        what other goroutines tell a runner, and ask it
//	ownership.go            who owns a queue, as a state machine
//	leases.go, placer.go    renew the sink leases; balance the queues between the nodes
//	cursor.go               a queue's committed position and its open window
//	settings.go             the options with which a queue overrides the sink's settings
//	lake_ahead.go           blocks a queue whose lake is ahead of the broker (commit.LakeGuard)
//	resume.go               continues such a queue after the lake's last window
//	takeover.go             stops a new sink whose lake already has windows, until it is confirmed
//	output.go               where and how windows are written; payload.go counts their bytes
//	memory.go, stall.go     the workers and memory of a window, also if its bucket hangs
//	checkpoint.go           writes the offsets of all partitions after some windows
//	tables.go               connects package table; open_tables.go covers deleted queues
//	table/                  after the commit: Iceberg, compaction, AWS Glue and hour markers
//	resume/                 compares the log with a lake, for a resume
//	scheduler/              runs many queues on few goroutines
//	placement/              the rules for claiming and handing off queues
//	status/                 GET /status, metrics and log lines
//
// The sink sees the broker only through the packages sinkapi and sinkstate.
package sink
