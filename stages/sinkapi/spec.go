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
	Start                string   // earliest or latest
	Iceberg, Markers     bool
	Glue                 string
}

// Location returns the lake that the settings name.
func (s SinkSpec) Location() Location { return Location{Endpoint: s.Endpoint, Lake: s.Lake} }

// RetentionWait returns how long retention keeps an expired record that a sink has not mirrored yet.
// The wait is two windows, plus the guard, plus a minute, which is enough for a sink that keeps up.
func RetentionWait(maxWindow, guard time.Duration) record.Micros {
	return record.Micros(0).Add(2*maxWindow + guard + time.Minute)
}
