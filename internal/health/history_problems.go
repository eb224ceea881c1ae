package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"queen/internal/history"
	"queen/stages/record"
)

// CauseHistoryUnreadable means that a consumer waits for an object that a node cannot read.
const CauseHistoryUnreadable Cause = "history_unreadable"

var historyUnreadable = causeSpec{
	cause:    CauseHistoryUnreadable,
	severity: SeverityWarning,
	label:    "History unreadable",
	title:    "A consumer waits for records that cannot be read from the lake",
	advice:   "The consumer continues by itself once the cause is gone.",
	docs:     "#history-cannot-be-read",
}

// historyProblems reports the objects that the nodes fail to read for their consumers.
func historyProblems(reports []nodeReport) problemSet {
	problems := problemSet{}
	for _, r := range reports {
		for _, f := range r.History {
			p := newProblem(CauseHistoryUnreadable, "Node %d cannot read the history of queue %.256q: %s.",
				r.Node.ID, f.Queue, f.Reason)
			p.Advice += adviceToSkip(f)
			problems.add(p, record.DefaultTenant, r.Node.ID, f.Queue)
		}
	}
	return problems
}

// adviceToSkip gives offsets for Kafka, because its search by time goes by the producers' timestamps.
func adviceToSkip(f history.Failure) string {
	if f.End == 0 {
		return ""
	}

	queue := argument(f.Queue, "QUEUE")
	advice := fmt.Sprintf(" If the object is gone for good, `queen tail %s --from %s` reads on after its window.",
		queue, f.End.Time().UTC().Format(time.RFC3339Nano))
	if len(f.Next) == 0 {
		return advice
	}

	var offsets []string
	for _, partition := range slices.Sorted(maps.Keys(f.Next)) {
		offsets = append(offsets, fmt.Sprintf("%d,%d", partition, f.Next[partition]))
	}
	return advice + fmt.Sprintf(" To let a Kafka group skip the window, stop the group once none of its partitions "+
		"moves any more, and run `printf '%s,%%s\\n' %s >skip.csv && kafka-consumer-groups.sh "+
		"--bootstrap-server BROKER --group GROUP --reset-offsets --from-file skip.csv --execute`.",
		queue, strings.Join(offsets, " "))
}
