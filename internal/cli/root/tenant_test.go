package root_test

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// startProxy starts a broker with its proxy, and returns a shell that has the control-plane token.
// The shell sends all commands to the proxy, not only "queen tenant".
func startProxy(t *testing.T) clitest.Shell {
	t.Helper()
	proxy, _ := startProxyAndBroker(t)
	return proxy
}

// startProxyAndBroker is like startProxy, and also returns a shell for the broker's own port.
func startProxyAndBroker(t *testing.T, env ...string) (proxy, broker clitest.Shell) {
	t.Helper()
	const token = "QUEEN_PROXY_CP_TOKEN=0123456789abcdef0123456789abcdef"
	env = append(env, token, "QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0", "QUEEN_S3_EMBEDDED=true",
		"QUEEN_PROXY_SHARED_HOSTS=127.0.0.1", "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32))
	broker, p := clitest.StartBroker(t, env...)
	pattern := regexp.MustCompile(`the proxy is on.* url=(\S+)`)
	for {
		line, err := p.Stderr.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		if m := pattern.FindStringSubmatch(line); m != nil {
			return clitest.Shell{T: t, Env: []string{token, "QUEEN_PROXY=" + m[1], "QUEEN_BROKER=" + m[1]}}, broker
		}
	}
}

func TestTenantsKeysStatusesAndQuotas(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh := startProxy(t)
	key, stderr := sh.Run(cli.ExitOK, "", "tenant provision acme")
	if !regexp.MustCompile(`^qk_\S+\n$`).MatchString(key) || strings.Contains(stderr, "qk_") {
		t.Fatalf("stdout: %q, stderr: %q", key, stderr)
	}
	acme := sh.With("QUEEN_TOKEN=" + key)
	acme.Run(cli.ExitOK, "1", "push orders")
	sh.Expect(cli.ExitOK, "tenant provision staging --account acme", "created tenant staging in account acme")
	sh.Expect(cli.ExitFailed, "tenant describe typo", `tenant "typo" does not exist`)
	sh.Expect(cli.ExitFailed, "tenant list --token-file "+clitest.WriteFile(t, "wrong"),
		"bad control-plane token: check the token")

	var reader protocol.CreatedKey
	stdout, _ := sh.Run(cli.ExitOK, "", "tenant keys create acme --name audit --scopes read --json")
	if err := json.Unmarshal([]byte(stdout), &reader); err != nil {
		t.Fatal(err)
	}
	sh.With("QUEEN_TOKEN="+reader.APIKey).ExpectPayloads("orders", "1\n")
	sh.Expect(cli.ExitOK, "tenant keys list acme", reader.ID+" audit read")
	sh.Expect(cli.ExitFailed, "tenant keys revoke staging --yes "+reader.ID, "has no key with this ID")
	sh.Expect(cli.ExitOK, "tenant keys revoke acme --yes "+reader.ID, "revoked key")
	sh.With("QUEEN_TOKEN="+reader.APIKey).Expect(cli.ExitFailed, "tail orders", "401")

	sh.Expect(cli.ExitOK, "tenant quotas acme stored_bytes=1000000 requests_per_second=5000")
	sh.Expect(cli.ExitOK, "tenant quotas acme requests_per_second=", "1000000 requests_per_second",
		"none bytes_per_second")
	sh.Expect(cli.ExitOK, "tenant status acme suspended", "tenant acme is suspended")
	acme.Expect(cli.ExitFailed, "tail orders", "403")
	sh.Expect(cli.ExitOK, "tenant list", "acme acme suspended", "staging acme active")

	sh.Expect(cli.ExitFailed, "tenant delete-account acme --yes", "account acme is active: first run")
	sh.Expect(cli.ExitOK, "tenant status acme deleting --account", "account acme is deleting")
	sh.Expect(cli.ExitOK, "tenant describe acme", "deleting because of account acme", "Records: 1")
	sh.Expect(cli.ExitUsage, "tenant delete-account acme", "all data of its tenants (acme, staging)")
	sh.Expect(cli.ExitOK, "tenant delete-account acme --yes", "deleted account acme and 2 tenants")
	sh.Expect(cli.ExitOK, "tenant list", "no tenants")
}

func TestDeleteAccountRefusesUntilItsAdviceHasSavedTheRecords(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	store, bucket := clitest.StartBucket(t)
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	sh, _ := startProxyAndBroker(t, "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=10")
	tenants := map[string]clitest.Shell{}
	for _, name := range []string{"eu", "us"} {
		key, _ := sh.Run(cli.ExitOK, "", "tenant provision "+name+" --account acme")
		tenants[name] = sh.With("QUEEN_TOKEN=" + key)
		sh.Run(cli.ExitOK, "hunter2", "tenant sink set "+name+" --secret-key-file - endpoint="+endpoint+
			" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key enabled=false")
		tenants[name].Run(cli.ExitOK, clitest.Numbers(0, 10), "push orders -")
		sh.Expect(cli.ExitOK, "tenant status "+name+" suspended")
	}

	const remove = "tenant delete-account acme --yes"
	sh.Expect(cli.ExitOK, "tenant status acme deleting --account")
	sh.Expect(cli.ExitFailed, remove, "nothing was deleted", "do the same for", "--abandon")
	for range tenants { // this operator overlooks the second tenant
		_, refusal := sh.Run(cli.ExitFailed, "", remove)
		tenant, named := tenants[clitest.Between(refusal, "an API key of ", ";")]
		if !named {
			t.Fatalf("the refusal names no tenant: %s", refusal)
		}
		for _, command := range regexp.MustCompile("`queen ([^`]+)`").FindAllStringSubmatch(refusal, -1) {
			tenant.Expect(cli.ExitOK, command[1])
		}
		tenant.Run(cli.ExitFailed, "1", "push orders")
		sh.Expect(cli.ExitOK, "tenant status acme deleting --account")
	}
	sh.Expect(cli.ExitOK, remove, "deleted account acme and 2 tenants")
	if records := countMirrored(store); records != 20 {
		t.Errorf("%d of 20 records are in the bucket", records)
	}
}

// countMirrored adds up the records in the manifests of a bucket.
func countMirrored(store *fakes3.Server) (records int) {
	for _, key := range store.Keys() {
		var manifest struct{ Records int }
		if data, _ := store.Object(key); strings.Contains(key, "/windows/") && json.Unmarshal(data, &manifest) == nil {
			records += manifest.Records
		}
	}
	return records
}

func TestDeleteAccountRefusesForAPausedQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	_, bucket := clitest.StartBucket(t)
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	sh, _ := startProxyAndBroker(t, "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=10")
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision acme")
	tenant := sh.With("QUEEN_TOKEN=" + key)
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set acme --secret-key-file - endpoint="+endpoint+
		" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key")
	tenant.Run(cli.ExitOK, "1", "push orders")
	tenant.Expect(cli.ExitOK, "sink flush")
	tenant.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	tenant.Run(cli.ExitOK, "2", "push orders")

	const remove = "tenant delete-account acme --yes"
	sh.Expect(cli.ExitOK, "tenant status acme deleting --account")
	sh.Expect(cli.ExitFailed, remove, "nothing was deleted", "queue configure orders sinkEnabled=true")

	sh.Expect(cli.ExitOK, "tenant status acme push_blocked")
	sh.Expect(cli.ExitOK, "tenant status acme grace --account")
	tenant.Expect(cli.ExitOK, "queue configure orders sinkEnabled=true")
	tenant.Expect(cli.ExitOK, "sink flush")
	sh.Expect(cli.ExitOK, "tenant status acme deleting --account")
	sh.Expect(cli.ExitOK, remove, "deleted account acme")
}

func TestDeleteAccountRefusesForAPausedQueueThatTheSinkHasNotBegun(t *testing.T) {
	t.Parallel()
	_, bucket := clitest.StartBucket(t)
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	sh, _ := startProxyAndBroker(t)
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision acme")
	tenant := sh.With("QUEEN_TOKEN=" + key)
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set acme --secret-key-file - enabled=false endpoint="+endpoint+
		" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key")
	tenant.Run(cli.ExitOK, "1", "push orders")
	tenant.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")

	sh.Expect(cli.ExitOK, "tenant status acme deleting --account")
	sh.Expect(cli.ExitFailed, "tenant delete-account acme --yes", "nothing was deleted", "configure orders")
	sh.Expect(cli.ExitOK, "tenant delete-account acme --yes --abandon", "deleted account acme")
}

func TestDeleteAccountAbandonsRecordsOnRequest(t *testing.T) {
	t.Parallel()
	sh := startProxy(t)
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision acme")
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set acme --secret-key-file - endpoint=http://127.0.0.1:1 region=r "+
		"bucket=lake queues=* accessKey=key enabled=false")
	sh.With("QUEEN_TOKEN="+key).Run(cli.ExitOK, "1", "push orders")
	sh.Expect(cli.ExitOK, "tenant status acme deleting --account")
	sh.Expect(cli.ExitFailed, "tenant delete-account acme --yes", "the lake lacks records")
	sh.Expect(cli.ExitOK, "tenant delete-account acme --yes --abandon", "deleted account acme")
}

func TestTenantSinkDeleteRefusesUntilItsAdviceHasSavedTheRecords(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	store, bucket := clitest.StartBucket(t)
	endpoint := clitest.Between(strings.Join(bucket, " "), "QUEEN_S3_ENDPOINT=", " ")
	sh, _ := startProxyAndBroker(t, "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=10")
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision eu --account acme")
	tenant := sh.With("QUEEN_TOKEN=" + key)
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set eu --secret-key-file - endpoint="+endpoint+
		" region=us-east-1 pathStyle=true bucket=lake queues=* accessKey=key enabled=false")
	tenant.Run(cli.ExitOK, clitest.Numbers(0, 20), "push orders -")
	tenant.Expect(cli.ExitOK, "queue configure orders sinkEnabled=false")
	sh.Expect(cli.ExitOK, "tenant status eu suspended")
	sh.Expect(cli.ExitOK, "tenant status acme deleting --account")

	const remove = "tenant sink delete eu --yes"
	_, refusal := sh.Run(cli.ExitFailed, "", remove)
	for _, command := range regexp.MustCompile("`queen ([^`]+)`").FindAllStringSubmatch(refusal, -1) {
		tenant.Expect(cli.ExitOK, command[1])
	}
	if stdout, _ := sh.Run(cli.ExitOK, "", remove); strings.Contains(stdout, "warning") {
		t.Error(stdout)
	}
	if records := countMirrored(store); records != 20 {
		t.Errorf("%d of 20 records are in the bucket", records)
	}
}

func TestTenantSinkDeleteAbandonsRecordsOnRequest(t *testing.T) {
	t.Parallel()
	sh := startProxy(t)
	key, _ := sh.Run(cli.ExitOK, "", "tenant provision acme")
	sh.Run(cli.ExitOK, "hunter2", "tenant sink set acme --secret-key-file - endpoint=http://127.0.0.1:1 region=r "+
		"bucket=lake queues=* accessKey=key enabled=false")
	sh.With("QUEEN_TOKEN="+key).Run(cli.ExitOK, "1", "push orders")
	sh.Expect(cli.ExitFailed, "tenant sink set acme queues=other", "the lake lacks records", "--abandon")
	sh.Expect(cli.ExitFailed, "tenant sink delete acme --yes", "the lake lacks records", "--abandon")
	sh.Expect(cli.ExitOK, "tenant sink delete acme --yes --abandon", "deleted the sink", "the lake lacks records")
}

func TestTenantSinkKeepsItsOtherSettingsAndHidesItsSecret(t *testing.T) {
	t.Parallel()
	sh := startProxy(t)
	sh.Run(cli.ExitOK, "", "tenant provision acme")
	const create = "tenant sink set acme endpoint=http://127.0.0.1:1 region=r bucket=lake queues=* accessKey=key " +
		"maxWindowMs=5000 format=parquet enabled=false"

	for _, c := range []struct {
		code       int
		line, want string
	}{
		{cli.ExitFailed, "tenant sink show acme", `tenant "acme" has no sink`},
		{cli.ExitUsage, create, "add --secret-key-file"},
		{cli.ExitUsage, create + " secretKey=hunter2", "pass the secret key with --secret-key-file"},
		{cli.ExitUsage, create + " hunter2", "setting 9 is not SETTING=VALUE"},
		{cli.ExitOK, create + " --secret-key-file - --json", `"secretKeySet": true`},
		{cli.ExitUsage, "tenant sink set acme accessKey=new", "add --secret-key-file"},
		{cli.ExitOK, "tenant sink set acme region=s format=", "accessKey key bucket lake enabled false " +
			"endpoint http://127.0.0.1:1 maxWindowMs 5000 queues * region s"},
		{cli.ExitOK, "tenant sink delete acme --yes", "deleted the sink"},
		{cli.ExitFailed, "tenant sink delete acme --yes", "has no sink"},
	} {
		stdout, stderr := sh.Run(c.code, "hunter2\n", c.line)
		got := strings.Join(strings.Fields(stdout+stderr), " ")
		if !strings.Contains(got, c.want) || strings.Contains(got, "hunter2") {
			t.Errorf("queen %s: %s", c.line, got)
		}
	}
}
