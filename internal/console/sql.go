package console

import (
	"cmp"

	"queen/broker/state"
	"queen/internal/config"
	"queen/internal/lake/sql"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// sampleQuery returns a DuckDB script that shows ten records of a queue. The script reads objects like
// those of the newest window, because settings that have changed since then match no object yet.
func (c *Console) sampleQuery(cfg *config.Sink, queue *state.QueueConfig, newest sinkapi.Intent) string {
	at := sql.Location{Bucket: cfg.Bucket, Endpoint: cfg.Endpoint, Region: cfg.Region, PathStyle: cfg.UsesPathStyle()}
	if c.lakeDir != "" && cfg.Tenant == record.DefaultTenant {
		at = sql.Location{Dir: c.lakeDir}
	}
	return sql.SampleQuery(at, sql.QueueLayout{
		Prefix: cfg.Prefix,
		Tenant: cfg.Tenant.String(),
		Queue:  queue.Name,
		Format: cmp.Or(newest.Format, queue.SinkOptions().Format, cfg.Format),
		Align:  cmp.Or(newest.Align, cfg.Align),
	})
}
