package sinkapi

import (
	"time"

	"queen/stages/record"
)

// SinkSpec is the part of a sink's settings that is stored in the broker's log when the sink is
// registered.
type SinkSpec struct {
	Name, Endpoint, Lake string // Lake is s3://bucket/prefix
	Wait, TableInterval  record.Micros
	SnapshotAge          record.Micros
	All                  bool
	Queues               []string // names, or patterns in which * stands for any text
	Start                string   // earliest or latest; "" is earliest for the queues that were not selected before
	Iceberg, Markers     bool
	Glue                 string
}

// Location returns the lake that the settings name.
func (s SinkSpec) Location() Location { return Location{Endpoint: s.Endpoint, Lake: s.Lake} }

// RetentionWait returns how long retention keeps an unmirrored record beyond the limit that its queue sets
// with retentionSinkHoldMaxSeconds or maxWaitTimeSeconds. Without a limit, retention keeps it for good.
// normalLag is the longest time for which a sink that keeps up leaves a record in an open window. The
// wait is twice that, plus a minute. Apply uses this formula, so it must not change.
func RetentionWait(normalLag time.Duration) record.Micros {
	return record.Micros(0).Add(2*normalLag + time.Minute)
}
