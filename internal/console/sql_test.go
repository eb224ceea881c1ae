package console

import (
	"strings"
	"testing"

	"queen/broker/state"
	"queen/internal/config"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// The tests in test/console run the query in DuckDB.
func TestQueryFindsTheObjects(t *testing.T) {
	own := "/queen/tenant=" + record.DefaultTenant.String() + "/queue=it%27s%2A"
	for name, c := range map[string]struct {
		dir    string
		tenant record.TenantID
		newest sinkapi.Intent
		want   []string
	}{
		"a bucket": {tenant: record.DefaultTenant, want: []string{
			"SECRET '<SECRET_KEY>'", "ENDPOINT 'store:9000', USE_SSL false, URL_STYLE 'path'",
			"read_parquet('s3://lake" + own + "/dt=*/hour=*/w-*.parquet'",
		}},
		"a directory": {dir: "/Jo's [old]", tenant: record.DefaultTenant, want: []string{
			"read_parquet('/Jo''s [[]old]" + own,
		}},
		"the bucket of another tenant": {dir: "/dev", tenant: record.TenantID{0xac}, want: []string{
			"'s3://lake/queen/tenant=ac000000-0000-0000-0000-000000000000/",
		}},
		"settings without an object yet": {
			tenant: record.DefaultTenant, newest: sinkapi.Intent{Format: "jsonl", Align: "day"},
			want: []string{"read_csv('s3://lake" + own + "/dt=*/w-*'"},
		},
	} {
		cfg := &config.Sink{
			Tenant: c.tenant, Endpoint: "http://store:9000", PathStyle: true, Bucket: "lake", Prefix: "queen",
			Format: "parquet", Align: "hour",
		}
		console := &Console{lakeDir: c.dir}

		sql := console.sampleQuery(cfg, &state.QueueConfig{Name: "it's*"}, c.newest)
		for _, want := range c.want {
			if !strings.Contains(sql, want) {
				t.Errorf("%s: the query lacks %s:\n%s", name, want, sql)
			}
		}
		if strings.Contains(sql, "SECRET") != strings.Contains(sql, "s3://") {
			t.Errorf("%s: only a bucket needs a secret:\n%s", name, sql)
		}
	}
}
