package sinkapi

import (
	"strings"

	"queen/stages/record"
)

// Location says where a lake is.
type Location struct {
	Endpoint string `json:"endpoint"`
	Lake     string `json:"lake"` // s3://bucket/prefix
}

// NewLocation returns the location of the lake under a prefix of a bucket.
func NewLocation(endpoint, bucket, prefix string) Location {
	return Location{Endpoint: endpoint, Lake: "s3://" + bucket + "/" + prefix}
}

// Split returns the bucket and the prefix of the lake.
func (l Location) Split() (bucket, prefix string) {
	bucket, prefix, _ = strings.Cut(strings.TrimPrefix(l.Lake, "s3://"), "/")
	return bucket, prefix
}

// Describe returns the location for a message, such as "s3://lake/queen at https://s3.example.com".
func (l Location) Describe() string { return l.Lake + " at " + l.Endpoint }

// Series describes the consecutive windows of a queue that this broker has committed to one lake, up
// to the commit pointer. Window numbers continue from one series to the next.
type Series struct {
	Location
	// First is the number of the first window. In an empty series, it is the number of the next
	// window.
	First   uint64        `json:"first"`
	From    record.Micros `json:"from"`    // where window First starts
	Records int64         `json:"records"` // in all windows of the series
	// Bytes is the size of the data objects of the windows from BytesFirst on. BytesFirst is above
	// First if a build that did not count bytes has committed a window. Both are omitted while they
	// are 0, because apply encodes the series of a remirror, and every build must get the same entry.
	Bytes      int64  `json:"bytes,omitempty"`
	BytesFirst uint64 `json:"bytesFirst,omitempty"`
	Origin     Origin `json:"origin,omitempty"`
	// Earlier is the lake that stores the windows before First, if the sink has moved here from
	// there.
	Earlier Location `json:"earlier,omitzero"`
	// Inherited is set if the history begins before First. Read it with History.
	Inherited Inherited `json:"inherited,omitzero"`
}

// Origin says why a Series began. It is empty for the series that begins with window 1.
type Origin string

// The values of Origin.
const (
	OriginMove     Origin = "move"     // the sink has moved, and the earlier windows are in another lake
	OriginRemirror Origin = "remirror" // the queue is mirrored again, and the earlier windows were removed
	OriginResume   Origin = "resume"   // the lake had the earlier windows, but this broker did not know them all
)

// SeriesIn returns the queue's current series, given the lake that the sink is bound to. Moving a
// sink does not rewrite its pointers, so the series of a pointer may still be in the previous lake.
// The current series then contains no window yet.
func (p Pointer) SeriesIn(lake Location) Series {
	s := p.Series
	switch {
	case p.K == 0:
		return Series{Location: lake, First: 1}
	case s.Location == lake:
		if s.BytesFirst == 0 && s.First <= p.K { // only the size of the pointer's own window is known
			s.Bytes = p.Bytes
			s.BytesFirst = p.K
		}
		return s
	case s.Location == (Location{}): // the pointer has no series, so nothing is known about its windows
		return p.NextSeries(lake, OriginResume)
	case p.Paused: // the queue continues only once its part of the current lake is empty
		s.Location = lake
		return s
	}

	next := p.NextSeries(lake, OriginMove)
	next.Earlier = s.Location
	if s.First > p.K { // the previous lake got no window
		next.Earlier = s.Earlier
	}
	return next
}

// Totals is how much a sink has committed to a lake. Objects that were removed from the bucket later,
// for example by a lifecycle rule, still count.
type Totals struct {
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"` // the size of the data objects, after compression
	// RecordsSince is the first window that Records counts, if the lake may have earlier windows. That is
	// the case after a move or a resume. It is omitted if Records counts the whole lake.
	RecordsSince uint64 `json:"recordsSince,omitempty"`
	// BytesSince is like RecordsSince, for Bytes. It is never less than RecordsSince.
	BytesSince uint64 `json:"bytesSince,omitempty"`
}

// TotalsIn returns the totals of the pointer's queue in a lake.
func (p Pointer) TotalsIn(lake Location) Totals {
	s := p.SeriesIn(lake)
	t := Totals{Records: s.Records, Bytes: s.Bytes}
	// Only the end of a pause proves that the lake contains no earlier window.
	emptied := s.Origin == OriginRemirror && !p.Paused
	if s.First > 1 && !emptied {
		t.RecordsSince = s.First
		t.BytesSince = s.First
	}
	if s.BytesFirst > s.First {
		t.BytesSince = s.BytesFirst
	}
	return t
}

// NextSeries returns a series without windows that begins after the pointer.
func (p Pointer) NextSeries(lake Location, origin Origin) Series {
	return Series{Location: lake, First: p.K + 1, From: p.End, Origin: origin}
}

// Rewound reports whether the queue is being mirrored again, and has not committed a window since.
// The pointer then names no manifest.
func (p Pointer) Rewound() bool { return p.Series.Origin == OriginRemirror && p.Series.First > p.K }

// Resumed reports whether the pointer was moved to the end of the lake, and no window was committed since.
func (p Pointer) Resumed() bool { return p.Series.Origin == OriginResume && p.Series.First > p.K }

// Location returns the lake that the window is written to.
func (in Intent) Location() Location { return NewLocation(in.Endpoint, in.Bucket, in.Prefix) }
