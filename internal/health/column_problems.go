package health

import (
	"cmp"
	"context"
	"slices"
	"time"

	"queen/broker/state"
	"queen/commit"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

const (
	noticePeriod = 24 * time.Hour
	// maxSchemaReads limits the schemas that a snapshot parses, because each may take milliseconds. For
	// further queues, a column that the user adds ends the warning only with the next window.
	maxSchemaReads = 16
)

// columnProblems returns the queues whose windows or fills have a recent warning, from the latest.
// The names of fields come from payloads, so a problem names only the queue. The console adds the
// fields for callers who may read that queue.
func (mon *Monitor) columnProblems(check *lakeCheck) (queues []queueProblems) {
	type warning struct {
		key  QueueKey
		sink string
		at   record.Micros
	}

	since := max(check.at.Add(-noticePeriod), 0)
	var warnings []warning
	for _, sink := range check.sinks {
		for _, b := range sink.backlogs {
			if b.WarnedAt > since && !b.Deleted && !b.Rewound {
				key := QueueKey{Tenant: sink.tenant, Queue: b.Queue}
				warnings = append(warnings, warning{key: key, sink: sink.name, at: b.WarnedAt})
			}
		}
	}
	slices.SortStableFunc(warnings, func(a, b warning) int { return cmp.Compare(b.at, a.at) })

	for i, w := range warnings {
		if i < maxSchemaReads {
			next, _, err := mon.NextSchema(context.Background(), w.key, w.sink)
			if err == nil && next.LastWarning() <= since {
				continue
			}
		}

		p := newProblem(CauseColumnNotice,
			"A field of queue %.256q is split, rounded or hidden, or some values have no column.", w.key.Queue)
		p.Sink = w.sink
		p.Advice = columnNoticeAdvice(w.key.Queue)
		queues = append(queues, queueProblems{key: w.key, problems: []Problem{*p}})
	}
	return queues
}

// NextSchema returns the schema with which a sink's next window of a queue begins, and the queue option
// `columns`. The schema has those columns, and lacks the notices that they settle. It has only the
// ColumnNotices of the last day.
func (mon *Monitor) NextSchema(
	ctx context.Context, key QueueKey, sink string,
) (next typed.Schema, declared []typed.Column, _ error) {
	last, _, err := mon.LastCommit(ctx, key, sink)
	if err != nil {
		return next, nil, err
	}

	var options typed.Options
	err = mon.opts.Broker.State().Read(func(rd *state.Reader) error {
		config, exists := rd.Queue(key.Tenant, key.Queue)
		if exists {
			options = config.ColumnOptions()
		}
		return nil
	})

	next = last.Schema().Next(options, last.End)
	next.Notices = slices.DeleteFunc(next.Notices, next.IsSettled)

	since := max(mon.opts.Broker.State().Now().Add(-noticePeriod), 0)
	next.ColumnNotices = slices.DeleteFunc(last.ColumnNotices, func(n typed.ColumnNotice) bool {
		hasID := func(c typed.LakeColumn) bool { return c.ID == n.Column }
		return n.At <= since || !slices.ContainsFunc(next.Columns, hasID)
	})
	return next, options.Columns, err
}

// LastCommit returns a sink's commit pointer for a queue, and the entry of its table. Either may be the zero value. The
// pointer's ColumnNotices also cover the earlier records for which the table was filled.
func (mon *Monitor) LastCommit(
	ctx context.Context, key QueueKey, sink string,
) (pointer sinkapi.Pointer, table sinkstate.Table, _ error) {
	name := commit.NewKeys(sink, record.EscapeName(key.Queue)).Committed()
	keys := []string{name, sinkstate.TableKey(sink, key.Queue)}
	entries, err := mon.opts.Broker.LocalKV(key.Tenant).Entries(ctx, keys)

	for _, entry := range entries { // the sink reports an invalid entry
		if entry.Key == name {
			pointer, _ = sinkapi.ParsePointer(entry.Value)
		} else {
			table, _ = sinkstate.ParseTable(entry.Value)
		}
	}
	pointer.ColumnNotices = typed.WithLateNotices(pointer.ColumnNotices, table.Compaction.Notices)
	return pointer, table, err
}
