// Package api is the broker's HTTP interface. It turns requests into commands or reads of the
// applied state. Its responses have the format of Queen MQ, whose clients must work unchanged.
//
// routes.go has the broker's routes, and errors.go gives each error code its status. Related
// routes share a file, such as pop.go, kv.go or queues.go. A handler either returns an error and
// writes nothing, or writes its whole response. The route determines the error format. Responses
// are typed structs except on the data path: push, pop, ack, fetch, partitions/changed and KV.
//
// Every request is authorized before its handler runs (authorize.go). The access level and the
// scope of the route decide who may use it. Handlers take the tenant from Request.Call or
// Request.Client, and from nowhere else.
//
// Unless its route is public, a request then becomes a service.Call, as a Kafka request does.
// broker/service has the quotas, the memory budgets, and the code to push and to fetch.
//
// Two rules hold everywhere. First, a payload is never decoded: internal/base/jsontext slices the
// payload from the request, and the bytes are copied into responses unchanged. Second, a path is
// matched as it was sent, still escaped, and its segments are percent-decoded exactly once. Nothing
// is cleaned or redirected, so `a%2Fb`, `..` and an empty name stay what the client wrote.
//
// Where Queen MQ's API leaves a choice, this package does the following:
//
//   - A known path with an unsupported method gets a 405 with an Allow header, in the standard
//     error format. HEAD is served wherever GET is, except for pops.
//   - A body over the limit gets a 413 in plain text, and the connection is closed.
//   - A push is rejected if a JSON field is given twice, or if a name or transaction id has an
//     unpaired surrogate: either would make the request ambiguous.
//   - A fetch treats a numeric partition as the name with the same digits.
//   - The maxBytes of a fetch counts payload bytes. Its minBytes (at most 8 MiB) is approximate,
//     and also counts transaction ids and partition names.
//   - In a partition that was never written, an offset above 0 is out of range, and the reported
//     range is 0 to 0.
//   - Writes to the namespace queen-s3 are rejected even if the sink is off. The response is a 403
//     with the code read_only_namespace and the reason kv_sink_namespace. The namespace
//     queen-kafka is read-only too.
//
// The package makes no decisions about queues, KV entries or offsets. broker/state makes these
// decisions, at the time when a command is applied. This package uses raft only through Broker and
// Members. The sink, Iceberg and the console mount their routes with Options.Routes.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package api
