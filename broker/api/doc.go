// Package api is the broker's HTTP interface. It turns requests into commands or reads of the
// applied state, and responds in the format that clients of the existing product expect (contract
// R1, R6).
//
// There is one route table (routes.go) and one error table (errors.go). Related routes share a
// file, such as push.go, pop.go, kv.go or queues.go. A handler either returns an error and writes
// nothing, or writes its whole response. The route determines the error format. Responses are typed
// structs except on the data path: push, pop, ack, fetch, partitions/changed and KV.
//
// Every request is authorized before its handler runs (authorize.go), by the access level and the
// scope of its route. Handlers take the tenant from callerOf, and from nowhere else.
//
// Request bodies and the data of responses count against memory budgets (budget.go), because a slow
// client keeps them alive.
//
// Two rules hold everywhere. A payload is never decoded: internal/jsontext slices the payload from
// the request, and the bytes are copied into responses unchanged. A path is matched as it was sent,
// still escaped, and its segments are percent-decoded exactly once. Nothing is cleaned or
// redirected, so `a%2Fb`, `..` and an empty name stay what the client wrote.
//
// Choices where the wire contract is open:
//
//   - A known path with another method is 405 with Allow, in the standard format. HEAD is served
//     wherever GET is, except for pops.
//   - A body over the limit is 413 in plain text and ends the connection.
//   - A push is rejected if a JSON member is given twice, or if a name or transaction id has an
//     unpaired surrogate: either would make the request ambiguous.
//   - A fetch treats a numeric partition as the name with the same digits.
//   - A fetch counts payload bytes for maxBytes, and about the weight of the records for minBytes
//     (at most 8 MiB).
//   - In a partition that was never written, an offset above 0 is out of range, and the reported
//     range is 0 to 0.
//   - Writes to the namespace queen-s3 are rejected with 403 read_only_namespace /
//     kv_sink_namespace, even if the sink is off.
//
// The package makes no decisions about queues, documents or offsets. broker/state makes these
// decisions, at the time when a command is applied. This package uses raft only through Broker and
// Members, and the sink only through Options.Status.
package api
