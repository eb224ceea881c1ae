package sinkstate

import (
	"fmt"
	"strings"
)

// A cluster that was made from a backup, or by a forced recovery, has the sinks of the original
// cluster, and cannot tell whether the original still runs. Two writers would ruin a lake. So such a
// cluster is unconfirmed until an operator answers that question (docs/recovery.md).

// ErrUnconfirmed is the reason why no sink runs in an unconfirmed cluster.
const ErrUnconfirmed = Refusal("no sink runs, because the cluster is unconfirmed: " +
	"run `queen cluster confirm --original-stopped` if this cluster replaces the original, " +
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
