// Package sink mirrors queues to a bucket. Start with queue.go: it has the pipeline of one queue,
// top to bottom, and what happens when a pass ends.
//
//	queue.go    the pipeline of a queue, its goroutine, its retries
//	activity.go what its row is doing: idle, live, sleeping, forgotten
//	claim.go    from a name to a queue that this node owns: look, keys, lease, rows, start
//	sink.go     the whole sink: New, Run, Drain
//	place.go    the other nodes: presence, whose turn it is to claim a queue (package placement decides)
//	give.go     giving a queue back, so that another node takes it
//	leases.go   refreshing all leases at once, and ending passes whose lease is gone
//	supervise.go what happens when a fault of the sink itself ends it
//	slots.go    how many windows are written at once, and how many encoded
//	drain.go    the shutdown: which windows are finished and which are cut off, and the release of the leases
//	bucket.go   the probe of the bucket
//	events.go   the events; log.go, metrics.go and status.go listen to them
//
// The sink is not the broker: it sees the broker through the four interfaces of package stages, and
// never imports it. How windows are cut, encoded, uploaded and committed is up to packages window,
// encode, upload and commit. Read queue.go, then package commit.
package sink
