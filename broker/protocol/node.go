package protocol

import "encoding/json"

// FetchConcurrencyRequest overrides QUEEN_S3_FETCH_CONCURRENCY.
type FetchConcurrencyRequest struct {
	Override int `json:"override"` // must be within the limits of the setting
}

// FetchConcurrencyResponse has the override of QUEEN_S3_FETCH_CONCURRENCY after a change.
type FetchConcurrencyResponse struct {
	Override *int `json:"override"` // null if the override was cleared
	// Node is absent if the override was cleared, or if the node that responds runs no sink.
	Node *NodeConcurrency `json:"node,omitempty"`
}

// NodeConcurrency is the fetch concurrency that an override gives a large window on the node that responds.
type NodeConcurrency struct {
	Effective   int `json:"effective"`
	UnderPushes int `json:"underPushes"` // applies while pushes arrive
	// LimitedBy is "cores" or "memory" if Effective is less than the override.
	LimitedBy string `json:"limitedBy,omitempty"`
}

// The values of NodeConcurrency.LimitedBy.
const (
	LimitedByCores  = "cores"
	LimitedByMemory = "memory"
)

// AddLearnerRequest is the body of POST …/learners.
type AddLearnerRequest struct {
	ID     json.Number `json:"id"`
	NodeID json.Number `json:"nodeId,omitempty"` // another name for ID
	Raft   string      `json:"raft"`             // host:port
	HTTP   string      `json:"http"`             // host:port
}

// PromoteRequest is the body of POST …/promote.
type PromoteRequest struct {
	IDs   []int `json:"ids"`
	Force bool  `json:"force"` // also promote learners that are behind
}

// SetVotersRequest is the body of PUT …/voters.
type SetVotersRequest struct {
	Voters []int `json:"voters"`
	Force  bool  `json:"force"` // also promote learners that are behind
}

// LivenessResponse is the body of GET /livez.
type LivenessResponse struct {
	Status string `json:"status"` // always "alive"
}

// HealthResponse is the body of GET /health.
type HealthResponse struct {
	Status string `json:"status"` // "healthy", "storage_full", "settling" or "stalled"
	// Waiting says why this node waits for other nodes, or for the roster. It is absent unless the node is empty
	// or restored, the cluster is unconfirmed, or a majority of the voters is empty.
	Waiting string     `json:"waiting,omitempty"`
	Engine  string     `json:"engine"`
	Version string     `json:"version"`
	Raft    RaftStatus `json:"raft"`
}

// RaftStatus is the replication status of a node.
type RaftStatus struct {
	Role    string `json:"role"`
	Leader  bool   `json:"leader"`
	Term    uint64 `json:"term"`
	Applied uint64 `json:"applied"`
	Commit  uint64 `json:"commit"`
	Lag     uint64 `json:"lag"` // entries committed but not yet applied
	// StorageReady means that a push can be stored: there was no fatal error, and free disk space
	// is above the reserve.
	StorageReady bool `json:"storageReady"`
	// ClusterVersion is the version that all members support. MaxClusterVersion is the highest
	// version that this node supports.
	ClusterVersion    int         `json:"clusterVersion"`
	MaxClusterVersion int         `json:"maxClusterVersion"`
	Apply             ApplyStatus `json:"apply"`
}

// ApplyStatus reports whether the state machine has failed.
type ApplyStatus struct {
	Failure *Text    `json:"failure"`
	Skipped []uint64 `json:"skipped"` // always empty: a node stops rather than skip an entry
}

// StatusResponse is the body of GET /status.
type StatusResponse struct {
	Status string          `json:"status"`
	Engine string          `json:"engine"`
	S3     json.RawMessage `json:"s3,omitempty"` // the sink's status, if the node has one
}

// MetricsResponse is the body of GET /metrics.
type MetricsResponse struct {
	Uptime   Decimal     `json:"uptime"` // seconds
	Requests Counter     `json:"requests"`
	Messages Counter     `json:"messages"`
	Memory   MemoryUsage `json:"memory"`
	CPU      CPUUsage    `json:"cpu"`
	Engine   string      `json:"engine"`
	Raft     RaftStatus  `json:"raft"`
}

// Counter is a total since startup and its average per second.
type Counter struct {
	Total int64   `json:"total"`
	Rate  Decimal `json:"rate"`
}

// MemoryUsage is the memory of the process, in bytes.
type MemoryUsage struct {
	RSS int64 `json:"rss"`
}

// CPUUsage is the CPU time of the process, in microseconds.
type CPUUsage struct {
	User   int64 `json:"user"`
	System int64 `json:"system"`
}

// MembershipResponse is the body of a successful membership request.
type MembershipResponse struct {
	OK         bool       `json:"ok"`
	Membership Membership `json:"membership"`
}
