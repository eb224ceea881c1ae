package main

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"queen/internal/controlplane"
)

// startProxy starts a broker with its proxy, and returns a shell that has the control-plane token.
// The shell sends all commands to the proxy, not only "queen tenant".
func startProxy(t *testing.T) shell {
	t.Helper()
	const token = "QUEEN_PROXY_CP_TOKEN=0123456789abcdef0123456789abcdef"
	_, p := startBroker(t, token, "QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0", "QUEEN_S3_EMBEDDED=true",
		"QUEEN_PROXY_SHARED_HOSTS=127.0.0.1", "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32))
	pattern := regexp.MustCompile(`the proxy is on.* url=(\S+)`)
	for {
		line, err := p.stderr.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		if m := pattern.FindStringSubmatch(line); m != nil {
			return shell{t: t, env: []string{token, "QUEEN_PROXY=" + m[1], "QUEEN_BROKER=" + m[1]}}
		}
	}
}

func TestTenantsKeysStatusesAndQuotas(t *testing.T) {
	t.Parallel()
	sh := startProxy(t)
	key, stderr := sh.run(exitOK, "", "tenant provision acme")
	if !regexp.MustCompile(`^qk_\S+\n$`).MatchString(key) || strings.Contains(stderr, "qk_") {
		t.Fatalf("stdout: %q, stderr: %q", key, stderr)
	}
	acme := sh.with("QUEEN_TOKEN=" + key)
	acme.run(exitOK, "1", "push orders")
	sh.expect(exitOK, "tenant provision staging --account acme", "created tenant staging in account acme")
	sh.expect(exitFailed, "tenant describe typo", `tenant "typo" does not exist`)
	sh.expect(exitFailed, "tenant list --token-file "+writeFile(t, "wrong"), "bad control-plane token: check the token")

	var reader controlplane.CreatedKey
	stdout, _ := sh.run(exitOK, "", "tenant keys create acme --name audit --scopes read --json")
	if err := json.Unmarshal([]byte(stdout), &reader); err != nil {
		t.Fatal(err)
	}
	sh.with("QUEEN_TOKEN="+reader.APIKey).expectPayloads("orders", "1\n")
	sh.expect(exitOK, "tenant keys list acme", reader.ID+" audit read")
	sh.expect(exitFailed, "tenant keys revoke staging --yes "+reader.ID, "has no key with this ID")
	sh.expect(exitOK, "tenant keys revoke acme --yes "+reader.ID, "revoked key")
	sh.with("QUEEN_TOKEN="+reader.APIKey).expect(exitFailed, "tail orders", "401")

	sh.expect(exitOK, "tenant quotas acme stored_bytes=1000000 requests_per_second=5000")
	sh.expect(exitOK, "tenant quotas acme requests_per_second=", "1000000 requests_per_second", "none bytes_per_second")
	sh.expect(exitOK, "tenant status acme suspended", "tenant acme is suspended")
	acme.expect(exitFailed, "tail orders", "403")
	sh.expect(exitOK, "tenant list", "acme acme suspended", "staging acme active")

	sh.expect(exitFailed, "tenant delete-account acme --yes", "account acme is active: first run")
	sh.expect(exitOK, "tenant status acme deleting --account", "account acme is deleting")
	sh.expect(exitOK, "tenant describe acme", "deleting because of account acme", "Records: 1")
	sh.expect(exitUsage, "tenant delete-account acme", "all data of its tenants (acme, staging)")
	sh.expect(exitOK, "tenant delete-account acme --yes", "deleted account acme and 2 tenants")
	sh.expect(exitOK, "tenant list", "no tenants")
}

func TestTenantSinkKeepsItsOtherSettingsAndHidesItsSecret(t *testing.T) {
	t.Parallel()
	sh := startProxy(t)
	sh.run(exitOK, "", "tenant provision acme")
	const create = "tenant sink set acme endpoint=http://127.0.0.1:1 region=r bucket=lake queues=* accessKey=key " +
		"maxWindowMs=5000 format=parquet enabled=false"

	for _, c := range []struct {
		code       int
		line, want string
	}{
		{exitFailed, "tenant sink show acme", `tenant "acme" has no sink`},
		{exitUsage, create, "add --secret-key-file"},
		{exitUsage, create + " secretKey=hunter2", "pass the secret key with --secret-key-file"},
		{exitUsage, create + " hunter2", "setting 9 is not SETTING=VALUE"},
		{exitOK, create + " --secret-key-file - --json", `"secretKeySet": true`},
		{exitUsage, "tenant sink set acme accessKey=new", "add --secret-key-file"},
		{exitOK, "tenant sink set acme region=s format=", "accessKey key bucket lake enabled false " +
			"endpoint http://127.0.0.1:1 maxWindowMs 5000 queues * region s"},
		{exitOK, "tenant sink delete acme --yes", "deleted the sink"},
		{exitFailed, "tenant sink delete acme --yes", "has no sink"},
	} {
		stdout, stderr := sh.run(c.code, "hunter2\n", c.line)
		got := strings.Join(strings.Fields(stdout+stderr), " ")
		if !strings.Contains(got, c.want) || strings.Contains(got, "hunter2") {
			t.Errorf("queen %s: %s", c.line, got)
		}
	}
}
