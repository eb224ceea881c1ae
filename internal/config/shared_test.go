package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func sharedValuesOf(t *testing.T, overrides ...string) []SharedValue {
	t.Helper()
	c, err := FromEnv(sinkEnv(append(overrides, "QUEEN_RAFT_LISTEN=a:1", "QUEEN_RAFT_TOKEN=hunter2-token",
		"JWT_ENABLED=true", "JWT_SECRET=hunter2-jwt", "QUEEN_PROXY_EMBEDDED=true")...))
	if err != nil {
		t.Fatal(err)
	}
	return c.SharedValues()
}

func TestSharedValuesDifferOnlyIfTheEffectDoes(t *testing.T) {
	for _, c := range []struct{ a, b, want string }{
		{a: "QUEEN_S3_FORMAT=parquet", want: "QUEEN_S3_FORMAT=parquet"},
		{a: "QUEEN_S3_SSE=kms", want: "QUEEN_S3_SSE=aws:kms"},
		{a: "QUEEN_S3_STORAGE_CLASS=onezone_ia", want: "QUEEN_S3_STORAGE_CLASS=ONEZONE_IA"},
		{a: "QUEEN_S3_ACL=private", want: "QUEEN_S3_ACL=private"},
		{a: "QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012", want: "QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012"},
		{a: "QUEEN_S3_TARGET_MB=64", want: "QUEEN_S3_TARGET_MB=64"},
		{a: "QUEEN_MAX_CLOCK_JUMP_DAYS=2", want: "QUEEN_MAX_CLOCK_JUMP_DAYS=2"},
		{a: "QUEEN_S3_QUEUES=b,a*,!ab", b: "QUEEN_S3_QUEUES=b,a*", want: "QUEEN_S3_QUEUES=!ab,a*,b"},
		{a: "QUEEN_S3_QUEUES=*", want: "QUEEN_S3_QUEUES=*"},
		{a: "JWT_SECRET=other", want: "JWT_SECRET=***"},
		{a: "QUEEN_PROXY_CP_TOKEN=t", want: "QUEEN_PROXY_CP_TOKEN=***"},
		{a: "QUEEN_ENCRYPTION_KEY=" + encryptionKey, want: "QUEEN_ENCRYPTION_KEY=*** QUEEN_S3_WAIT_FOR_ROSTER=true"},
		{a: "JWT_JWKS_URL=https://a:b@h/", b: "JWT_JWKS_URL=https://a:c@h/", want: "JWT_JWKS_URL=https://***@h/"},

		{a: "QUEEN_S3_FORMAT=NDJSON QUEEN_S3_TARGET_MB=0128 QUEEN_S3_PREFIX=/queen/ QUEEN_S3_ICEBERG=off"},
		{a: "QUEEN_S3_QUEUES=b,!ab,c*,a*,b", b: "QUEEN_S3_QUEUES=a*,b,c*,!ab"},
		{a: "JWT_SKIP_PATHS=/,/metrics,/metrics/prometheus,/health"},
		{a: "QUEEN_PROXY_S3_ALLOW=S3.example,10.0.0.1", b: "QUEEN_PROXY_S3_ALLOW=10.0.0.1/32,s3.example"},
		{a: "QUEEN_ENCRYPTION_KEY=" + encryptionKey, b: "QUEEN_ENCRYPTION_KEY=" + strings.ToUpper(encryptionKey)},
		{a: "PORT=1 QUEEN_RAFT_NODE_ID=2 QUEEN_S3_ACCESS_KEY=k QUEEN_S3_SECRET_KEY=s QUEEN_S3_MEMORY_MB=9"},
		{a: "QUEEN_S3_ROLE_ARN=" + testRole + " QUEEN_S3_EXTERNAL_ID=id"},
		{b: "QUEEN_S3_START=latest"}, // what a node of the previous release reports without the variable
		{a: "QUEEN_S3_START=earliest", b: "QUEEN_S3_START=latest", want: "QUEEN_S3_START=earliest"},
		{a: "DEFAULT_SUBSCRIPTION_MODE=new", want: "DEFAULT_SUBSCRIPTION_MODE=new"},
		{a: "QUEEN_S3_EMBEDDED=false QUEEN_S3_FORMAT=parquet"},
		{a: "JWT_ENABLED=false JWT_ISSUER=x", want: "JWT_ENABLED=false"},
		{a: "QUEEN_PROXY_EMBEDDED=false QUEEN_PROXY_CP_TOKEN=t", want: "QUEEN_PROXY_EMBEDDED=false"},
	} {
		others := sharedValuesOf(t, strings.Fields(c.b)...)
		var got []string
		for _, v := range sharedValuesOf(t, strings.Fields(c.a)...) {
			if !slices.Contains(others, v) {
				got = append(got, v.Name+"="+v.Text)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s against %q differs in %q, want %q", c.a, c.b, got, c.want)
		}
	}
}

func TestSharedValuesRevealNoSecret(t *testing.T) {
	secrets := []string{
		"QUEEN_ENCRYPTION_KEY=" + encryptionKey, "QUEEN_PROXY_CP_TOKEN=hunter2", "JWT_JWKS_URL=https://h/?key=hunter2",
	}
	values := sharedValuesOf(t, secrets...)
	if text := fmt.Sprint(values); strings.Contains(text, "hunter2") || strings.Contains(text, encryptionKey[:16]) {
		t.Errorf("a secret is in %s", text)
	}
	for i, v := range sharedValuesOf(t, append(secrets, "QUEEN_RAFT_TOKEN=other")...) {
		if v.Digest != "" && v.Digest == values[i].Digest {
			t.Errorf("the digest of %s does not depend on the token", v.Name)
		}
	}
}

func TestRegularExpressionIsRefusedUnlessItIsStored(t *testing.T) {
	const want = "has the regular expression `.*`, but `*` is the only wildcard: write `*`"
	if _, err := FromEnv(sinkEnv("QUEEN_S3_QUEUES=.*")); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("in the environment: %v", err)
	}
	document := []byte(`{` + tenantFields + `,"queues":[".*"]}`)
	if err := CheckTenantQueues(document); err == nil || !strings.HasPrefix(err.Error(), "queues=.* "+want) {
		t.Errorf("in new settings of a tenant: %v", err)
	}
	if sink, err := (Sink{}).ForTenant(otherTenant, document, "hidden"); err != nil || sink.Patterns[0] != ".*" {
		t.Errorf("in stored settings of a tenant: %+v, %v", sink, err)
	}
}
