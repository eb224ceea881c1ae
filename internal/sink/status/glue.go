package status

// GlueReport describes the Iceberg tables that this node keeps current in AWS Glue.
type GlueReport struct {
	Database     string     `json:"database"`
	LagSeconds   float64    `json:"lagSeconds"`   // at least how long the slowest table has been behind
	LastError    NullString `json:"lastError"`    // of one table whose last update failed; null if there is none
	TablesBehind int        `json:"tablesBehind"` // tables whose published version Glue has not confirmed
}

// GlueFailed logs that updating a table in Glue will be retried.
func (r *Reporter) GlueFailed(err error) {
	if suppressed, ok := r.throttle.allow("glue update", shortInterval); ok {
		r.log.Warn().Err(err).Int("suppressed", suppressed).
			Msg("cannot update Glue, retrying; mirroring and the Iceberg tables are not affected")
	}
}
