package sinkapi

import (
	"fmt"
	"strings"
)

// A cluster that was made from a backup, or by a forced recovery, has the sinks of the original
// cluster, and cannot tell whether the original still runs. Two writers would ruin a lake. So such a
// cluster is unconfirmed until an operator answers that question (docs/recovery.md).

// ConfirmPath is the route that takes a ConfirmRequest by POST.
const ConfirmPath = "/api/v1/system/recovery/confirm"

// Answer says what has become of the original cluster.
type Answer string

// The values of Answer.
const (
	// AnswerOriginalStopped lets the inherited sinks continue.
	AnswerOriginalStopped Answer = "original-stopped"
	// AnswerCopy removes the inherited sinks, and bars the cluster from their lakes for good.
	AnswerCopy Answer = "copy"
)

// ConfirmRequest ends the unconfirmed state of a cluster.
type ConfirmRequest struct {
	Answer Answer `json:"answer"`
}

// ConfirmResponse describes the confirmation of a cluster.
type ConfirmResponse struct {
	Answer Answer `json:"answer"`
	// Repeated means that the cluster had this answer already, so nothing was changed.
	Repeated bool `json:"repeated"`
}

// ErrUnconfirmed is the reason why no sink runs in an unconfirmed cluster.
const ErrUnconfirmed = Refusal("no sink runs, because the cluster is unconfirmed after a restore or a forced " +
	"recovery: run `queen cluster confirm --original-stopped` if this cluster replaces the original, " +
	"or `queen cluster confirm --copy` if the original still runs")

// ErrRemovingSinks is the reason why no sink runs in the first moments after AnswerCopy.
const ErrRemovingSinks = Refusal("this copy is still removing the sinks of the original cluster: try again")

// OriginalLakeError means that the settings of a sink in a copy name a place to which the original
// cluster writes. Exactly one field is set.
type OriginalLakeError struct {
	Lake string // the original's lake, as s3://bucket/prefix
	Glue string // the original's database in AWS Glue
}

func (e *OriginalLakeError) Error() string {
	if e.Glue != "" {
		return fmt.Sprintf("this cluster is a copy, and the Glue database %q belongs to the original: "+
			"choose another database", e.Glue)
	}
	return fmt.Sprintf("this cluster is a copy, and %s belongs to the original: choose another bucket, "+
		"or a prefix that is neither inside nor above that one", e.Lake)
}

// LakesOverlap reports whether two lakes, given as s3://bucket/prefix, are the same, or one is inside
// the other. Endpoints do not count, because one store can have many names.
func LakesOverlap(a, b string) bool {
	if len(a) > len(b) {
		a, b = b, a
	}
	rest, isPrefix := strings.CutPrefix(b, a)
	return isPrefix && (rest == "" || rest[0] == '/')
}
