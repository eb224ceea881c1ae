package status

import (
	"time"

	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// TableProgress is the state of a queue's Iceberg table.
type TableProgress struct {
	Published    sinkstate.TableVersion
	Pointer      sinkapi.Pointer // the queue's commit pointer; K is 0 if there is none
	PendingSince time.Time       // since when this node may have something to publish, or zero
	Err          error           // of the last attempt to publish

	Compaction    sinkstate.TableCompaction
	CompactionErr error // of the last attempt to compact
	Fill          *sinkstate.FillProgress
}

// lag returns for how long a table has at least been behind the lake. The exact time is not always
// known. A node that has just claimed the queue, or cannot begin to publish, knows only when the
// last window was committed.
func (p *TableProgress) lag(now time.Time) (lag time.Duration) {
	if !p.PendingSince.IsZero() {
		lag = now.Sub(p.PendingSince)
	}
	if p.Pointer.K > p.Published.K && p.Pointer.CommittedAtMs > 0 {
		lag = max(lag, now.Sub(time.UnixMilli(p.Pointer.CommittedAtMs)))
	}
	return lag
}

// TableReport describes the Iceberg table of a queue. The counts are those of the whole table.
type TableReport struct {
	CompactionError NullString `json:"compactionError"` // null again after a success
	CompactionSkips int64      `json:"compactionSkips"` // small objects that compaction could not merge
	Compactions     int64      `json:"compactions"`     // compacted files that were added to the table
	DroppedBefore   NullString `json:"droppedBefore"`   // days before this UTC date were dropped
	ExcludedRecords int64      `json:"excludedRecords"` // not Parquet, spanning days, or in a missing object
	K               uint64     `json:"k"`               // the last window in the table
	LagSeconds      float64    `json:"lagSeconds"`      // at least how long the table has been behind
	LagWindows      uint64     `json:"lagWindows"`      // windows that are committed but not published
	LastError       NullString `json:"lastError"`       // null again after a success
	MissingWindows  int64      `json:"missingWindows"`  // windows whose manifests were not in the bucket
	Records         int64      `json:"records"`
	Table           string     `json:"table"`
	Version         int64      `json:"version"` // 0 until the first version is published

	Fill *sinkstate.FillProgress `json:"fill,omitempty"` // the latest fill, if there was one
}

// tableReport describes the table if this node publishes it, or if the table is behind while the
// queue waits for an owner. Otherwise it returns nil.
func (q *Queue) tableReport(snapshot queueSnapshot) *TableReport {
	progress := q.source.Table()
	if progress == nil {
		return nil
	}

	v := progress.Published
	// snapshot.K is out of date until this node has claimed and restored the queue.
	committed := max(snapshot.K, progress.Pointer.K)
	if progress.Pointer.Rewound() { // the earlier windows will never be published
		committed = 0
	}
	publishes := snapshot.owned || !progress.PendingSince.IsZero()
	awaitsOwner := committed > v.K && !snapshot.State.exempt()
	if !publishes && !awaitsOwner {
		return nil
	}

	report := &TableReport{
		CompactionSkips: progress.Compaction.SkippedObjects,
		Compactions:     progress.Compaction.Files,
		DroppedBefore:   NullString(v.DroppedBefore),
		ExcludedRecords: v.ExcludedRecords,
		Fill:            progress.Fill,
		K:               v.K,
		LagWindows:      committed - min(committed, v.K),
		MissingWindows:  v.MissingWindows,
		Records:         v.Records,
		Table:           sinkstate.TableName(q.name),
		Version:         v.Version,
	}

	if report.LagWindows > 0 {
		report.LagSeconds = seconds(progress.lag(q.reporter.opts.Now()))
	}
	if progress.Err != nil {
		report.LastError = NullString(progress.Err.Error())
	}
	if progress.CompactionErr != nil {
		report.CompactionError = NullString(progress.CompactionErr.Error())
	}
	return report
}

// PublishFailed logs that publishing the table will be retried.
func (q *Queue) PublishFailed(err error) {
	if suppressed, ok := q.reporter.throttle.allow("iceberg", shortInterval); ok {
		q.logWarn().Err(err).Int("suppressed", suppressed).
			Msg("cannot publish the Iceberg table, retrying; mirroring is not affected")
	}
}

// CompactionFailed logs that compacting the table will be retried.
func (q *Queue) CompactionFailed(err error) {
	if suppressed, ok := q.reporter.throttle.allow("compaction", shortInterval); ok {
		q.logWarn().Err(err).Int("suppressed", suppressed).
			Msg("cannot compact the Iceberg table, retrying later; the table is complete")
	}
}

// ErasureEnded logs that an erasure is done or refused. A refusal may name a partition, so only the client gets it.
func (q *Queue) ErasureEnded(e sinkstate.ErasureProgress) {
	q.logInfo().Int64("erasure", int64(e.ID)).Str("state", string(e.State)).Int64("records", e.Named).
		Msg("erasure ended")
}

// FileNotCompacted logs why a compaction leaves a file in the table as it is. Every file gets a line,
// because the table's entry lists only the first few.
func (q *Queue) FileNotCompacted(f sinkstate.SkippedFile) {
	q.logWarn().Str("key", f.Key).Str("error", f.Reason).
		Msg("cannot compact an object; it stays in the Iceberg table as it is")
}

// TableNotice logs that a table was built again, or continued from a version that the broker did
// not know.
func (r *Reporter) TableNotice(queue, what string) {
	r.log.Warn().Str("queue", queue).Str("what", what).Msg("the Iceberg table did not match the broker's state")
}

// DaysDropped logs that old days were removed from a table.
func (r *Reporter) DaysDropped(queue, before string, records int64) {
	r.log.Info().Str("queue", queue).Str("before", before).Int64("records", records).
		Msg("days dropped from the Iceberg table")
}

// SetMissingFile reports that the table of a queue lists a file that is not in the bucket. An empty
// finding ends the report.
func (r *Reporter) SetMissingFile(queue, finding string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if finding == "" {
		delete(r.missingFiles, queue)
	} else {
		r.missingFiles[queue] = finding
	}
}

// SetOverdueFiles reports a compacted file that `queen lake gc` should have removed, for each queue that has
// one. The caller must not change the map afterwards.
func (r *Reporter) SetOverdueFiles(keys map[string]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.overdueFiles = keys
}
