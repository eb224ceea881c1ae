package state

import (
	"maps"
	"net/url"
	"slices"
	"time"

	"queen/broker/segment"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// Backlog says what a registered sink still has to do for one queue name. It depends only on the
// replicated state, so every node can compute it, whether or not any node runs the sink. Records
// that were removed unread are not a backlog, but a loss (loss_tally.go).
type Backlog struct {
	Queue   string
	Deleted bool // no queue has the name now, or only an excluded one
	// Relation is never Unregistered. With Excluded, the backlog is what is left of a deleted queue.
	Relation sinkstate.Relation
	Rewound  bool // the queue waits to be mirrored again
	Stopped  bool // the queue is excluded now, but the lake has windows of it
	// Options are those of the queue.
	Options sinkstate.QueueOptions
	// Committed is what the lake already has.
	Committed sinkapi.Totals
	WarnedAt  record.Micros // as sinkapi.Pointer.WarnedAt, but including the notices of the table's fills
	Unfilled  int           // see sinkstate.Table.ReportedUnfilled
	// Lake is the timestamp of the oldest record that no committed window has, or retention.Forever.
	Lake record.Micros
	// Emptied is the timestamp of the oldest record that the bucket has lost and the queue still has, or
	// retention.Forever. A remirror or an acknowledgement ends that.
	Emptied record.Micros
	// Table is at or below the timestamp of the oldest committed record that the Iceberg table
	// lacks. It is retention.Forever if the table lacks none, or if no tables are registered.
	Table record.Micros
	// Glue is like Table, for the version that AWS Glue has confirmed.
	Glue record.Micros
	// Drop is since when the table, or its version in Glue, has had to drop days for Options.TableDays, or 0.
	Drop record.Micros
	// Marker is the end of the oldest hour that lacks its marker, which may be in the future. It is
	// retention.Forever for a deleted queue, and if no markers are registered.
	Marker record.Micros
}

// Owed returns the timestamp of the oldest record that the sink still owes to its lake, or retention.Forever.
func (b Backlog) Owed() record.Micros { return min(b.Lake, b.Emptied) }

func (b Backlog) hasWork() bool {
	return b.Rewound || b.Drop != 0 || min(b.Lake, b.Table, b.Glue) != retention.Forever
}

// Backlogs returns the backlog of each queue that a sink covers or has paused, sorted by name.
// A deleted queue is included while the lake, the table or Glue lacks some of its records, or while the
// table has days to drop.
//
// The state is locked for one queue at a time, for a few lookups. Commands are applied in between,
// so each Backlog is from some moment during the call.
func (s *State) Backlogs(tenant record.TenantID, sink sinkstate.Registration) ([]Backlog, error) {
	backlogs, _, err := s.BacklogsAndStopped(tenant, sink)
	return backlogs, err
}

// BacklogsAndStopped is like Backlogs, but also returns the queues with Backlog.Stopped.
func (s *State) BacklogsAndStopped(
	tenant record.TenantID, sink sinkstate.Registration,
) (backlogs, stopped []Backlog, _ error) {
	names, err := s.backlogNames(tenant, sink)
	if err != nil {
		return nil, nil, err
	}

	for _, name := range names {
		b, covered, err := s.backlog(tenant, sink, name)
		if err != nil {
			return nil, nil, err
		}
		if covered && (!b.Deleted || b.hasWork()) {
			backlogs = append(backlogs, b)
		}
		if b.Stopped {
			stopped = append(stopped, b)
		}
	}
	return backlogs, stopped, nil
}

// Abandoned returns the backlogs with records that a sink owes, in the queues that it would give up if its
// registration changed from before to after. after is the zero value if the sink is unregistered.
func (s *State) Abandoned(tenant record.TenantID, before, after sinkstate.Registration) ([]Backlog, error) {
	backlogs, err := s.Backlogs(tenant, before)
	return slices.DeleteFunc(backlogs, func(b Backlog) bool {
		_, isCovered := after.Coverage(b.Queue, b.Options)
		stays := isCovered || (b.Relation != sinkstate.Mirrored && after.Name != "") // a pause needs no selection
		return stays || b.Owed() == retention.Forever
	}), err
}

// UnmirroredIn describes the records that the lake lacks, or returns nil if there are none.
func UnmirroredIn(backlogs []Backlog) *sinkstate.Unmirrored {
	u := sinkstate.Unmirrored{Oldest: retention.Forever}
	for _, b := range backlogs {
		if b.Owed() != retention.Forever {
			u.Queues++
		}
		if b.Owed() < u.Oldest {
			u.Queue = b.Queue
			u.Oldest = b.Owed()
		}
	}
	if u.Queues == 0 {
		return nil
	}
	return &u
}

// backlogNames returns the queue names for which a sink may have a backlog, sorted.
func (s *State) backlogNames(tenant record.TenantID, sink sinkstate.Registration) ([]string, error) {
	names := map[string]bool{}
	err := s.Read(func(r *Reader) error {
		if t := s.tenants[tenant]; t != nil {
			for _, q := range slices.Concat(t.queues, t.hidden) {
				names[q.config.Name] = true
			}
		}
		for _, l := range r.DeletedWithLosses(tenant, sink.Name) { // a pause keeps the lake from listing them
			names[l.Queue] = true
		}
		return nil
	})

	if err == nil && sink.Iceberg {
		prefix := sinkstate.OpenTablePrefix(sink.Name)
		err = s.ScanDocuments(tenant, SinkNamespace, prefix, func(_ *Reader, entry kv.Entry) error {
			if name, err := url.PathUnescape(entry.Key[len(prefix):]); err == nil {
				names[name] = true
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		err = s.ScanSinkOptions(tenant, func(name string, o sinkstate.QueueOptions) {
			if o.TableDays > 0 {
				names[name] = true
			}
		})
	}

	if err == nil && sink.Glue != "" {
		err = s.addGlueBacklogs(tenant, sink, names)
	}
	return slices.Sorted(maps.Keys(names)), err
}

// addGlueBacklogs adds to names the queues whose tables have windows that Glue lacks. The table of a deleted
// queue is closed without waiting for Glue.
func (s *State) addGlueBacklogs(tenant record.TenantID, sink sinkstate.Registration, names map[string]bool) error {
	known := make(map[string]bool, len(names))
	for name := range names {
		known[sinkstate.TableKey(sink.Name, name)] = true
	}

	prefix := sinkstate.SinkTablesPrefix(sink.Name)
	return s.ScanDocuments(tenant, SinkNamespace, prefix, func(r *Reader, entry kv.Entry) error {
		if known[entry.Key] {
			return nil
		}
		table, _ := sinkstate.ParseTable(entry.Value) // an invalid entry is not in the catalog
		confirmed, err := r.sinkReader(tenant).readGlue(sink, table)
		if table.InCatalog() && confirmed.K < table.Published.K {
			names[table.Queue] = true
		}
		return err
	})
}

// backlog returns the backlog of one queue name. covered is false unless the sink covers the name, or the
// name is paused or excluded. It is also false if the sink could never mirror such a long name.
func (s *State) backlog(
	tenant record.TenantID, sink sinkstate.Registration, name string,
) (b Backlog, covered bool, _ error) {
	type unreadSpan struct {
		retention.Span
		log segment.View
	}
	var unread []unreadSpan
	const none = retention.Forever
	b = Backlog{Queue: name, Lake: none, Emptied: none, Table: none, Glue: none, Marker: none}

	err := s.Read(func(r *Reader) (err error) {
		reader := r.sinkReader(tenant)
		if b.Options, err = reader.readOptions(name); err != nil {
			return err
		}
		_, mirrors := sink.Coverage(name, b.Options)
		if !mirrors && b.Options.Changed == 0 { // without options, no queue is paused or excluded
			return nil
		}

		value, err := reader.get(sinkKeyPrefix(sink.Name, name) + "committed")
		if err != nil {
			return err
		}
		pointer, _ := sinkapi.ParsePointerWithoutColumns(value) // an invalid pointer commits nothing
		b.WarnedAt = pointer.WarnedAt
		b.Committed = pointer.TotalsIn(sink.Location())

		progress := retention.Sink{Position: pointer.End, Relation: sinkstate.Mirrored}
		queues := s.hiddenQueues(queueName{tenant: tenant, name: name})
		// Usually the pointer is enough, and the sink's other entries would triple the cost.
		if pointer.K == 0 || len(queues) > 0 || !mirrors {
			progress, _, err = reader.readSink(sink.Name, name)
		}
		b.Relation = progress.Relation
		if b.Relation == sinkstate.Unregistered || err != nil {
			return err
		}
		covered = true
		b.Rewound = pointer.Paused && b.Relation.Owes()

		// A deleted queue still has records for the sink if it is kept for the sink's open window,
		// or if its records have not all been counted as lost yet.
		queues = slices.DeleteFunc(queues, func(q *queue) bool {
			open := keptWindow{sink: sink.Name, window: progress.Open}
			return q.deletion == nil && !slices.Contains(q.keptWindows, open)
		})
		live := s.findQueue(tenant, name)
		b.Deleted = live == nil || b.Relation == sinkstate.Excluded
		b.Stopped = live != nil && b.Deleted && pointer.K > 0 && pointer.End > live.config.Created
		if !b.Deleted {
			queues = append(queues, live)
			if b.Emptied, err = reader.oldestEmptied(live, sink.Name); err != nil {
				return err
			}
		}

		for _, q := range queues {
			for _, span := range q.removed.Live(progress.Position, q.last+1) {
				unread = append(unread, unreadSpan{Span: span, log: r.Segments(q.config.ID)})
			}
		}

		if sink.Iceberg && pointer.K > 0 {
			var table sinkstate.Table
			table, err = reader.readTable(sink, name)
			b.Table = oldestUnpublished(sink, table.Published, pointer)
			b.WarnedAt = max(b.WarnedAt, typed.Schema{ColumnNotices: table.Compaction.Notices}.LastWarning())
			b.Unfilled = table.ReportedUnfilled(s.meta.now)
			if err == nil && sink.Glue != "" && table.InCatalog() {
				var confirmed sinkstate.TableVersion
				confirmed, err = reader.readGlue(sink, table)
				b.Glue = oldestUnpublished(sink, confirmed, pointer)
				if confirmed.K > 0 { // readers of Glue need the objects of a day until Glue has the drop too
					table.Published.DroppedBefore = min(table.Published.DroppedBefore, confirmed.DroppedBefore)
				}
			}
			b.Drop, _ = b.Options.DropDue(table, s.meta.now)
		}

		if err == nil && sink.Markers != 0 && !b.Deleted {
			// Without an entry, no node has begun the markers. That is due when the next hour begins.
			markers := sinkstate.Markers{Hour: max(sink.Markers, live.config.Created, b.Options.Since).Floor(time.Hour)}
			err = reader.getJSON(sinkstate.MarkersKey(sink.Name, name), &markers)
			b.Marker = markers.End()
		}
		return err
	})
	if err != nil {
		return b, false, err
	}

	// This may read an index file, so it runs without the lock.
	for _, span := range unread {
		oldest, ok, err := span.log.OldestTimestamp(span.From)
		if err != nil {
			return b, false, err
		}
		if ok && oldest < span.To {
			b.Lake = min(b.Lake, oldest)
		}
	}
	return b, covered, nil
}

// readTable returns the entry of a queue's table. It is zero unless the table is in the sink's lake.
func (r sinkReader) readTable(sink sinkstate.Registration, queue string) (sinkstate.Table, error) {
	value, err := r.get(sinkstate.TableKey(sink.Name, queue))
	table, invalid := sinkstate.ParseTable(value)
	if invalid != nil || table.Location != sinkstate.TableRoot(sink.Lake, r.tenant, queue) {
		return sinkstate.Table{}, err
	}
	return table, err
}

// readGlue returns what is known of the version of a table that the sink's Glue database has confirmed.
func (r sinkReader) readGlue(sink sinkstate.Registration, table sinkstate.Table) (sinkstate.TableVersion, error) {
	var glue sinkstate.GlueEntry
	err := r.getJSON(sinkstate.GlueKey(sink.Name, table.Queue), &glue)
	if glue.Database != sink.Glue || glue.Location != table.Location || glue.Version <= table.ResetAfter {
		return sinkstate.TableVersion{}, err
	}
	return sinkstate.TableVersion{K: glue.K, End: glue.End, DroppedBefore: glue.DroppedBefore}, err
}

// oldestUnpublished returns Backlog.Table. The log may no longer have the records of a committed
// window, so the result comes from the commit pointer and the table's entry alone. It is exact if
// the table lacks one window, or all windows of the last burst. Otherwise it is the end of the
// table's last window.
func oldestUnpublished(
	sink sinkstate.Registration, published sinkstate.TableVersion, pointer sinkapi.Pointer,
) record.Micros {
	// After a move or a remirror, the earlier windows are not in this lake. A resume leaves them.
	series := pointer.SeriesIn(sink.Location())
	if series.Origin != sinkapi.OriginResume && published.K+1 < series.First {
		published = sinkstate.TableVersion{K: series.First - 1, End: series.From}
	}
	lacksOne := published.K+1 == pointer.K
	switch {
	case published.K >= pointer.K, lacksOne && pointer.Records == 0:
		return retention.Forever
	case lacksOne:
		return max(published.End, pointer.MinTS)
	case published.K+1 == pointer.Burst.K:
		return max(published.End, pointer.Burst.MinTS)
	}
	return published.End
}
