package console

import (
	"cmp"
	"fmt"

	"queen/internal/base/shell"
	"queen/internal/config"
	"queen/internal/lake/sql"
	"queen/stages/record"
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

// querySteps returns a shell command that saves the DuckDB view of a queue, and a script for DuckDB's prompt
// that counts the view's records and shows ten. Only the manifests say which formats, alignments and
// columns a queue has had, so SQL that is derived from the settings would miss records.
func (c *Console) querySteps(cfg *config.Sink, queue string) (command, script string) {
	const file = "views.sql"
	command = c.lakeCommand("ddl", cfg, queue) + " --for duckdb > " + file
	if c.localDir(cfg) != "" {
		return command, sql.SampleQuery(sql.Location{}, file, queue)
	}

	at := sql.Location{Bucket: cfg.Bucket, Endpoint: cfg.Endpoint, Region: cfg.Region, PathStyle: cfg.UsesPathStyle()}
	settings := fmt.Sprintf("QUEEN_S3_ENDPOINT=%s QUEEN_S3_REGION=%s QUEEN_S3_PATH_STYLE=%t \\\n"+
		"QUEEN_S3_ACCESS_KEY='<ACCESS_KEY>' QUEEN_S3_SECRET_KEY='<SECRET_KEY>' \\\n",
		shell.Quote(at.Endpoint), shell.Quote(at.Region), at.PathStyle)
	return settings + command, sql.SampleQuery(at, file, queue)
}
