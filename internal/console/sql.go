package console

import (
	"fmt"
	"strings"

	"queen/internal/config"
	"queen/internal/lake"
)

// queryScripts returns, for each engine, the SQL that defines a queue's view and queries it. DuckDB
// comes first.
func queryScripts(cfg *config.Sink, queue string) []SQL {
	layout := lake.QueueLayout{
		Location:    lake.Location{Bucket: cfg.Bucket, Endpoint: cfg.Endpoint, Region: cfg.Region},
		Prefix:      cfg.Prefix,
		Tenant:      cfg.Tenant,
		Queue:       queue,
		Format:      cfg.Format,
		Compression: cfg.Codec(),
		Align:       cfg.Align,
	}
	script := func(engine, setup, quote string) SQL {
		name, statements := lake.QueueDDL(strings.ToLower(engine), layout)
		query := "SELECT * FROM " + quote + name + quote + " LIMIT 10;"
		return SQL{Engine: engine, Text: setup + statements + "\n" + query}
	}
	return []SQL{
		script("DuckDB", duckDBSecret(cfg), `"`),
		script("ClickHouse", "", `"`),
		script("Spark", "", "`"),
		script("Trino", "", `"`),
		script("Athena", "", `"`),
	}
}

// duckDBSecret returns the statement that tells DuckDB where the bucket is, without the keys.
func duckDBSecret(cfg *config.Sink) string {
	scheme, host, _ := strings.Cut(strings.TrimSuffix(cfg.Endpoint, "/"), "://")
	style := "vhost"
	if cfg.PathStyle {
		style = "path"
	}
	escape := strings.NewReplacer("'", "''").Replace
	return fmt.Sprintf("CREATE OR REPLACE SECRET queen (TYPE s3, KEY_ID 'your-access-key', SECRET 'your-secret-key',\n"+
		"  ENDPOINT '%s', REGION '%s', URL_STYLE '%s', USE_SSL %t);\n\n",
		escape(host), escape(cfg.Region), style, scheme == "https")
}
