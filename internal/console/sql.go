package console

import (
	"cmp"
	"fmt"
	"strings"

	"queen/broker/state"
	"queen/internal/base/shell"
	"queen/internal/config"
	"queen/internal/lake/sql"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// localDir returns the directory that has the objects of a sink's bucket as files, or "".
func (c *Console) localDir(cfg *config.Sink) string {
	if cfg.Tenant != record.DefaultTenant {
		return ""
	}
	return c.lakeDir
}

// lakeCommand returns a `queen lake` command for the objects of one queue.
func (c *Console) lakeCommand(name string, cfg *config.Sink, queue string) string {
	return fmt.Sprintf("queen lake %s %s --prefix %s --tenant %s --queue %s", name,
		shell.Quote(cmp.Or(c.localDir(cfg), "s3://"+cfg.Bucket)), shell.Quote(cfg.Prefix), cfg.Tenant,
		shell.Quote(queue))
}

// sampleQuery returns a DuckDB script that counts the records of a queue, and shows ten. The script reads
// objects like those of the newest window, because settings that have changed since then match no object yet.
func (c *Console) sampleQuery(cfg *config.Sink, queue *state.QueueConfig, newest sinkapi.Intent) string {
	at := sql.Location{Bucket: cfg.Bucket, Endpoint: cfg.Endpoint, Region: cfg.Region, PathStyle: cfg.UsesPathStyle()}
	if dir := c.localDir(cfg); dir != "" {
		at = sql.Location{Dir: dir}
	}
	layout := sql.QueueLayout{
		Prefix: cfg.Prefix,
		Tenant: cfg.Tenant.String(),
		Queue:  queue.Name,
		Format: cmp.Or(newest.Format, queue.SinkOptions().Format, cfg.Format),
		Align:  cmp.Or(newest.Align, cfg.Align),
	}

	secret, query, _ := strings.Cut(sql.SampleQuery(at, layout), "SELECT ")
	return fmt.Sprintf(`%s-- Only the objects with format=%q and align=%q. "queen lake ddl" covers all objects.
CREATE OR REPLACE TEMP VIEW queen_records AS SELECT %s;

SELECT count(*) FROM queen_records;
SELECT * FROM queen_records LIMIT 10;`, secret, layout.Format, layout.Align, strings.TrimSuffix(query, "\n  LIMIT 10;"))
}
