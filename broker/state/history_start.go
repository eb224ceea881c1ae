package state

import (
	"slices"

	"queen/broker/command"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// SkippedRecordsAtRisk returns where the history of a queue begins, if the log has earlier records and the
// command would leave the queue with a history and a shorter retention. No exemption keeps those records,
// because the sink will not mirror them. Otherwise it returns 0. It also returns 0 if the command itself
// gives up unmirrored records of that age, with retentionSinkHoldMaxSeconds, as on a full disk.
func (r *Reader) SkippedRecordsAtRisk(c command.Configure) (before record.Micros, _ error) {
	q := r.s.findQueue(c.Tenant, c.Queue)
	if q == nil {
		return 0, nil
	}
	next, err := r.PreviewConfigure(c)
	if err != nil || !next.HasHistory() || !next.removesSoonerThan(q.config) {
		return 0, err
	}

	start, err := r.historyStart(next)
	if err != nil || start <= max(q.config.Created, q.removed.Below) {
		return 0, err
	}
	givesUp := func(o command.Option) bool {
		isLimit := o.Number == command.OptRetentionSinkHoldMaxSeconds && o.Type == command.TypeInt
		return isLimit && o.Int <= int64(r.s.meta.now.Sub(start).Seconds())
	}
	if slices.ContainsFunc(c.Options, givesUp) {
		return 0, nil
	}

	oldest, ok, err := r.Segments(q.config.ID).OldestTimestamp(q.removed.Below)
	if !ok || oldest >= start {
		return 0, err
	}
	return start, nil
}

// removesSoonerThan reports whether any rule of the queue's retention is stricter than in old.
func (q *QueueConfig) removesSoonerThan(old *QueueConfig) bool {
	isLower := func(limit, old int64) bool { return limit > 0 && (old <= 0 || limit < old) }
	return isLower(q.Limits().Seconds, old.Limits().Seconds) || isLower(q.Limits().Bytes, old.Limits().Bytes) ||
		isLower(q.retentionRules().Completed, old.retentionRules().Completed)
}

// historyStart returns where the first window of a queue's history starts, or will start. Like History, it
// chooses the first sink that has committed a window. Until one has, any of them may be the first.
func (r *Reader) historyStart(q *QueueConfig) (record.Micros, error) {
	sinks, err := r.Registrations(q.Tenant)
	if err != nil {
		return 0, err
	}

	reader := r.sinkReader(q.Tenant)
	options := q.enabledOptions()
	latest := record.Beginning
	for _, name := range q.mirroredBy(sinks, options) {
		start, _, err := reader.readStart(name, q.Name, options)
		if err != nil {
			return 0, err
		}
		value, err := reader.get(sinkKeyPrefix(name, q.Name) + "committed")
		if err != nil {
			return 0, err
		}
		pointer, err := sinkapi.ParsePointerWithoutColumns(value)
		if err != nil { // no window yet
			latest = max(latest, start.Position)
			continue
		}

		sink, _ := sinks.Find(name)
		if series := pointer.SeriesIn(sink.Location()); series.Origin != "" {
			return series.History().From, nil
		}
		return start.Position, nil
	}
	return latest, nil
}
