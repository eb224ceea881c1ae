package sinkadmin

import (
	"time"

	"queen/stages/record"
)

// FlushPath is the route that takes a FlushRequest and returns a FlushResponse.
const FlushPath = SinksPath + "/flush"

// FlushLifetime is how long the broker keeps a FlushRequest. A sink that takes over a queue later,
// for example after a crash, knows nothing of the request. So a client that is still waiting sends
// the request again, with Through.
const FlushLifetime = 20 * time.Second

// FlushRequest asks the sinks of a tenant to close their open windows as soon as the guard allows.
type FlushRequest struct {
	// Queue is the queue to flush, or empty for all queues. A queue that does not exist or is not
	// mirrored is no error.
	Queue string `json:"queue,omitempty"`
	// Through repeats the request that returned this value. Windows that have only later records stay
	// open. A value that is 0 or in the future stands for the present.
	Through record.Micros `json:"through,omitempty"`
}

// FlushResponse says which records a flush covers. It does not mean that they are in the lake yet.
type FlushResponse struct {
	// Through is later than the timestamp of every record that was acknowledged before the request. The
	// flush is done when Completeness.Through has reached it. It is on the log clock, in microseconds
	// since the epoch.
	Through record.Micros `json:"through"`
}
