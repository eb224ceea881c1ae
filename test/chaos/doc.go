// Package chaos injects faults into a cluster of real processes while clients push and consume, and
// then audits the logs, the deliveries, the KV history and the lake. Run it with `make chaos`.
// `make soak` runs the same cluster for an hour with a light load, and looks for leaks.
//
//	isolate_test.go    private network, mount and PID namespaces, removed when the test exits
//	net_test.go        a router between the three nodes that can drop packets
//	node_test.go       a restartable queen process
//	bucket_test.go     an S3 proxy that injects faults and records every body sent to a key
//	load_test.go       clients that push and record the responses
//	consumers_test.go  consumers, transactions and timers (see test/consumetest)
//	kafka_test.go      an idempotent Kafka producer and a consumer group (see test/groupaudit)
//	kv_test.go         KV clients and the linearizability model
//	fills_test.go      an operator who adds columns, fills the tables and runs gc
//	aged_test.go       fills of earlier days that meet a compaction, a drop, a remirror or a delete
//	erasures_test.go   operators who erase records twice from a busy queue, aged queues and new ones;
//	                   erasure_trap_test.go kills an owner meanwhile, and erasure_audit_test.go has the checks
//	faults_test.go     node, network and disk faults
//	sick_test.go       faults that stay on one node until the other two have worked around them
//	goal_test.go       what must hold meanwhile: pushes, the status and the lake
//	schedule_test.go   the seeded order of faults
//	monitor_test.go    tracks the leader and the queue owners
//	audit_test.go      the final checks
//	soak_test.go       the soak: its faults, what it measures, and its audit
//	visitors_test.go   clients of the soak that use new connections, queues, topics and groups
//	growth_test.go     decides whether a measurement keeps growing
//
// It uses only its own network and signals only processes that it started.
package chaos
