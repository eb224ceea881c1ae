package sinkstate

import (
	"context"
	"encoding/json"
	"errors"

	"queen/stages/record"
)

// ErasurePrefix begins the KV key of every Erasure entry. Such entries exist from cluster version 12 on, and only in
// the default tenant.
const ErasurePrefix = "erasure:"

// ErasureKey returns the KV key of the entry with the latest erasure of a queue.
func ErasureKey(queue string) string { return ErasurePrefix + record.EscapeName(queue) }

// MaxErasedRecords limits the records that one erasure names.
const MaxErasedRecords = 1_000_000

// ErasureState says how far the request for an erasure has come.
type ErasureState string

// The states of an erasure. Nothing is changed before ErasureRunning.
const (
	ErasureChecking ErasureState = "checking" // the queue's owner looks for the named records
	ErasureChecked  ErasureState = "checked"  // an administrator has to confirm
	ErasureRefused  ErasureState = "refused"
	ErasureRunning  ErasureState = "running"
	ErasureDone     ErasureState = "done"
)

// ErasureStep is the part of a running erasure that is under way.
type ErasureStep string

// The steps of an erasure, in their order.
const (
	EraseFromLog       ErasureStep = "log"
	EraseFromManifests ErasureStep = "manifests"
	EraseFromTable     ErasureStep = "table"
	EraseFromObjects   ErasureStep = "objects"
)

// Erasure is the KV entry of the latest erasure of a queue. It changes only by compare-and-set.
type Erasure struct {
	ErasureProgress
	Queue string `json:"queue"`
	Sink  string `json:"sink"`
	// Input is the SHA-256 of the encoded names of the records, in hex. Pieces is the number of KV entries that
	// hold those bytes, and Memory is the size of the decoded names in bytes.
	Input  string `json:"input"`
	Pieces int    `json:"pieces"`
	Memory int64  `json:"memory"`
	// Through is the last window that was committed at the request.
	Through uint64 `json:"through"`
	// Next is the timestamp from which the check or the step has yet to deal with the records.
	Next record.Micros `json:"next,omitempty"`
	// Cutoff, unless it is 0, makes retention remove the records with an earlier timestamp, whatever the queue's
	// options say. A committed window has all those records. It carries over to the queue's next erasure.
	Cutoff record.Micros `json:"cutoff,omitempty"`
	// Generation rises whenever an erasure has marked its manifests, and carries over to the queue's next erasure.
	// A node must not serve a window that it has cached under another generation.
	Generation int64 `json:"generation,omitempty"`
}

// ErasureProgress is what a client learns about an erasure.
type ErasureProgress struct {
	// ID is the time of the request on the log clock.
	ID    record.Micros `json:"id"`
	State ErasureState  `json:"state"`
	Lake  string        `json:"lake"` // s3://bucket/prefix
	// Named is the number of records in the request. First and Last are their lowest and highest timestamp.
	Named   int64         `json:"named"`
	First   record.Micros `json:"firstTs"`
	Last    record.Micros `json:"lastTs"`
	TrimLog bool          `json:"trimLog"`

	// Found and Log are complete from ErasureChecked on.
	Found ErasureFindings `json:"found"`
	Log   LogImpact       `json:"log"`
	// Refusal says why the state is ErasureRefused, and what to do. If the reason is a record that the lake does
	// not have, Unknown names that record.
	Refusal string      `json:"refusal,omitempty"`
	Unknown *record.Run `json:"unknown,omitempty"`

	Step ErasureStep `json:"step,omitempty"`
	// DoneWindows is how many of Found.Windows the check or the step has finished.
	DoneWindows int `json:"doneWindows"`
	// Waiting says what delays the check or the erasure, if anything does.
	Waiting string `json:"waiting,omitempty"`
	// Failure names a file that a running erasure cannot change. The owner tries again every few minutes.
	Failure *SkippedFile `json:"failure,omitempty"`

	DeadLetters int64         `json:"deadLetters"` // that the erasure has deleted
	ConfirmedAt record.Micros `json:"confirmedAt,omitempty"`
	FinishedAt  record.Micros `json:"finishedAt,omitempty"`
}

// ErasureFindings is what the check of an erasure has found in the lake. The three counts of records add up to
// ErasureProgress.Named.
type ErasureFindings struct {
	Records       int64 `json:"records"`       // that a file still has
	AlreadyErased int64 `json:"alreadyErased"` // by an earlier erasure
	Expired       int64 `json:"expired"`       // their object is gone, and no compacted file has them
	Windows       int   `json:"windows"`       // that the records belong to
	// Files and Bytes count the objects and compacted files that have such a record.
	Files int64 `json:"files"`
	Bytes int64 `json:"bytes"`
	// Table means that the queue has an Iceberg table.
	Table bool `json:"table"`
}

// LogImpact says what has to leave the log of a queue, so that it has none of the named records.
type LogImpact struct {
	// Named is how many of the named records the log still has. If it is 0, so are the other fields.
	Named int64 `json:"named"`
	// Leaving counts the records up to the timestamp of the last named one, including the named ones. NotInLake
	// counts those of them that the sink has skipped, or whose objects have expired.
	Leaving   int64 `json:"leaving"`
	NotInLake int64 `json:"notInLake"`
	// RetainedUntil is about when retention removes the last named record, or 0 if no limit of age does.
	RetainedUntil record.Micros `json:"retainedUntil,omitempty"`
}

// ParseErasure parses an Erasure entry.
func ParseErasure(value []byte) (Erasure, error) {
	var e Erasure
	if err := json.Unmarshal(value, &e); err != nil {
		return Erasure{}, err
	}
	if e.Queue == "" || e.State == "" {
		return Erasure{}, errors.New("queue or state is missing")
	}
	return e, nil
}

// NeedsOwner reports whether the owner of the queue has work to do.
func (e ErasureProgress) NeedsOwner() bool {
	return e.State == ErasureChecking || e.State == ErasureRunning
}

// HoldsLake reports whether a remirror or a move has to wait for the erasure. One that has failed holds nothing,
// because another bucket may be the remedy.
func (e ErasureProgress) HoldsLake() bool { return e.State == ErasureRunning && e.Failure == nil }

// LogEraser is the broker's part of the erasures of one sink. named is never empty.
type LogEraser interface {
	// CheckErasable fails with a Refusal if the records of a queue cannot be erased now.
	CheckErasable(ctx context.Context, queue string) error
	// Inspect says what has to leave the log, and changes nothing. lakeFrom is the timestamp of the oldest
	// record that the lake still has. The error is a Refusal if CheckErasable fails, if the log has a named record
	// and trimLog is not set, or if a consumer group would miss a record that is not named.
	Inspect(
		ctx context.Context, queue string, named record.Runs, lakeFrom record.Micros, trimLog bool,
	) (LogImpact, error)
	// Erase returns once the log has no record before the Cutoff of the queue's Erasure entry, and the queue has no
	// dead letter of a named record. It may be repeated after any error. The count of deleted dead letters is
	// valid even then.
	Erase(ctx context.Context, queue string, named record.Runs) (deadLetters int64, err error)
}
