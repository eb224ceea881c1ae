// Package api is the broker's HTTP interface. It turns requests into commands or reads of the
// applied state, and answers in the format that clients of the existing product expect (contract
// R1, R6).
//
// There is one route table (routes.go) and one table of errors (errors.go). Each route family has a
// file, such as push.go, fetch.go, kv.go, configure.go, resources.go and health.go. A handler
// either returns an error and writes nothing, or writes its whole answer. The family of its route
// decides the format of an error.
//
// Two rules hold everywhere. A payload is never decoded: internal/jsontext cuts it from the
// request, and it is copied into answers unchanged. A path is matched as it was sent, still
// escaped, and its segments are percent-decoded exactly once. Nothing is cleaned or redirected, so
// `a%2Fb`, `..` and an empty name stay what the client wrote.
//
// Choices where the wire contract is open:
//
//   - A known path with another method is 405 with Allow, in the engine's format. HEAD is answered
//     wherever GET is.
//   - A body over the limit is 413 in plain text and ends the connection.
//   - A push is refused if a member is given twice, or if a name or transaction id holds half a
//     surrogate pair: either would allow two readings of one request.
//   - A partition that is sent to fetch as a number is the name that the number spells.
//   - A fetch counts payload bytes for maxBytes, and about the weight of the records for minBytes
//     (at most 8 MiB).
//   - An offset above 0 in a partition that was never written is out of range 0 to 0.
//   - Writes to the namespace queen-s3 are refused with 403 read_only_namespace /
//     kv_sink_namespace, even if the sink is off.
//
// The package decides nothing about queues, documents or offsets: broker/state does when a command
// is applied. Of raft it only knows an interface with Propose, and the membership; of the sink only
// a block of its status.
package api
