package state

import (
	"fmt"

	"queen/broker/command"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

const historyNeedsSink = "needs a sink that mirrors the queue: set up a sink, or set sinkEnabled=true too"

// findHistoryConflict returns nil if the queue has no sinkHistoryDays, or may have it. Apply makes this
// check, so two requests cannot each set one of two options that exclude each other.
//
// A sink must mirror the queue only when the history is turned on. The sink may be paused or unregistered
// later, and that must not block other changes.
func (q *QueueConfig) findHistoryConflict(sinks sinkstate.Registrations, hadHistory bool) *OptionConflict {
	if !q.HasHistory() {
		return nil
	}

	reason := q.historyExclusion()
	if reason == "" && !hadHistory && len(q.mirroredBy(sinks, q.SinkOptions())) == 0 {
		reason = historyNeedsSink
	}
	if reason == "" {
		return nil
	}
	return &OptionConflict{Message: fmt.Sprintf("sinkHistoryDays=%d %s", q.Int(command.OptSinkHistoryDays), reason)}
}

// historyExclusion returns why the queue's tenant or options exclude a history, as the rest of a sentence
// that begins with "sinkHistoryDays=N". It returns "" if they do not.
func (q *QueueConfig) historyExclusion() string {
	tableDays := q.Int(command.OptSinkTableDays)
	switch {
	case q.Tenant != record.DefaultTenant:
		return "is only for the default tenant, because the broker serves no records from a tenant's bucket"
	case q.EncryptionEnabled():
		return "excludes encryptionEnabled=true, because the records from the lake are cached on disk " +
			"without encryption: remove either"
	case q.Bool(command.OptRemoveEmptyPartitions):
		return "excludes removeEmptyPartitions=true, because a partition's history ends with the partition: " +
			"remove either"
	case tableDays > 0 && q.Int(command.OptSinkHistoryDays) > tableDays:
		return fmt.Sprintf("may not exceed sinkTableDays=%d, because older objects may expire: change either",
			tableDays)
	}
	return ""
}

// checkHistory is checkOption for sinkHistoryDays.
func (q *QueueConfig) checkHistory(sinks sinkstate.Registrations) string {
	if reason := q.historyExclusion(); reason != "" {
		return reason
	}
	if len(q.sinksOnceEnabled(sinks)) == 0 {
		return historyNeedsSink
	}
	begins := q.firstExpiry()
	if maxWait := q.retentionRules().MaxWait; maxWait > 0 && maxWait <= begins {
		return fmt.Sprintf("loses records while the bucket is down, because maxWaitTimeSeconds=%d ends the "+
			"wait for the sink before any record expires: raise maxWaitTimeSeconds above %d", maxWait, begins)
	}
	return ""
}

// mirroredBy returns the names of the sinks that would mirror the queue if it had the options o.
func (q *QueueConfig) mirroredBy(sinks sinkstate.Registrations, o sinkstate.QueueOptions) []string {
	if !canMirrorName(q.Name) {
		return nil
	}
	return sinks.Covering(q.Name, o)
}
