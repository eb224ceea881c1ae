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

// historyProblems reports the objects that the nodes fail to read for their consumers.
func historyProblems(reports []nodeReport) problemSet {
	problems := problemSet{}
	for _, r := range reports {
		for _, f := range r.History {
			p := newProblem(CauseHistoryUnreadable, "Node %d cannot read the history of queue %.256q: %s.",
				r.Node.ID, f.Queue, f.Reason)
			switch {
			case f.Denied:
				p.Advice += " To read old records from the bucket, the access key needs the permissions s3:GetObject " +
					"and s3:ListBucket. Without s3:ListBucket, the store reports an expired object as access denied."
				p.subject = "denied"
			case f.Archived:
				p.Advice += fmt.Sprintf(" If a lifecycle rule archives old objects, keep consumers from reaching "+
					"them: run `queen queue configure %s sinkHistoryDays=DAYS`, where DAYS is at least one day less "+
					"than the age at which the rule archives objects.", argument(f.Queue, "QUEUE"))
				p.subject = "archived " + f.Queue
			case f.End != 0:
				p.Advice += adviceToSkip(f)
				p.subject = p.Detail
			}
			problems.add(p, record.DefaultTenant, r.Node.ID, f.Queue)
		}
	}
	return problems
}

// adviceToSkip gives offsets for Kafka, because its search by time goes by the producers' timestamps.
func adviceToSkip(f history.Failure) string {
	queue := argument(f.Queue, "QUEUE")
	advice := fmt.Sprintf(" If the object is gone for good, `queen tail %s --from %s` reads the records that come "+
		"after it.",
		queue, f.End.Time().UTC().Format(time.RFC3339Nano))
	if len(f.Skips) == 0 {
		return advice
	}

	var offsets []string
	partitions := slices.Sorted(maps.Keys(f.Skips))
	for _, partition := range partitions {
		offsets = append(offsets, fmt.Sprintf("%d,%d", partition, f.Skips[partition].To))
	}
	return advice + fmt.Sprintf(" A Kafka group that waits at offset %d of partition %d can skip the object. Wait "+
		"until none of the group's partitions is advancing, stop its consumers, and run `printf '%s,%%s\\n' %s "+
		">skip.csv && kafka-consumer-groups.sh --bootstrap-server BROKER --group GROUP --reset-offsets --from-file "+
		"skip.csv --execute`.", f.Skips[partitions[0]].From, partitions[0], queue, strings.Join(offsets, " "))
}
