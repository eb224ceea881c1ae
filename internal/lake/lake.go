// Package lake reads a lake: the data objects, manifests and Iceberg tables that the sink writes, in
// a bucket or in a directory (docs/reference/formats.md section 7). Start with Reader, on which List,
// Cat, Stats and the packages audit and sql are built. Only GC changes a lake.
//
// The package deliberately has its own code for keys, manifests, lines and Iceberg metadata. If it
// shared that code with the writer, a bug in the writer would pass the audit. It shares only the
// naming of queues and tables (record.EscapeName, sinkstate.TableName) and the rules for a list of
// typed columns.
//
// The tests of GC and of damaged lakes are in package audit, because they audit the result.
package lake

import (
	"fmt"
	"math"
	"time"

	"queen/internal/base/human"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Options select a lake, or a part of it.
type Options struct {
	Prefix string // root of the keys, without outer slashes
	Tenant string // only this tenant; empty = all
	Queue  string // only this queue; empty = all
	// Warn receives warnings: findings that are not problems, such as records that could not be
	// verified. It may be nil.
	Warn func(Problem)
}

// Warnf passes a warning to o.Warn, if that is set.
func (o Options) Warnf(where, format string, args ...any) {
	if o.Warn != nil {
		o.Warn(Problem{Where: where, What: fmt.Sprintf(format, args...)})
	}
}

// Problem is one thing that is wrong in a lake.
type Problem struct {
	Where string `json:"where"` // object key, or tenant and queue
	What  string `json:"what"`
}

func (f Problem) String() string { return f.Where + ": " + f.What }

// Summary counts what an audit or a listing saw.
type Summary struct {
	Queues      int `json:"queues"`
	Windows     int `json:"windows"`
	Objects     int `json:"objects"`
	Checkpoints int `json:"checkpoints"`
	Resumes     int `json:"resumes"`
	Tables      int `json:"icebergTables"` // counted only by an audit
	// Expired counts the windows before the first complete window. They have expired, or are stored
	// under another prefix.
	Expired int64 `json:"expired"`
	Skipped int64 `json:"skipped,omitzero"` // windows that audit.Options.From has left out
	Records int64 `json:"records"`          // without the erased ones
	Bytes   int64 `json:"bytes"`            // stored, after compression
	Lost    int64 `json:"lost"`
	Erased  int64 `json:"erased,omitzero"`
	// Compared counts the records that were compared with the log. Two kinds of records cannot be
	// compared. FromDeleted counts the records of deleted queues, and BeforeResume counts the
	// records that were written before the last `queen lake resume`.
	Compared     int64 `json:"compared"`
	FromDeleted  int64 `json:"fromDeletedQueue"`
	BeforeResume int64 `json:"beforeResume"`
	OtherTenants int   `json:"otherTenants"` // skipped because of Options.Tenant
	OtherQueues  bool  `json:"-"`            // Options.Queue excluded some queues
	Problems     int   `json:"problems"`
	Gaps         Gaps  `json:"-"` // not set by an audit
	WithoutTable int   `json:"-"` // queues that the engine of sql.DDL cannot read
	// Broker is nil unless the lake was compared with a log.
	Broker *BrokerSummary `json:"broker,omitempty"`
}

// BrokerSummary counts what the broker has but the lake lacks.
type BrokerSummary struct {
	NotMirrored []Backlog `json:"notMirrored"`
	// DuringAudit counts the records whose windows were committed after the lake was listed.
	DuringAudit int64 `json:"committedDuringAudit"`
	// EarlierPartitions counts the partitions whose first records are not in the lake, because
	// those records were written before the sink became responsible for the queue.
	EarlierPartitions int `json:"partitionsOlderThanSink"`
	UncoveredQueues   int `json:"queuesWithoutSink"` // queues that no sink mirrors into this lake
	// EarlierWindows has an element for each queue that began in another lake.
	EarlierWindows []EarlierWindows `json:"earlierWindows,omitempty"`
}

// EarlierWindows names the lake to which a queue was mirrored before its sink moved to this lake.
type EarlierWindows struct {
	Queue string `json:"queue"`
	Last  uint64 `json:"last"` // the last window in that lake
	sinkapi.Location
}

func (e EarlierWindows) String() string {
	return fmt.Sprintf("the windows up to %d were written to %s, before the sink moved here", e.Last, e.Describe())
}

// Backlog is the records of a queue that are neither in the lake nor listed as lost yet.
type Backlog struct {
	Queue         string  `json:"queue"`
	Records       int64   `json:"records"`
	OldestSeconds float64 `json:"oldestSeconds"` // age of the oldest record, on the broker's clock
}

func (b Backlog) String() string {
	text := human.Count(b.Records, "record") + " not mirrored yet"
	if b.Records > 0 {
		age := time.Duration(b.OldestSeconds * float64(time.Second))
		text += fmt.Sprintf(" (the oldest is %v old)", age.Round(100*time.Millisecond))
	}
	return text
}

func (s BrokerSummary) String() string {
	var total Backlog
	for _, b := range s.NotMirrored {
		total.Records += b.Records
		total.OldestSeconds = max(total.OldestSeconds, b.OldestSeconds)
	}

	text := total.String()
	if s.DuringAudit > 0 {
		text += ", " + human.Count(s.DuringAudit, "record") + " committed during the audit and not checked"
	}
	if s.EarlierPartitions > 0 {
		text += ", " + human.Count(s.EarlierPartitions, "partition") +
			" without the offsets from before the sink started"
	}
	if s.UncoveredQueues > 0 {
		text += ", " + human.Count(s.UncoveredQueues, "other queue") + " without a sink"
	}
	return text
}

func (s Summary) String() string {
	text := fmt.Sprintf("%s, %s, %s, %s, %s, %d lost", human.Count(s.Queues, "queue"), human.Count(s.Windows, "window"),
		human.Count(s.Objects, "data object"), human.Count(s.Records, "record"), human.Bytes(s.Bytes), s.Lost)
	if s.Erased > 0 {
		text += fmt.Sprintf(", %d erased", s.Erased)
	}
	if s.Checkpoints > 0 {
		text += ", " + human.Count(s.Checkpoints, "checkpoint")
	}
	if s.Tables > 0 {
		text += ", " + human.Count(s.Tables, "Iceberg table")
	}
	if s.Expired > 0 {
		text += ", " + human.Count(s.Expired, "earlier window") + " expired or stored elsewhere"
	}
	if s.Skipped > 0 {
		text += ", " + human.Count(s.Skipped, "window") + " before --from not verified"
	}
	if s.Resumes > 0 {
		text += ", " + human.Count(s.Resumes, "resume")
	}
	if s.Compared > 0 {
		text += fmt.Sprintf(", %d compared with the log", s.Compared)
	}
	if s.FromDeleted > 0 {
		text += fmt.Sprintf(", %d of a deleted queue, not compared", s.FromDeleted)
	}
	if s.BeforeResume > 0 {
		text += fmt.Sprintf(", %d from before a resume, not compared", s.BeforeResume)
	}
	if s.OtherTenants > 0 {
		text += ", " + human.Count(s.OtherTenants, "other tenant") + " skipped"
	}
	if s.Broker != nil {
		text += "; " + s.Broker.String()
	}
	return text
}

// Never is later than every timestamp.
const Never = record.Micros(math.MaxInt64)
