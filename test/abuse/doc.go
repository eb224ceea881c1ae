// Package abuse checks that the requests of one tenant can neither stall another tenant nor exhaust
// the broker's memory (docs/reference/limits.md). It needs Linux.
//
// The first tenant gets a large state, and a sink whose bucket is down. Then, for every route and
// every Kafka request, 40 clients repeat the most expensive legal request for a second, while the
// second tenant pushes single records. A case fails if it is not served, if a request of the second
// tenant fails, or if the broker exceeds the sum of its memory budgets. At the end, the broker is
// killed and must start again. TestHistory has 100 readers of a history that is larger than the cache.
//
//	make abuse RUN='push|seek'                # select cases; a few need the state of earlier ones
//	make abuse ABUSE='-scale 1 -check-speed'  # a million partitions, and judge the times too
//
// Each case logs its responses by status. 102 means that the client gave up waiting, 0 is a closed
// connection, and a negative status is a Kafka error code.
package abuse
