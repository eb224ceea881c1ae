package sinkstate

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Completeness says for which timestamps a lake has all records of a queue. Each
// record with Since <= timestamp < Through is in the lake and in its table, unless the timestamp is
// in one of Losses. No record is added to that range later, unless an operator mirrors the queue
// again. All times are on the log clock, in microseconds since the epoch.
type Completeness struct {
	Sink  string `json:"sink"`
	Queue string `json:"queue"`
	// Since is 0 if the lake begins with the queue's first record. It is later if the sink has started
	// at latest or after retention had removed records, and after a move, a resume or a remirror. If
	// the table has dropped records, Since is at least the first day that it keeps.
	Since   record.Micros `json:"since"`
	Through record.Micros `json:"through"`
	// UnknownBefore is set until the queue's first window is committed. It is when this broker got the
	// sink or the queue, whichever was earlier. The lake may be from a broker that has lost its data
	// directory, so nothing is known about earlier records.
	UnknownBefore record.Micros `json:"unknownBefore,omitempty"`
	// Losses has every timestamp of a record that the lake or the table will never get. A span may
	// also cover records that are not lost. An acknowledgement does not remove a span.
	Losses []Span `json:"losses,omitempty"`
	// LossesAcknowledged means that there are Losses, and that an operator has accepted all of
	// them: by acknowledging lost records, confirming the cluster or resuming the lake.
	LossesAcknowledged bool `json:"lossesAcknowledged,omitempty"`
	// Relation is never Unregistered. With Excluded, the other fields describe only what the sink has
	// mirrored or lost under this name before.
	Relation Relation `json:"relation"`
	// Excluded means that Relation is Excluded, and that a queue has the name now.
	Excluded bool `json:"excluded,omitempty"`
	// Disabled means that Relation is Paused.
	Disabled bool `json:"disabled,omitempty"`
	// Stopped means that the sink writes no window, because the queue is paused or waits to be mirrored again.
	Stopped bool `json:"paused,omitempty"`
	// NameTooLong means that the sink selects the queue, but can never mirror it, because its name has more
	// than 249 bytes after percent-encoding. Through is then 0.
	NameTooLong bool `json:"nameTooLong,omitempty"`
	// Unconfirmed means that no sink runs until an operator has confirmed the cluster (see ConfirmPath).
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// TableBehind means that Through is held back by the Iceberg table, and not by the lake.
	TableBehind bool `json:"tableBehind,omitempty"`
	// GlueBehind means that Through is held back by AWS Glue, which names an older version of the table.
	GlueBehind bool `json:"glueBehind,omitempty"`
	// Unattended is set if Through is held back by an output that is registered, but that no node writes.
	Unattended Output `json:"unattended,omitempty"`
	// DropDue means that the table has not dropped all days that the option sinkTableDays excludes.
	DropDue bool `json:"dropDue,omitempty"`

	Pointer sinkapi.Pointer `json:"-"` // without its columns; it has every window before Through
	// Created is when the queue was created, or the first loss of an earlier queue with its name. For a
	// deleted queue without a loss, it is the present.
	Created record.Micros `json:"-"`
}

// Output is something that a sink writes in addition to its lake.
type Output string

// The values of Output. Each is also the flag of `queen sink unregister` that ends its registration.
const (
	OutputTables Output = "tables"
	OutputGlue   Output = "glue"
)

// ExplainUnattended says what to do about c.Unattended, which must be set.
func (c Completeness) ExplainUnattended() string {
	problem := "has registered Iceberg tables, but no node publishes them: " +
		"start the nodes with QUEEN_S3_ICEBERG=true, or give the tables up"
	if c.Unattended == OutputGlue {
		problem = "has a registered Glue database, but no node updates it: " +
			"start the nodes with QUEEN_S3_GLUE_DATABASE, or give Glue up"
	}
	return fmt.Sprintf("sink %q %s with `queen sink unregister %s --%s`", c.Sink, problem, c.Sink, c.Unattended)
}

// Span is the timestamps with From <= timestamp < To.
type Span struct {
	From record.Micros `json:"from"`
	To   record.Micros `json:"to"`
}

// maxSpans limits the result of AddSpans.
const maxSpans = 32

// AddSpans returns the union of list and spans, as sorted spans that are not adjacent. Beyond
// maxSpans, the oldest spans become one.
func AddSpans(list []Span, spans ...Span) (union []Span) {
	spans = slices.Concat(list, spans)
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	for _, s := range spans {
		last := len(union) - 1
		if last < 0 || union[last].To < s.From {
			union = append(union, s)
		} else {
			union[last].To = max(union[last].To, s.To)
		}
	}

	if extra := len(union) - maxSpans; extra > 0 {
		union[extra].From = union[0].From
		union = union[extra:]
	}
	return union
}

// FindLoss returns a loss that may overlap the timestamps in [from, to).
func (c Completeness) FindLoss(from, to record.Micros) (loss Span, found bool) {
	i := slices.IndexFunc(c.Losses, func(s Span) bool { return s.From < to && from < s.To })
	if i < 0 {
		return Span{}, false
	}
	return c.Losses[i], true
}

// MarkersKey returns the KV key of the Markers entry of a sink and a queue.
func MarkersKey(sink, queue string) string { return "markers:" + sink + ":" + record.EscapeName(queue) }

// Markers is the KV entry that says how far the hour markers of a queue are written. It changes only
// by compare-and-set.
type Markers struct {
	// Lake and First are those of the Series that the entry belongs to.
	Lake  string `json:"lake"`
	First uint64 `json:"first"`
	// Hour is the start of the next hour that gets a marker.
	Hour record.Micros `json:"hour"`
	// Records counts the records of that hour in the windows up to K.
	K       uint64 `json:"k"`
	Records int64  `json:"records"`
}

// End returns the end of the next hour that gets a marker.
func (m Markers) End() record.Micros { return m.Hour.Add(time.Hour) }

// CeilHour returns the first full hour at or after t.
func CeilHour(t record.Micros) record.Micros { return (t - 1).Floor(time.Hour).Add(time.Hour) }
