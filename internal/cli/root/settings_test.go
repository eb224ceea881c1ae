package root_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// The bucket accepts only the role, so a command that ignored the role would fail.
func TestCommandsAssumeTheRoleAndExpectTheOwner(t *testing.T) {
	t.Parallel()
	const role = "arn:aws:iam::123456789012:role/writer"
	store, bucket := clitest.StartBucket(t)
	store.SetRole(fakes3.Role{ARN: role, ExternalID: "hunter3", Caller: "key"})
	i := slices.IndexFunc(bucket, func(v string) bool { return strings.HasPrefix(v, "QUEEN_S3_ENDPOINT=") })
	sh := clitest.Shell{T: t,
		Env: bucket}.With(strings.Replace(bucket[i], "QUEEN_S3_ENDPOINT", "AWS_ENDPOINT_URL_STS", 1),
		"QUEEN_S3_ROLE_ARN="+role, "QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012", "QUEEN_RAFT_DIR="+t.TempDir())
	sh.With("QUEEN_S3_EXTERNAL_ID=wrong").Expect(cli.ExitFailed, "check",
		"FAILED bucket cannot assume role "+role+": STS: 403 AccessDenied", "QUEEN_S3_EXTERNAL_ID")
	sh = sh.With("QUEEN_S3_EXTERNAL_ID_FILE=" + clitest.WriteFile(t, "hunter3\n"))
	sh.Expect(cli.ExitOK, "check", "ok bucket")
	sh.Expect(cli.ExitOK, "lake ls")
	for _, r := range store.Requests() {
		if r.Header.Get("X-Amz-Expected-Bucket-Owner") != "123456789012" {
			t.Errorf("%s %s has no expected owner", r.Op, r.Key)
		}
	}
}

func TestCheckNeedsAKeyOfTheIdentityProvider(t *testing.T) {
	t.Parallel()
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"kid":"k","kty":"OKP","crv":"Ed25519","x":%q}]}`, strings.Repeat("A", 43))
	}))
	defer provider.Close()
	sh := clitest.Shell{T: t, Env: []string{
		"QUEEN_RAFT_DIR=" + t.TempDir(), "JWT_ENABLED=true", "JWT_AUDIENCE=queen", "JWT_ALGORITHM=EdDSA",
		"JWT_JWKS_URL=" + provider.URL,
	}}

	sh.Expect(cli.ExitOK, "check", "ok identity provider")
	sh.With("JWT_ALGORITHM=ES256").Expect(cli.ExitFailed, "check", "FAILED identity provider", `key "k" is for EdDSA`)
	sh.With("JWT_JWKS_URL=http://127.0.0.1:1").Expect(cli.ExitFailed, "check", "JWT_JWKS_URL", "connection refused")

	private := httptest.NewTLSServer(provider.Config.Handler)
	defer private.Close()
	sh.With("JWT_JWKS_URL="+private.URL).Expect(cli.ExitFailed, "check", "set SSL_CERT_FILE", "would get 503")
}

func TestCheck(t *testing.T) {
	t.Parallel()
	store, env := clitest.StartBucket(t)
	dir := filepath.Join(t.TempDir(), "data")
	sh := clitest.Shell{T: t, Env: append(env, "QUEEN_RAFT_DIR="+dir)}
	sh.With("QUEEN_S3_FROMAT=x").Expect(cli.ExitOK, "check", "ok bucket s3://lake/queen/",
		"did you mean QUEEN_S3_FORMAT")
	if _, err := os.Stat(dir); err == nil || !slices.Equal(store.Keys(), []string{"queen/_queen/probe"}) {
		t.Errorf("the check left something else than its object behind: %v %v", err, store.Keys())
	}

	sh.With("PORT=x").Expect(cli.ExitConfig, "check --json", `"ok": false`, "PORT=x")
	sh.With("QUEEN_S3_SECRET_KEY=wrong").Expect(cli.ExitFailed, "check", "FAILED bucket", "the secret key is wrong")
	sh.With("QUEEN_S3_ENDPOINT=http://127.0.0.1:1").Expect(cli.ExitFailed, "check", "connection refused")
	sh.With("QUEEN_RAFT_DIR="+clitest.WriteFile(t, "")).Expect(cli.ExitFailed, "check", "FAILED data directory")
	sh.With("QUEEN_DISK_RESERVE_MB=2000000000").Expect(cli.ExitFailed, "check", "FAILED data directory", "MiB free")
	clitest.Shell{T: t}.Expect(cli.ExitConfig, "lake ls s3://lake", "QUEEN_S3_ENDPOINT is not set",
		"QUEEN_S3_REGION is not set")
	sh.With("QUEEN_TLS_CERT=/no/cert", "QUEEN_TLS_KEY=/no/key").Expect(cli.ExitFailed, "check", "FAILED TLS")

	clitest.Shell{T: t, Env: []string{"PORT=8080"}}.Expect(cli.ExitConfig, "check", "none of the broker's settings")
	clitest.Shell{T: t}.Expect(cli.ExitConfig, "check",
		"FAILED settings this environment has none of the broker's settings")
	sh.With("QUEEN_S3_EMBEDDED=", "QUEEN_S3_FORMAT=csv").Expect(cli.ExitConfig, "check",
		"FAILED settings QUEEN_S3_EMBEDDED is not set", "FAILED settings QUEEN_S3_FORMAT=csv", "ok bucket")
	sh.With("QUEEN_S3_EMBEDDED=false").Expect(cli.ExitOK, "check", "warning settings ignoring QUEEN_S3_QUEUES and")
	sh.With("QUEEN_S3_BUCKET=", "QUEEN_S3_BUKET=lake", "QUEEN_TLS_CERT=/no/cert", "QUEEN_TLS_KEY=/no/key").
		Expect(cli.ExitConfig, "check", "did you mean QUEEN_S3_BUCKET", "ok data directory", "FAILED TLS",
			"skipped bucket")
	clitest.Shell{T: t, Env: []string{"QUEEN_RAFT_DIR=" + dir}}.Expect(cli.ExitOK, "check",
		"skipped bucket the sink is off")

	sh.Expect(cli.ExitOK, "lake stats s3://lake", "the lake is empty")
	sh.Expect(cli.ExitOK, "lake ls s3://lake --json", `"empty": true`)
	sh.Expect(cli.ExitFailed, "lake verify s3://lake", "the lake is empty", "nothing was verified")
}

func TestCheckFailsIfTheEndpointSelectsABucket(t *testing.T) {
	t.Parallel()
	store, env := clitest.StartBucket(t)
	store.Script(fakes3.Rule{Op: "list", Status: 404, Code: "NoSuchKey"})
	sh := clitest.Shell{T: t, Env: append(env, "QUEEN_RAFT_DIR="+t.TempDir())}
	sh.Expect(cli.ExitFailed, "check", "FAILED bucket", "directory lake/", "QUEEN_S3_ENDPOINT")
}

func TestCheckWarnsOfASchemaRegistryThatFails(t *testing.T) {
	t.Parallel()
	mux := http.NewServeMux()
	mux.HandleFunc("/schemas/types", func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, `["AVRO"]`)
	})
	registry := httptest.NewServer(mux)
	defer registry.Close()

	const prefix, warning = "QUEEN_KAFKA_SCHEMA_REGISTRY_", "warning schema registry"
	sh := clitest.Shell{T: t}.With("QUEEN_RAFT_DIR="+t.TempDir(), "QUEEN_KAFKA_PORT=9092",
		"QUEEN_KAFKA_DECODE_TOPICS=*",
		prefix+"URL="+registry.URL, prefix+"USER=ada", prefix+"PASSWORD=right")

	sh.Expect(cli.ExitOK, "check", "ok schema registry")
	sh.With(prefix+"PASSWORD=wrong").Expect(cli.ExitOK, "check", warning, "401")
	sh.With(prefix+"URL="+registry.URL+"/v2").Expect(cli.ExitOK, "check", warning, "404")
	sh.With(prefix+"URL=http://127.0.0.1:1").Expect(cli.ExitOK, "check", warning, "connection refused")
	sh.With(prefix+"PASSWORD=").Expect(cli.ExitConfig, "check", "skipped schema registry")
}

func TestCheckFailsIfAnOrdinaryPutIsRefused(t *testing.T) {
	t.Parallel()
	store, env := clitest.StartBucket(t)
	sh := clitest.Shell{T: t, Env: append(env, "QUEEN_RAFT_DIR="+t.TempDir())}
	store.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})
	sh.Expect(cli.ExitFailed, "check", "FAILED bucket", "needs s3:PutObject")
}

func TestCheckFailsUnlessTheStoreConfirmsTheEncryption(t *testing.T) {
	t.Parallel()
	store, env := clitest.StartBucket(t)
	sh := clitest.Shell{T: t, Env: append(env, "QUEEN_RAFT_DIR="+t.TempDir(), "QUEEN_S3_SSE=aws:kms")}
	sh.Expect(cli.ExitOK, "check", "ok encryption")
	for _, answer := range []string{"", "AES256"} {
		store.Script(fakes3.Rule{Op: "put", Times: 1, EditHeader: func(h http.Header) {
			h.Set("X-Amz-Server-Side-Encryption", answer)
		}})
		sh.Expect(cli.ExitFailed, "check", "ok bucket", "FAILED encryption", "unset QUEEN_S3_SSE")
	}
	store.Script(fakes3.Rule{Op: "put", Key: "probe", Status: 403, Code: "AccessDenied"})
	sh.Expect(cli.ExitOK, "check", "ok bucket", "warning encryption")
}

func TestCheckFindsALakeThatTheSinkWouldRefuse(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	_, env := clitest.StartBucket(t)
	sh := clitest.Shell{T: t, Env: append(env, "QUEEN_RAFT_DIR="+t.TempDir())}
	sh.Expect(cli.ExitOK, "check", "ok lake")

	broker := clitest.StartQueen(t, env...)
	client := clitest.Shell{T: t, Env: []string{"QUEEN_BROKER=" + broker.URL}}
	clitest.Request(t, broker, "POST", "/api/v1/push", `{"items":[{"queue":"a","payload":1},{"queue":"b/ü","payload":1}]}`)
	client.Expect(cli.ExitOK, "lake wait --through 0s")

	for queues, found := range map[string]string{"*": "a", "b*": "b/ü", "c,b/ü": "b/ü", "*,!a": "b/ü"} {
		sh.With("QUEEN_S3_QUEUES="+queues).Expect(cli.ExitFailed, "check", "FAILED lake", `holds queue "`+found+`"`)
	}
	sh.With("QUEEN_S3_QUEUES=c,d*").Expect(cli.ExitOK, "check", "ok lake")
	sh.With("QUEEN_S3_PREFIX=other").Expect(cli.ExitOK, "check", "ok lake")
	sh.With("QUEEN_RAFT_DIR="+clitest.DataDir(broker)).Expect(cli.ExitOK, "check", "skipped lake")
	member := sh.With("QUEEN_RAFT_PEERS=1=127.0.0.1:1/127.0.0.1:2", "QUEEN_RAFT_TOKEN=t")
	member.Expect(cli.ExitOK, "check", "warning lake")
	member.With("QUEEN_RAFT_JOIN=true").Expect(cli.ExitOK, "check", "skipped lake")
}

func TestSettingsAreEffectiveAndMasked(t *testing.T) {
	t.Parallel()
	sh := clitest.Shell{T: t, Env: []string{"PORT=7000", "QUEEN_LOG_FORMAT=JSON", "QUEEN_S3_BUCKET=b"}}
	sh.Expect(cli.ExitOK, "settings", "PORT environment 7000", "QUEEN_LOG_FORMAT environment json",
		"QUEEN_BIND_ADDR default 127.0.0.1 ", "QUEEN_S3_BUCKET ignored b")

	sh = sh.With("JWT_JWKS_URL=https://h/keys?key=hunter2", "QUEEN_S3_ENDPOINT=user:hunter2@host",
		"QUEEN_TLS_KEY=-----BEGIN PRIVATE KEY----- hunter2", "JWT_SECRET_FILE="+clitest.WriteFile(t, "hunter2"))
	for _, name := range []string{
		"QUEEN_S3_SECRET_KEY", "QUEEN_S3_SESSION_TOKEN", "QUEEN_RAFT_TOKEN", "QUEEN_ENCRYPTION_KEY",
		"QUEEN_PROXY_CP_TOKEN", "QUEEN_S3_EXTERNAL_ID",
	} {
		sh = sh.With(name + "=hunter2")
	}

	for _, line := range []string{"settings", "settings --json"} {
		if stdout, stderr := sh.Run(cli.ExitConfig, "", line); strings.Contains(stdout+stderr, "hunter2") ||
			strings.Count(stdout, "***") != 10 {
			t.Error(stdout, stderr)
		}
	}
}

func TestTokenFitsTheSettingsOfTheBroker(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	settings := []string{
		"JWT_ENABLED=true", clitest.JWTSecret, "JWT_ALGORITHM=HS512", "JWT_ISSUER=us", "JWT_AUDIENCE=queen",
		"JWT_ROLES_CLAIM=group", "JWT_ROLE_WRITE_ONLY=producers", "JWT_QUEUES_CLAIM=https://example.com/queues",
	}
	client, _ := clitest.StartBroker(t, settings...)
	inside := client.With(settings...)
	withToken := func(flags string) clitest.Shell {
		token, _ := inside.Run(cli.ExitOK, "", "token "+flags)
		return client.With("QUEEN_TOKEN=" + token)
	}

	inside.Expect(cli.ExitFailed, "push orders {}", "401", "queen token")
	producer := withToken("--role write-only --subject checkout --ttl 90d")
	producer.Expect(cli.ExitOK, "push orders {}")
	producer.Expect(cli.ExitFailed, "queue list", "403")

	consumer := withToken("--role consume --queues orders,events.*")
	consumer.Expect(cli.ExitOK, "tail orders", "{}")
	consumer.Expect(cli.ExitFailed, "tail payments", "403", "list of queues")
	withToken("").Expect(cli.ExitOK, "queue delete orders --yes")

	inside.With("QUEEN_TOKEN_ROLE=admin").Expect(cli.ExitOK, "cluster list")
	inside.With("QUEEN_TOKEN_ROLE=read-only").Expect(cli.ExitFailed, "push orders {}", "403")
	inside.With("QUEEN_TOKEN_ROLE=admin").Expect(cli.ExitFailed, "cluster list --token wrong", "401")
	inside.With("QUEEN_TOKEN_ROLE=root").Expect(cli.ExitConfig, "cluster list", `QUEEN_TOKEN_ROLE is "root"`)

	inside.Expect(cli.ExitUsage, "token --role producers", "use one of admin, consume, metrics, read-only")
	inside.Expect(cli.ExitUsage, "token --queues *,!a!b", "an entry of its own")
	inside.Expect(cli.ExitUsage, "token --queues=", "has an empty name")
	inside.Expect(cli.ExitUsage, "token --queues events-.*", "write `events-*`")
	inside.Expect(cli.ExitUsage, "token --ttl 0s", "at least 1s")
	inside.Expect(cli.ExitUsage, "token --subject "+strings.Repeat("x", 256), "may have 255")
	client.Expect(cli.ExitConfig, "token", "set JWT_SECRET or JWT_SECRET_FILE")
	client.With(clitest.JWTSecret, "JWT_ALGORITHM=RS256").Expect(cli.ExitConfig, "token", "JWT_ALGORITHM=auto")
}
