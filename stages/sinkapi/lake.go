package sinkapi

import (
	"fmt"
	"time"

	"queen/stages/record"
)

// RequestDeadline is how long a request to a bucket may be in flight.
const RequestDeadline = 120 * time.Second

// DataRoot returns the common prefix of the keys of a queue's data objects.
func DataRoot(prefix string, tenant record.TenantID, queue string) string {
	return fmt.Sprintf("%s/tenant=%s/queue=%s/", prefix, tenant, record.EscapeName(queue))
}

// MetadataRoot returns the common prefix of the keys of a queue's manifests and checkpoints.
func MetadataRoot(prefix string, tenant record.TenantID, queue string) string {
	return DataRoot(prefix+"/_queen", tenant, queue)
}
