// Package sink mirrors queues to a bucket. Start with pipeline.go, which shows how records get from
// the log to the lake. The other files decide when and on which node that pipeline runs:
//
//	sink.go, drain.go    start and stop everything; supervisor.go restarts it after a panic
//	runner.go            the loop of one queue: claim, recover, run the pipeline, retry (retry.go)
//	ownership.go         who owns a queue, as a state machine; placer.go balances the nodes
//	cursor.go            a queue's committed position and its open window
//	output.go, memory.go how windows are written, and how much memory that takes
//	scheduler/           runs many queues on few goroutines
//	placement/           the rules for claiming and handing off queues
//	status/              GET /status, health, metrics and log lines
//
// The sink sees the broker only through package sinkapi.
package sink
