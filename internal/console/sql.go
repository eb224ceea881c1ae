package console

import (
	"fmt"
	"strings"

	"queen/internal/config"
	"queen/internal/lake"
)

// sampleQuery returns a short DuckDB script that shows ten records of a queue. Unlike the views of
// `queen lake ddl`, the script lets DuckDB parse JSONL payloads, and assumes that the sink's format
// has never changed.
func sampleQuery(cfg *config.Sink, queue string) string {
	objects := quoteSQL(lake.QueueGlob(lake.QueueLayout{
		Bucket:      cfg.Bucket,
		Prefix:      cfg.Prefix,
		Tenant:      cfg.Tenant,
		Queue:       queue,
		Format:      cfg.Format,
		Compression: cfg.Codec(),
		Align:       cfg.Align,
	}))
	source := "read_parquet(" + objects + ")"
	if cfg.Format != "parquet" {
		source = "read_json(" + objects + ",\n" +
			`  columns = {partition: 'VARCHAR', "offset": 'BIGINT', ts: 'TIMESTAMPTZ', payload: 'JSON'})`
	}
	return duckDBSecret(cfg) + `SELECT partition, "offset", ts, payload` + "\nFROM " + source + "\nLIMIT 10;"
}

// duckDBSecret returns the statement that tells DuckDB where the bucket is. The credentials in the
// statement are placeholders.
func duckDBSecret(cfg *config.Sink) string {
	scheme, host, _ := strings.Cut(strings.TrimSuffix(cfg.Endpoint, "/"), "://")
	style := "vhost"
	if cfg.PathStyle {
		style = "path"
	}
	return fmt.Sprintf("CREATE OR REPLACE SECRET queen (TYPE s3, KEY_ID 'your-access-key', SECRET 'your-secret-key',\n"+
		"  ENDPOINT %s, REGION %s, URL_STYLE '%s', USE_SSL %t);\n\n",
		quoteSQL(host), quoteSQL(cfg.Region), style, scheme == "https")
}

func quoteSQL(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
