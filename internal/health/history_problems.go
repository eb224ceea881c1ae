package health

import (
	"fmt"
	"time"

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
			if f.End != 0 {
				// Kafka has milliseconds, and an earlier time would still be in the window.
				after := f.End.Add(time.Millisecond - time.Microsecond).Time().UTC().Format("2006-01-02T15:04:05.000Z")
				p.Advice += fmt.Sprintf(" If the object is gone for good, stop the group once none of its partitions "+
					"moves any more, and skip the window's records with `kafka-consumer-groups.sh "+
					"--bootstrap-server BROKER --group GROUP --topic %s --reset-offsets --to-datetime %s --execute`, "+
					"or read on with `queen tail %[1]s --from %[2]s`.",
					argument(f.Queue, "QUEUE"), after)
			}
			problems.add(p, record.DefaultTenant, r.Node.ID, f.Queue)
		}
	}
	return problems
}
