// Package broker opens and closes the parts of a broker node in the right order, and shows the
// applied state to the sink through the interfaces of package stages. What a command does is
// defined in broker/state, how it becomes durable in broker/raftnode, and how bodies are stored in
// broker/segment. HTTP is in broker/api. This package imports nothing of the sink.
//
// Read next: node.go (the order of opening and closing), boot.go (what a start refuses), folder.go
// (the data folder), then log.go, kv.go and queues.go (what the sink sees).
package broker
