package sinkadmin

// AcknowledgePath is the route that takes an AcknowledgeRequest by POST.
const AcknowledgePath = "/api/v1/system/s3/acknowledge"

// AcknowledgeRequest says that an operator knows of a sink's losses, so that the status no longer
// reports them. The request can be repeated.
type AcknowledgeRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Sink   string `json:"sink"`
	// Through is an ISO 8601 time on the log clock, as the status or an AcknowledgeResponse gives
	// it. A queue that has lost records after this time keeps all of its losses unacknowledged. If
	// Through is empty, the request only lists the losses.
	Through string `json:"through,omitempty"`
}

// AcknowledgeResponse has what an AcknowledgeRequest has acknowledged, and what is left.
type AcknowledgeResponse struct {
	AcknowledgedRecords int64 `json:"acknowledgedRecords"`
	RemainingRecords    int64 `json:"remainingRecords"`
	// Remaining has the first MaxListedLosses of the losses that are left.
	Remaining []Loss `json:"remaining"`
	// Through acknowledges the losses that are left, if it is sent in the next request.
	Through string `json:"through,omitempty"`
}

// MaxListedLosses limits AcknowledgeResponse.Remaining.
const MaxListedLosses = 1000

// Loss counts unacknowledged lost records of one queue.
type Loss struct {
	Queue   string `json:"queue"`
	Records int64  `json:"records"`
	Last    string `json:"last"` // when the last of the records was lost; ISO 8601
	// TableOnly means that the lake has the records, but that the Iceberg table leaves them out.
	TableOnly bool `json:"tableOnly,omitempty"`
}
