package state

import (
	"cmp"
	"context"
	"net/url"
	"slices"

	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A job may ask at any time whether an hour is complete, and has to hear of a loss in that hour. Lost
// ranges have offsets, and are deleted when a manifest lists them. Tallies end with an
// acknowledgement. So a third KV entry, for each sink and queue name, keeps the timestamps of what the
// lake lacks for good.

// gapsEntry is the value of that entry.
type gapsEntry struct {
	// Since is set if retention had removed records before the sink covered the queue. Those records
	// are before Since, and are no loss.
	Since  record.Micros    `json:"since,omitempty"`
	Losses []sinkstate.Span `json:"losses,omitempty"` // sorted, and not adjacent
	// ExcludedBefore is like Since, for the records that retention has removed while the queue was excluded.
	ExcludedBefore record.Micros `json:"excludedBefore,omitempty"`
	// Unlisted reaches from the end of the window that was open at a delete, or else from 0, to that delete
	// (lost_unlisted.go).
	Unlisted sinkstate.Span `json:"unlisted,omitzero"`
}

func gapsPrefix(sink string) string { return "gaps:" + sink + ":" }

func gapsKey(sink, queue string) string { return gapsPrefix(sink) + record.EscapeName(queue) }

func (r sinkReader) readGaps(sink, queue string) (gaps gapsEntry, err error) {
	err = r.getJSON(gapsKey(sink, queue), &gaps)
	return gaps, err
}

// addGaps notes that records with timestamps in the given spans may be lost.
func (tx *transaction) addGaps(sink sinkID, queue string, spans ...sinkstate.Span) error {
	if len(spans) == 0 {
		return nil
	}
	gaps, err := tx.sinkReader(sink.tenant).readGaps(sink.name, queue)
	if err != nil {
		return err
	}
	gaps.Losses = sinkstate.AddSpans(gaps.Losses, spans...)
	return tx.putJSON(sink.tenant, gapsKey(sink.name, queue), gaps)
}

// noteExcluded notes that retention has removed records of an excluded queue, all before a timestamp.
func (tx *transaction) noteExcluded(sink sinkID, queue string, before record.Micros) error {
	gaps, err := tx.sinkReader(sink.tenant).readGaps(sink.name, queue)
	if err != nil {
		return err
	}
	gaps.ExcludedBefore = max(gaps.ExcludedBefore, before)
	return tx.putJSON(sink.tenant, gapsKey(sink.name, queue), gaps)
}

// recoveries has the gaps that restores and forced recoveries leave. Such a gap begins at the last
// entry that has survived, and ends at the first entry of the new cluster. The old cluster may have
// accepted records of any queue in between, even of a queue that no longer exists.
var recoveries = sinkID{tenant: record.ProxyTenant}

// extendRecoveryGap extends the last gap of recoveries to the present, if the previous command is in it.
func (tx *transaction) extendRecoveryGap(previous record.Micros) error {
	gaps, err := tx.sinkReader(recoveries.tenant).readGaps(recoveries.name, "")
	if last := len(gaps.Losses) - 1; err != nil || last < 0 || gaps.Losses[last].To <= previous {
		return err
	}
	return tx.addGaps(recoveries, "", sinkstate.Span{From: previous, To: tx.now()})
}

// handleStart sets gapsEntry.Since when a sink has written the start entry of a queue for the first time.
func (tx *transaction) handleStart(sink sinkID, queue string) error {
	reader := tx.sinkReader(sink.tenant)
	_, coverage, _, err := reader.readCoverage(sink.name, queue)
	q := tx.s.findQueue(sink.tenant, queue)
	if err != nil || q == nil || q.config.Created >= min(coverage.Since, q.removed.Below) {
		return err
	}

	gaps, err := reader.readGaps(sink.name, queue)
	if err != nil {
		return err
	}
	gaps.Since = q.removed.Below
	if len(gaps.Losses) > 0 { // these were removed after the sink had been registered
		gaps.Since = min(gaps.Since, gaps.Losses[0].From)
	}
	return tx.putJSON(sink.tenant, gapsKey(sink.name, queue), gaps)
}

// givenUpSpans returns the timestamps of the given-up appends of a window, as one span for each queue
// with this name.
func (s *State) givenUpSpans(name queueName, window retention.Span) (spans []sinkstate.Span) {
	for _, q := range append(s.hiddenQueues(name), s.findQueue(name.tenant, name.name)) {
		if q == nil {
			continue
		}
		span := sinkstate.Span{From: retention.Forever}
		for _, a := range q.removed.GivenUp.Within(window) {
			span = sinkstate.Span{From: min(span.From, a.TS), To: max(span.To, a.TS+1)}
		}
		if span.From < span.To {
			spans = append(spans, span)
		}
	}
	return spans
}

// CompletenessNames returns the sorted names of a tenant's queues, and of the deleted queues for which a
// sink has work left or has lost records.
func (s *State) CompletenessNames(
	ctx context.Context, tenant record.TenantID, sink sinkstate.Registration,
) ([]string, error) {
	names, err := s.backlogNames(tenant, sink)
	if err != nil {
		return nil, err
	}
	prefix := gapsPrefix(sink.Name)
	err = s.ScanDocuments(tenant, SinkNamespace, prefix, func(_ *Reader, entry kv.Entry) error {
		if name, err := url.PathUnescape(entry.Key[len(prefix):]); err == nil {
			names = append(names, name)
		}
		return ctx.Err()
	})
	slices.Sort(names)
	return slices.Compact(names), err
}

// Completeness says for which timestamps a sink's lake has all records of a queue name. found is false
// if the sink neither selects the name nor has paused it, or if it has never seen such a queue. An
// excluded queue is found only for what an earlier queue with its name has left. On a node that is
// behind, the result is older but still true.
func (s *State) Completeness(
	tenant record.TenantID, sink sinkstate.Registration, name string,
) (c sinkstate.Completeness, found bool, _ error) {
	// The order of the three steps matters. The backlog has every record up to a time that was read
	// before it. Retention turns a backlog into a loss, so the losses are read last.
	now := s.Now()
	b, found, err := s.backlog(tenant, sink, name)
	if !found && err == nil && !canMirrorName(name) {
		c = sinkstate.Completeness{Sink: sink.Name, Queue: name, Relation: sinkstate.Mirrored, NameTooLong: true}
		err = s.Read(func(r *Reader) error {
			if q, exists := r.Queue(tenant, name); exists {
				_, found = sink.Coverage(name, q.SinkOptions())
			}
			return nil
		})
		return c, found, err
	}
	if !found || err != nil {
		return c, false, err
	}

	c = sinkstate.Completeness{Sink: sink.Name, Queue: name, Through: min(now+1, b.Lake), Created: now}
	c.Relation = b.Relation
	isExcluded := b.Relation == sinkstate.Excluded
	var table sinkstate.Table
	err = s.Read(func(r *Reader) error {
		reader := r.sinkReader(tenant)
		base := sinkKeyPrefix(sink.Name, name)
		start, startErr := reader.get(base + "start")
		pointer, pointerErr := reader.get(base + "committed")
		gaps, gapsErr := reader.readGaps(sink.Name, name)
		c.Pointer, _ = sinkapi.ParsePointerWithoutColumns(pointer) // an invalid pointer commits nothing
		c.Disabled = b.Relation == sinkstate.Paused
		c.Stopped = c.Disabled || b.Rewound || (c.Pointer.Paused && !isExcluded)

		recovered, recoveredErr := r.sinkReader(recoveries.tenant).readGaps(recoveries.name, "")
		var tableErr error
		if sink.Iceberg && c.Pointer.K > 0 {
			table, tableErr = reader.readTable(sink, name)
			// A table that has started over since the first step has forgotten what it leaves out.
			b.Table = min(b.Table, oldestUnpublished(sink, table.Published, c.Pointer))
		}
		emptied, emptiedErr := reader.readEmptied(sink.Name, name, c.Pointer)
		c.Losses = slices.Concat(gaps.Losses, table.Excluded, recovered.Losses)
		if emptied.K > 0 {
			c.Losses = append(c.Losses, emptied.Span)
		}

		q := s.findQueue(tenant, name)
		found = q != nil || start != nil || len(gaps.Losses) > 0
		if isExcluded { // only what is left of an earlier queue with this name counts
			c.Excluded = q != nil
			found = len(gaps.Losses) > 0 || emptied.K > 0 || b.hasWork() || (q == nil && c.Pointer.K > 0)
		} else if q != nil {
			c.Created = q.config.Created
		}
		if start == nil { // the sink may still decide to start at the first record
			c.Through = min(c.Through, c.Created)
		}
		if len(gaps.Losses) > 0 && gaps.Losses[0].From > 0 { // perhaps of an earlier queue with this name
			c.Created = min(c.Created, gaps.Losses[0].From)
		}

		if c.Pointer.K == 0 { // the sink checks the history of the lake before it commits
			c.UnknownBefore = c.Created
			for _, selection := range sink.Selections {
				c.UnknownBefore = min(c.UnknownBefore, selection.Since)
			}
		}
		// Until a manifest lists a loss, the next loss extends its span (lossRecorder.store).
		if unlisted := r.Losses(tenant, sink.Name, name); unlisted.Records > 0 && !isExcluded {
			c.Through = min(c.Through, unlisted.First)
		}

		c.Since = lakeBeginning(sink, start, gaps, c.Pointer, table)
		if !isExcluded {
			c.Since = max(c.Since, gaps.ExcludedBefore)
		}
		return cmp.Or(startErr, pointerErr, gapsErr, recoveredErr, tableErr, emptiedErr)
	})

	c.Unconfirmed = s.Recovery().Unconfirmed()
	c.DropDue = b.Drop != 0
	c.TableBehind = b.Table < c.Through
	c.Through = min(c.Through, b.Table)
	c.GlueBehind = b.Glue < c.Through
	c.Through = min(c.Through, b.Glue)

	if err != nil || len(c.Losses) == 0 || c.Unconfirmed {
		return c, found, err
	}

	// The tallies are read last, so that a new loss cannot pass for an acknowledged one.
	tallies, err := s.lossTallies(lossScope{sink: sinkID{tenant: tenant, name: sink.Name}, queue: name})
	c.LossesAcknowledged = len(tallies) == 0
	return c, found, err
}

// lakeBeginning returns Completeness.Since. start is the value of the queue's start entry.
func lakeBeginning(
	sink sinkstate.Registration, start []byte, gaps gapsEntry, pointer sinkapi.Pointer, table sinkstate.Table,
) record.Micros {
	startedAt, _ := sinkapi.ParseStart(start)
	since := max(startedAt, gaps.Since)
	if series := pointer.SeriesIn(sink.Location()); series.Origin != "" {
		since = series.From
	}
	if table.Published.DroppedRecords > 0 {
		since = max(since, table.Published.FirstDay())
	}
	return since
}
