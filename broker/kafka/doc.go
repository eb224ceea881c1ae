// Package kafka lets Kafka clients produce to queues and fetch from them (docs/kafka.md). It is a
// translation only. Each request becomes a service.Call, so access levels, tenants, quotas and
// memory budgets are those of HTTP. The protocol is specified at
// https://kafka.apache.org/protocol.
//
// Partition n of topic T is partition "n" of queue T, with the same offsets. A record is stored as
// a JSON envelope (package envelope), which may get a decoded value (decode.go).
//
// The hard part is the idempotent producer. Such a producer numbers its records, sends several
// batches without waiting, and sends a batch again if it gets no response. As in Kafka, the
// replicated state keeps the last five batches of each producer (broker/state/producer). An older batch is
// compared with the log.
//
// A topic's partitions and configs are stored with the queue's options, so that one command changes both
// (broker/state/topic.go). Programs keep their own state in compacted topics, and Kafka Connect keeps
// passwords there. So a topic that is created as compacted is marked, and a pattern such as * in the sink's
// settings does not select it (sinkstate.QueueOptions.ByNameOnly). The sink knows nothing else of topics.
//
// Invariants:
//
//  1. A batch is acknowledged only after its push is applied, whatever `acks` says.
//  2. A batch of an idempotent producer that is sent again is not stored again, and gets its first
//     offset. Other records with the same sequence numbers are refused.
//  3. A batch of an idempotent producer is stored only after the batch before it (sequence.go).
//  4. A connection has one push in flight, and requests that wait behind that push are merged into
//     the next push. If the outcome of a push is unknown, the connection is closed.
//  5. Only an offset that really does not exist gets OFFSET_OUT_OF_RANGE (service.Call.Fetch).
//  6. A commit that arrives late, or at a former coordinator, cannot overwrite the offset that the
//     next owner of the partition has committed (fence.go).
//  7. The refusal of one topic costs a consumer no record of another topic (refusal.go).
//
// Start reading at conn.go, then requests.go and produce.go. Consumer groups start at group.go, and
// the administration of topics at topic_admin.go.
//
// Most tests need a whole node: go test ./internal/node -run 'Kafka|Topic|Produce|Commit|Schema'
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package kafka
