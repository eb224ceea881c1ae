package status

import (
	"time"

	"queen/internal/sinkapi"
)

// TableProgress is the state of a queue's Iceberg table.
type TableProgress struct {
	Published    sinkapi.TableVersion
	PendingSince time.Time // since when it may be behind; zero if it has caught up
	Err          error     // of the last attempt to publish
}

// TableReport describes the Iceberg table of a queue. The counts are those of the whole table.
type TableReport struct {
	DroppedBefore   NullString `json:"droppedBefore"`   // a UTC date
	ExcludedRecords int64      `json:"excludedRecords"` // not Parquet, or in a window that spans days
	K               uint64     `json:"k"`               // the last window in the table
	LagSeconds      float64    `json:"lagSeconds"`      // how long this node has had windows to publish
	LagWindows      uint64     `json:"lagWindows"`      // committed, but not published
	LastError       NullString `json:"lastError"`       // null again after a success
	MissingWindows  int64      `json:"missingWindows"`  // their manifests were not in the bucket
	Records         int64      `json:"records"`
	Table           string     `json:"table"`
	Version         int64      `json:"version"` // 0 before the first
}

// tableReport returns nil unless this node publishes the table. committed is the last window.
func (q *Queue) tableReport(owned bool, committed uint64) *TableReport {
	progress := q.source.Table()
	if progress == nil || !owned && progress.PendingSince.IsZero() {
		return nil
	}
	v := progress.Published
	report := &TableReport{
		DroppedBefore:   NullString(v.DroppedBefore),
		ExcludedRecords: v.ExcludedRecords,
		K:               v.K,
		LagWindows:      committed - min(committed, v.K),
		MissingWindows:  v.MissingWindows,
		Records:         v.Records,
		Table:           sinkapi.TableName(q.name),
		Version:         v.Version,
	}
	if report.LagWindows > 0 && !progress.PendingSince.IsZero() {
		report.LagSeconds = seconds(q.reporter.opts.Now().Sub(progress.PendingSince))
	}
	if progress.Err != nil {
		report.LastError = NullString(progress.Err.Error())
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

// TableNotice logs that a table is not simply continued.
func (r *Reporter) TableNotice(queue, what string) {
	r.log.Warn().Str("queue", queue).Str("what", what).Msg("the Iceberg table did not match the broker's state")
}

// DaysDropped logs that an operator has removed old days from a table.
func (r *Reporter) DaysDropped(result sinkapi.DroppedTable, before string) {
	r.log.Info().Str("queue", result.Queue).Str("before", before).Int64("records", result.Records).
		Msg("days dropped from the Iceberg table")
}
