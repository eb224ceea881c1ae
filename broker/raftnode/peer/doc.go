// Package peer multiplexes the traffic between cluster nodes over one port per node. Each stream
// starts with a handshake in which both ends prove that they know the cluster token
// (handshake.go). The stream then carries one [Kind] of traffic: raft RPCs,
// or requests forwarded to the leader.
//
// The handshake only authenticates the peers. Without TLS the traffic after the handshake is
// neither encrypted nor signed, so the port must be on a trusted network.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package peer
