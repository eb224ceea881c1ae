// Package peer connects the nodes of a cluster. Each node has one port. On every stream, both ends
// first prove that they know the cluster's token, before anything else is read. Each stream has one
// kind: raft's own calls, or commands and membership changes that a follower forwards.
//
// The package knows nothing of raft, and sends no messages of its own after the greeting
// (docs/formats.md section 9). The greeting only proves who is speaking. Without TLS, what follows
// is neither encrypted nor signed, so the port must then be in a network that strangers cannot
// write to.
//
// Read member.go (the members of a cluster), port.go (accepting and dialling), greeting.go (the
// proof), tls.go (TLS below the streams).
package peer
