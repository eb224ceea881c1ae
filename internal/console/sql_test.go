package console

import (
	"strings"
	"testing"

	"queen/internal/config"
	"queen/stages/record"
)

// The tests in test/console run the steps.
func TestQueryStepsFindTheLake(t *testing.T) {
	for name, c := range map[string]struct {
		dir    string
		tenant record.TenantID
		want   []string
	}{
		"a bucket": {tenant: record.DefaultTenant, want: []string{
			"QUEEN_S3_ENDPOINT=http://store:9000 ", "QUEEN_S3_SECRET_KEY='<SECRET_KEY>'", "ddl s3://lake ",
			"SECRET '<SECRET_KEY>'", "ENDPOINT 'store:9000', USE_SSL false, URL_STYLE 'path'",
		}},
		"a directory": {dir: "/Jo's [old]", tenant: record.DefaultTenant, want: []string{`ddl '/Jo'\''s [old]' `}},
		"the bucket of another tenant": {dir: "/dev", tenant: record.TenantID{0xac}, want: []string{
			"ddl s3://lake --prefix queen --tenant ac000000-0000-0000-0000-000000000000 ",
		}},
	} {
		cfg := &config.Sink{
			Tenant: c.tenant, Endpoint: "http://store:9000", PathStyle: true, Bucket: "lake", Prefix: "queen",
		}
		console := &Console{lakeDir: c.dir}

		command, script := console.querySteps(cfg, "it's*")
		for _, want := range append(c.want, `count(*) FROM "it_s_"`) {
			if !strings.Contains(command+script, want) {
				t.Errorf("%s: the steps lack %s:\n%s\n%s", name, want, command, script)
			}
		}
		isBucket := strings.Contains(command, "s3://")
		if strings.Contains(command, "SECRET") != isBucket || strings.Contains(script, "SECRET") != isBucket {
			t.Errorf("%s: only a bucket needs a secret:\n%s\n%s", name, command, script)
		}
	}
}
