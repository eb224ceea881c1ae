// Package broker opens and closes the components of a broker node in the right order, and exposes
// the applied state to the sink through the interfaces of stages/sinkapi. broker/state applies
// commands, broker/raftnode replicates them, broker/segment stores record bodies, broker/datadir
// looks after the data directory, and broker/service serves the requests of broker/api (HTTP) and
// broker/kafka. This package does not import the sink.
//
// Read next: broker.go (open and close order), startup.go (consistency checks), then log.go,
// kv.go and queues.go (the sink's interfaces).
//
// Another program may rely on the names that docs/stages.md lists. The rest may change in any release.
package broker
