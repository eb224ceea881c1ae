package sinkstate

import (
	"errors"
	"fmt"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// History gives the broker the records that retention has removed, from the lake of the default tenant
// (the queue option sinkHistoryDays).
//
// No method waits for the bucket. A method that needs an object starts its download, and fails with
// ErrHistoryPending. The caller repeats the call when a download of the queue has ended or has stalled. Any
// other error is worth a retry too, because the bucket may recover. A History is safe for concurrent use.
type History interface {
	// Start returns the lowest offset that can be read from a partition. It is at most p.LogStart, and
	// never within a gap. It may be the offset of an erased record, so that an erasure puts no consumer out of range.
	Start(p *HistoryPartition) (int64, error)
	// KnownStart returns the last result of Start for a partition, if this node still caches that
	// result.
	KnownStart(id record.PartitionID) (offset int64, known bool)
	// Seek locates the first record of each read, and sets the read's result fields. The reads
	// belong to one fetch request.
	Seek(reads []*HistoryRead)
	// Read calls visit for the records that Seek found, in order, without the erased ones, until visit
	// returns an error or their window ends. If the window was evicted from the cache, Read may visit no
	// record. visit must not keep a record's bytes.
	Read(r *HistoryRead, visit func(rec record.Record, ts record.Micros) error) error
	// SeekTime returns the first record that was stored at or after the time at. found is false if
	// the log still stores the record, or if there is no such record.
	SeekTime(p *HistoryPartition, at record.Micros) (offset int64, ts record.Micros, found bool, _ error)
	// SeekEventTime is like SeekTime, for the timestamps that Kafka consumers see, in milliseconds.
	SeekEventTime(p *HistoryPartition, from int64) (offset, millis int64, found bool, _ error)
}

// ErrHistoryPending means that a History is downloading an object.
var ErrHistoryPending = errors.New("the records are being read from the bucket")

// ErrHistoryStalled is the ErrHistoryPending that Start returns once the bucket has sent nothing for two seconds.
var ErrHistoryStalled = fmt.Errorf("%w, which does not answer", ErrHistoryPending)

// HistoryQueue says which windows are the history of a queue. It comes from the replicated state.
type HistoryQueue struct {
	Queue   string
	QueueID record.QueueID
	Lake    sinkapi.Location
	// First and Last bound the windows. First is above Last if the history is empty.
	First, Last uint64
	// Own is the first window of the current Series. Another cluster may have written the earlier
	// windows.
	Own      uint64
	Excluded sinkapi.Exclusions
	// Since is the start of the oldest day that is served. Every removed record is older than RemovedBefore.
	Since, RemovedBefore record.Micros
	// Generation is that of the queue's Erasure, or 0.
	Generation int64
}

// HistoryPartition describes a partition with a history. All fields are from one view of the state.
type HistoryPartition struct {
	HistoryQueue
	Name string
	ID   record.PartitionID
	UUID [16]byte // as in a checkpoint
	// Created is when the partition was created. Older records belong to an earlier partition with
	// the same name.
	Created record.Micros
	// LogStart is the lowest offset that the log still stores.
	LogStart int64
	Gaps     record.Gaps
	// If HasRemovedTime is set, RemovedTime is like Position.MaxTime for the records below LogStart.
	RemovedTime    int64
	HasRemovedTime bool
}

// HistoryRead asks for the records of a partition from an offset below its LogStart.
type HistoryRead struct {
	HistoryPartition
	Offset int64

	// History.Seek sets the following fields. If Err is nil and Offset is not in range (Gaps.InRange), it sets
	// only Start.
	Err   error
	Start int64 // as from History.Start, or -1 if that has failed
	// Next is the offset of the first record at or after Offset. It is LogStart if the lake
	// contains no such record.
	Next    int64
	Window  uint64 // the window that contains the record Next
	Largest int    // the size of the window's largest record, in bytes
}
