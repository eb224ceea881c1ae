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
//	manager.go           runs one Sink for each tenant
//	sink.go, drain.go    start and stop a Sink; supervisor.go restarts a Sink after a panic
//	binding.go           mirrors only while the settings name the lake that the cluster has,
//	                     and never in a cluster that is unconfirmed
//	runner.go            the loop of one queue: claim, recover, run the pipeline, retry (retry.go)
//	ownership.go         who owns a queue, as a state machine; placer.go balances the nodes
//	cursor.go            a queue's committed position and its open window
//	output.go, memory.go how windows are written, with how many workers and how much memory
//	table.go             publishes committed windows as an Iceberg table
//	table_days.go        drops the days that a table no longer keeps
//	glue.go              keeps the tables current in AWS Glue
//	markers.go           writes a marker for each hour that is complete
//	settings.go          the options with which a queue overrides the sink's settings
//	scheduler/           runs many queues on few goroutines
//	placement/           the rules for claiming and handing off queues
//	status/              GET /status, health, metrics and log lines
//
// The sink sees the broker only through package sinkapi.
package sink
