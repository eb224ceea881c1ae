// Package contract lists what `make bench` has to measure: every number of the contract's section
// 4, each once. Package measure takes the numbers, and package report compares them with this list.
package contract

// Target is one number of the contract.
type Target struct {
	ID          string // how a line names its row
	Part        string // the row of the contract's table that this number is from
	What        string
	Requirement string // what the contract asks for, or "reported"
	Kind        string // the measurement that takes it, as -only names it
}

// Targets are all numbers in the order of the contract.
func Targets() []Target {
	return []Target{
		{"backfill.jsonl", "backfill of one queue, JSONL+zstd", "backfill, JSONL+zstd",
			">= 0.95, 0.92, 0.85 of the roofline at 100, 10, 1 records per append", "backfill"},
		{"backfill.parquet", "the same, Parquet+zstd", "backfill, Parquet+zstd",
			">= 0.90, 0.85, 0.80 of the roofline at 100, 10, 1 records per append", "parquet"},
		{"encoder.jsonl", "encoders alone", "encoder alone, JSONL+zstd", ">= 0.9 of bare zstd", "backfill"},
		{"encoder.parquet", "encoders alone", "encoder alone, Parquet", ">= 0.9 of the best other Go writer per core",
			"parquet-encoder"},
		{"memory.jsonl", "memory of the sink", "memory of the sink, JSONL",
			"<= QUEEN_S3_MEMORY_MB + 64 MB + 3 x the largest record", "memory"},
		{"memory.parquet", "memory of the sink", "memory of the sink, Parquet",
			"<= QUEEN_S3_MEMORY_MB + 64 MB + 8 x the largest record", "parquet-memory"},
		{"scale.partitions", "cost of scale", "time per record, 100,000 partitions against 10", "<= 1.5x", "backfill"},
		{"scale.idle.cpu", "cost of scale", "10,000 idle queues, CPU", "< 3 % of a core", "idle"},
		{"scale.idle.memory", "cost of scale", "10,000 idle queues, memory", "< 50 MB", "idle"},
		{"scale.idle.lag", "cost of scale", "10,000 idle queues, lag of the worst", "guard + discovery", "idle"},
		{"lag.idle", "lag", "lag of an idle queue", "<= guard + 2 s", "lag"},
		{"lag.busy", "lag", "lag of a busy queue", "<= window + guard + upload", "lag"},
		{"push.cpu", "push", "push, batches of 100 to one partition", ">= 250,000 msg/CPU-s", "push"},
		{"push.spread", "push", "push, batches of 100 to 100 partitions", "reported", "push"},
		{"push.p99", "push", "push p99, sink at full speed against none", "<= 1.5x", "latency"},
		{"restart.ready", "restart", "restart with 10 GB of log", "< 5 s", "restart"},
		{"restart.takeover", "restart", "a killed owner's queues are taken over", "<= TTL + 2 s", "takeover"},
		{"tenants.memory", "tenants", "100 tenants of 20 queues, memory", "<= QUEEN_S3_MEMORY_MB + 64 MB", "tenants"},
		{"tenants.lag", "tenants", "lag of the others while 10 tenants' buckets hang",
			"< 2 windows + guard", "tenants"},
	}
}

// Find returns the row of a name.
func Find(id string) (Target, bool) {
	for _, r := range Targets() {
		if r.ID == id {
			return r, true
		}
	}
	return Target{}, false
}
