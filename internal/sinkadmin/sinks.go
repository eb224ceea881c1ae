package sinkadmin

import (
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// SinksPath is the route that returns a SinksResponse.
const SinksPath = "/api/v1/sinks"

// SinksResponse lists the registered sinks of a tenant, sorted by name.
type SinksResponse struct {
	Sinks []sinkstate.Registration `json:"sinks"`
	// Deleted has the deleted queues with records that the lake neither contains nor lists as lost.
	// It is sorted by sink and queue.
	Deleted []sinkstate.DeletedQueue `json:"deleted,omitempty"`
	// Options has the queues that have or had options for their sinks, by name.
	Options map[string]sinkstate.QueueOptions `json:"options,omitempty"`
	// RecentlyMirrored has the sorted names of the deleted queues of which a sink has committed a
	// window within the last day. It is set only if the request has recentlyMirrored=true.
	RecentlyMirrored []string `json:"recentlyMirrored,omitempty"`
}

// UnregisterPath is the route that takes an UnregisterRequest by POST. It returns a SinksResponse
// with the registrations that are left.
const UnregisterPath = "/api/v1/system/s3/unregister"

// CompletenessPath is the route that returns a CompletenessResponse. The query parameter `queue`
// limits the response to one queue.
const CompletenessPath = SinksPath + "/completeness"

// CompletenessResponse has an element for each sink and each queue that the sink selects or has
// paused, sorted by both. A deleted queue is listed while it has a backlog, if it has lost records,
// or if the request names it.
type CompletenessResponse struct {
	Queues []sinkstate.Completeness `json:"queues"`
	// Now is the present on the log clock, in microseconds since the epoch. Every record that was
	// acknowledged before the request has an earlier timestamp.
	Now record.Micros `json:"now"`
}
