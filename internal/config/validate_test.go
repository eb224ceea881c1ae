package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// An invalid setting is rejected with exactly this message. Each case overrides the minimal sink
// settings.
func TestInvalidSettingsAreRejected(t *testing.T) {
	const sink = "QUEEN_S3_EMBEDDED=true: "
	long := strings.Repeat("s", 65)
	for _, c := range []struct{ env, want string }{
		{"QUEEN_S3_MAX_WINDOW_MS=50",
			sink + "QUEEN_S3_MAX_WINDOW_MS=50 is outside 100..=86400000. " +
				"It is the number of milliseconds that a window may stay open"},
		{"QUEEN_S3_MAX_WINDOW_MS=86400001",
			sink + "QUEEN_S3_MAX_WINDOW_MS=86400001 is outside 100..=86400000. It is *"},
		{"QUEEN_S3_TARGET_MB=1e3",
			sink + "QUEEN_S3_TARGET_MB=1e3 is not a whole number. It is the number of MiB of uncompressed " +
				"records at which a window closes, in 1..=5120"},
		{"QUEEN_S3_TARGET_MB=+5", sink + "QUEEN_S3_TARGET_MB=+5 is not a whole number. *"},
		{"QUEEN_S3_TARGET_MB=0", sink + "QUEEN_S3_TARGET_MB=0 is outside 1..=5120. *"},
		{"QUEEN_S3_TARGET_MB=99999999999999999999",
			sink + "QUEEN_S3_TARGET_MB=99999999999999999999 is outside 1..=5120. *"},
		{"QUEEN_S3_TARGET_MB=-99999999999999999999",
			sink + "QUEEN_S3_TARGET_MB=-99999999999999999999 is outside 1..=5120. *"},
		{"QUEEN_S3_MEMORY_MB=1048577", sink + "QUEEN_S3_MEMORY_MB=1048577 is outside 1..=1048576. *"},
		{"QUEEN_S3_FETCH_CONCURRENCY=257", sink + "QUEEN_S3_FETCH_CONCURRENCY=257 is outside 1..=256. *"},
		{"QUEEN_S3_DISCOVERY_INTERVAL_MS=9", sink + "QUEEN_S3_DISCOVERY_INTERVAL_MS=9 is outside 10..=3600000. *"},
		{"QUEEN_S3_SAFE_GUARD_MS=-1", sink + "QUEEN_S3_SAFE_GUARD_MS=-1 is outside 0..=3600000. *"},
		{"QUEEN_S3_LEASE_TTL_MS=999", sink + "QUEEN_S3_LEASE_TTL_MS=999 is outside 1000..=3600000. *"},
		{"QUEEN_S3_MULTIPART_THRESHOLD_MB=4", sink + "QUEEN_S3_MULTIPART_THRESHOLD_MB=4 is outside 5..=5120. *"},
		{"QUEEN_S3_CHECKPOINT_EVERY=0", sink + "QUEEN_S3_CHECKPOINT_EVERY=0 is outside 1..=100000. *"},
		{"QUEEN_S3_THREADS=65", sink + "QUEEN_S3_THREADS=65 is not an integer in 1..=64"},
		{"QUEEN_S3_THREADS=two", sink + "QUEEN_S3_THREADS=two is not an integer in 1..=64"},
		{"QUEEN_S3_SHUTDOWN_GRACE_MS=99", sink + "QUEEN_S3_SHUTDOWN_GRACE_MS=99 is not an integer in 100..=3600000"},
		{"QUEEN_S3_PATH_STYLE=maybe", sink + "QUEEN_S3_PATH_STYLE=maybe is not a boolean: use true or false. *"},
		{"QUEEN_S3_EMBEDDED=ja", "QUEEN_S3_EMBEDDED=ja is not a boolean: use true or false. It says whether *"},
		{"QUEEN_S3_FORMAT=csv",
			sink + "QUEEN_S3_FORMAT=csv is not a format: use jsonl (one JSON line per record) " +
				"or parquet (a columnar format)"},
		{"QUEEN_S3_COMPRESSION=snappy",
			sink + "QUEEN_S3_COMPRESSION=snappy is not a codec: use zstd *QUEEN_S3_PARQUET_CODEC)"},
		{"QUEEN_S3_PARQUET_CODEC=gzip", sink + "QUEEN_S3_PARQUET_CODEC=gzip is not a codec: use zstd *"},
		{"QUEEN_S3_LAYOUT=split", sink + "QUEEN_S3_LAYOUT=split is not a layout: use merged *"},
		{"QUEEN_S3_ALIGN=week", sink + "QUEEN_S3_ALIGN=week is not an alignment: use hour *"},
		{"QUEEN_S3_ICEBERG=true", sink + "QUEEN_S3_ICEBERG=true needs Parquet objects, but the format is jsonl: *"},
		{"QUEEN_S3_GLUE_DATABASE=db", sink + "QUEEN_S3_GLUE_DATABASE=db needs Iceberg tables: *"},
		{"QUEEN_S3_GLUE_DATABASE=Db", sink + "QUEEN_S3_GLUE_DATABASE=Db is not the name of a database: *"},
		{"QUEEN_S3_GLUE_ENDPOINT=http://glue", sink + "QUEEN_S3_GLUE_ENDPOINT=http://glue has no effect: *"},
		{"QUEEN_S3_GLUE_ENDPOINT=http://glue/x", sink + "QUEEN_S3_GLUE_ENDPOINT=http://glue/x is not a URL *"},
		{"QUEEN_S3_ICEBERG_COMPACT=true", sink + "QUEEN_S3_ICEBERG_COMPACT=true needs Iceberg tables: *"},
		{"QUEEN_S3_START=yesterday", sink + "QUEEN_S3_START=yesterday is not a start position: use latest *"},
		{"QUEEN_S3_SSE=rot13", sink + "QUEEN_S3_SSE=rot13 is not a mode of encryption: use AES256 *"},
		{"QUEEN_S3_CRASH_AT=always", sink + "QUEEN_S3_CRASH_AT=always is not a fault point: use never *"},
		{"QUEEN_S3_ENDPOINT=minio:9000",
			sink + "QUEEN_S3_ENDPOINT=minio:9000 has no scheme: it must start with http:// or https://. It is *"},
		{"QUEEN_S3_ENDPOINT=ftp://minio", sink + "QUEEN_S3_ENDPOINT=ftp://minio has no scheme: *"},
		{"QUEEN_S3_ENDPOINT=http://", sink + "QUEEN_S3_ENDPOINT=http:// has no host. *"},
		{"QUEEN_S3_ENDPOINT=http://:9000", sink + "QUEEN_S3_ENDPOINT=http://:9000 has no host. *"},
		{"QUEEN_S3_ENDPOINT=http://minio:9000/lake",
			sink + "QUEEN_S3_ENDPOINT=http://minio:9000/lake carries a path: " +
				"a bucket goes into QUEEN_S3_BUCKET, a prefix into QUEEN_S3_PREFIX. *"},
		{"QUEEN_S3_ENDPOINT=http://minio?x=1", sink + "QUEEN_S3_ENDPOINT=http://minio?*** carries a query: *"},
		{"QUEEN_S3_ENDPOINT=http://me:pass@minio", sink + "QUEEN_S3_ENDPOINT=http://***@minio carries credentials: *"},
		{"QUEEN_S3_ENDPOINT=me:hunter2@minio:9000", sink + "QUEEN_S3_ENDPOINT=***@minio:9000 has no scheme: *"},
		{"QUEEN_S3_ENDPOINT=https:/me:hunter2@minio", sink + "QUEEN_S3_ENDPOINT=***@minio has no scheme: *"},
		{"QUEEN_S3_ENDPOINT=http://minio:70000", sink + "QUEEN_S3_ENDPOINT=http://minio:70000 has no usable port. *"},
		{"QUEEN_S3_ENDPOINT=http://mi nio", sink + "QUEEN_S3_ENDPOINT=http://mi nio is not an address. *"},
		{"QUEEN_S3_BUCKET=lake/raw",
			sink + "QUEEN_S3_BUCKET=lake/raw is not a bucket name: remove the slash or space. " +
				"A path inside the bucket goes into QUEEN_S3_PREFIX"},
		{"QUEEN_S3_BUCKET=my lake", sink + "QUEEN_S3_BUCKET=my lake is not a bucket name: *"},
		{"QUEEN_S3_BUCKET=a--use1-az4--x-s3", sink + "QUEEN_S3_BUCKET=a--use1-az4--x-s3 names a directory bucket *"},
		{"QUEEN_S3_BUCKET=a--use1-az4--xa-s3", sink + "QUEEN_S3_BUCKET=a--use1-az4--xa-s3 names a directory bucket *"},
		{"QUEEN_S3_PREFIX=//", sink + "QUEEN_S3_PREFIX=// has nothing but slashes. *"},
		{"QUEEN_S3_PREFIX=a//b", sink + "QUEEN_S3_PREFIX=a//b has an empty segment between two slashes. *"},
		{"QUEEN_S3_PREFIX=a/../b", sink + "QUEEN_S3_PREFIX=a/../b has the segment `..`, *"},
		{"QUEEN_S3_PREFIX=.", sink + "QUEEN_S3_PREFIX=. has the segment `.`, *"},
		{"QUEEN_S3_PREFIX=a\nb", sink + `QUEEN_S3_PREFIX="a\nb" has a control character in it. *`},
		{"QUEEN_S3_SINK=a/b",
			sink + "QUEEN_S3_SINK=a/b is not a sink name: use 1..=64 of [A-Za-z0-9._-]. " +
				"The name scopes the sink's KV documents, * two sinks *QUEEN_S3_PREFIX"},
		{"QUEEN_S3_SINK=" + long, sink + "QUEEN_S3_SINK=" + long + " is not a sink name: *"},
		{"QUEEN_S3_SINK=ü", sink + "QUEEN_S3_SINK=ü is not a sink name: *"},
		{"QUEEN_S3_SSE_KMS_KEY_ID=k",
			sink + "QUEEN_S3_SSE_KMS_KEY_ID is set but QUEEN_S3_SSE is not aws:kms: the key id would be ignored"},
		{"QUEEN_S3_QUEUES=a.*,!b", sink + `QUEEN_S3_QUEUES=a.*,!b has the exclusion "!b", but no pattern *`},
		{"QUEEN_S3_QUEUES=,,", sink + "QUEEN_S3_QUEUES=,, names no queue. It is *"},
		{"QUEEN_S3_QUEUES=a,*", sink + "QUEEN_S3_QUEUES=a,* has `*` inside a list: *"},
		{"QUEEN_S3_QUEUES=",
			sink + "QUEEN_S3_ENDPOINT is set but QUEEN_S3_QUEUES is not. " +
				"QUEEN_S3_QUEUES is what turns the environment's sink on: *"},
		{"QUEEN_S3_ENDPOINT= ",
			sink + "QUEEN_S3_ENDPOINT is not set: it is the URL of the object store, " +
				"such as https://s3.eu-west-1.amazonaws.com"},
		{"QUEEN_S3_REGION=", sink + "QUEEN_S3_REGION is not set: it is *"},
		{"QUEEN_S3_BUCKET=", sink + "QUEEN_S3_BUCKET is not set: it is *"},
		{"QUEEN_S3_ACCESS_KEY=", sink + "QUEEN_S3_ACCESS_KEY is not set: it is *"},
		{"QUEEN_S3_SECRET_KEY=",
			sink + "QUEEN_S3_SECRET_KEY is not set: it is the secret access key that belongs to QUEEN_S3_ACCESS_KEY"},
		{"QUEEN_S3_PARTITIONS=orders:0..1023,b:x,y",
			sink + "QUEEN_S3_PARTITIONS names 1026 partitions of orders, b, " +
				"but a window can only close against what discovery reports: unset it"},
		{"QUEEN_S3_PARTITIONS=a..b", sink + "QUEEN_S3_PARTITIONS=a..b starts without a queue name and a colon, *"},
		{"QUEEN_S3_PARTITIONS=orders:", sink + "QUEEN_S3_PARTITIONS=orders: has an empty partition name, *"},
		{"QUEEN_S3_PARTITIONS=:a", sink + "QUEEN_S3_PARTITIONS=:a has a list without a queue name, *"},
		{"QUEEN_S3_PARTITIONS=o:0..1000000",
			sink + "QUEEN_S3_PARTITIONS=o:0..1000000 has a range 0..1000000 of more than 1000000 names, *"},
		{"QUEEN_S3_PARTITIONS=o:5..4", sink + "QUEEN_S3_PARTITIONS=o:5..4 has a range 5..4 that runs backwards, *"},
		{"QUEEN_S3_PARTITIONS=o:a..b", sink + "QUEEN_S3_PARTITIONS names 1 partitions of o, *"},
		{"PORT=65536", "PORT=65536 is outside 0..=65535. It is *"},
		{"QUEEN_MAX_BODY_BYTES=50331649", "QUEEN_MAX_BODY_BYTES=50331649 is outside 1..=50331648. It is *"},
		{"QUEEN_RAFT_NODE_ID=0", "QUEEN_RAFT_NODE_ID=0 is outside 1..=2147483647. It is *"},
		{"QUEEN_RAFT_NODE_ID=one", "QUEEN_RAFT_NODE_ID=one is not a whole number. It is *"},
		{"QUEEN_LOG_FORMAT=xml",
			"QUEEN_LOG_FORMAT=xml is not a log format: use text (one readable line per event) " +
				"or json (one JSON object per event)"},
		{"QUEEN_RAFT_TLS_KEY=k",
			"QUEEN_RAFT_TLS_CERT, QUEEN_RAFT_TLS_KEY and QUEEN_RAFT_TLS_CA must be set together; missing: " +
				"QUEEN_RAFT_TLS_CERT, QUEEN_RAFT_TLS_CA"},
		{"QUEEN_RAFT_PEERS=1=a/b,2=c/d", `QUEEN_RAFT_PEERS: "1=a/b": the raft address "a" is not host:port`},
		{"QUEEN_RAFT_PEERS= , ", "QUEEN_RAFT_PEERS=, names no node"},
		{"QUEEN_RAFT_PEERS=1=a:1/b c:2", `QUEEN_RAFT_PEERS: "1=a:1/b c:2": the HTTP address "b c:2" is not host:port`},
		{"QUEEN_RAFT_PEERS=1=a:1", `QUEEN_RAFT_PEERS: "1=a:1" is not id=host:raftport/host:httpport`},
		{"QUEEN_RAFT_PEERS=x=a:1/b:2",
			`QUEEN_RAFT_PEERS: "x=a:1/b:2": "x" is not a valid node ID: use a positive integer`},
		{"QUEEN_RAFT_PEERS=1=a:1/b:2,1=c:1/d:2", "QUEEN_RAFT_PEERS names node 1 twice"},
		{"QUEEN_RAFT_PEERS=1=a:1/b:2,2=a:1/d:2", "QUEEN_RAFT_PEERS gives nodes 1 and 2 the same raft address a:1"},
		{"QUEEN_RAFT_PEERS=2=a:1/b:2,3=c:1/d:2",
			"QUEEN_RAFT_PEERS does not name this node, which is node 1 (QUEEN_RAFT_NODE_ID)"},
		{"QUEEN_RAFT_PEERS=1=a:1/b:2,2=c:1/d:2",
			"QUEEN_RAFT_TOKEN is not set: it is the shared secret that authenticates cluster nodes"},
		{"QUEEN_RAFT_JOIN=true",
			"QUEEN_RAFT_TOKEN is not set: it is the shared secret that authenticates cluster nodes"},
		{"QUEEN_CONFIRM_CLOCK_DATE=true", "QUEEN_CONFIRM_CLOCK_DATE=true is not a date: *"},
		{"QUEEN_RAFT_LISTEN=nowhere", "QUEEN_RAFT_LISTEN=nowhere is not host:port, *"},
		{"QUEEN_RAFT_TLS_KEY=-----BEGIN hunter2", "QUEEN_RAFT_TLS_KEY is PEM text: *"},
		{"QUEEN_BIND_ADDR=0.0.0.0:6632", "QUEEN_BIND_ADDR=0.0.0.0:6632 is not an IP address or a host name, *"},
		{"QUEEN_ENCRYPTION_KEY=00hunter2", "QUEEN_ENCRYPTION_KEY is not 64 hex digits. It is *"},
		{"QUEEN_ENCRYPTION_KEY=" + encryptionKey + "0hunter2", "QUEEN_ENCRYPTION_KEY is not 64 hex digits. It is *"},
		{"QUEEN_ENCRYPTION_KEY=" + encryptionKey[2:], "QUEEN_ENCRYPTION_KEY is not 64 hex digits. It is *"},
		{"JWT_ENABLED=true", "JWT_ENABLED=true with JWT_ALGORITHM=HS256 needs JWT_SECRET"},
	} {
		t.Run(c.env, func(t *testing.T) {
			env := sinkEnv(c.env)
			if !strings.HasPrefix(c.want, "QUEEN_RAFT_TOKEN") {
				env = append(env, "QUEEN_RAFT_TOKEN=hunter2")
			}

			_, err := FromEnv(env)
			if err == nil {
				t.Fatal("got no error")
			}
			if !matchGlob(c.want, err.Error()) || strings.Contains(err.Error(), "\n") ||
				strings.Contains(err.Error(), "hunter2") {
				t.Errorf("\n got %s\nwant %s", err, c.want)
			}
		})
	}

	_, err := FromEnv([]string{"QUEEN_RAFT_NODE_ID=ordinal", "HOSTNAME=pod"})
	if err == nil || !strings.Contains(err.Error(), "needs a host name that ends in a number, and pod does not") {
		t.Errorf("ordinal without a number: %v", err)
	}
}

// One run reports every mistake, but no error that would go away with the correction of another.
func TestEveryErrorIsReportedOnce(t *testing.T) {
	for _, c := range []struct {
		env  []string
		want string // the first variable of each error
	}{
		{[]string{"QUEEN_S3_EMBEDDED=true"}, "QUEEN_S3_QUEUES QUEEN_S3_ENDPOINT QUEEN_S3_REGION QUEEN_S3_BUCKET"},
		{[]string{"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_BUCKET=b"}, "QUEEN_S3_QUEUES QUEEN_S3_ENDPOINT QUEEN_S3_REGION"},
		{[]string{"QUEEN_S3_EMBEDDED=flase"}, "QUEEN_S3_EMBEDDED"},
		{[]string{"QUEEN_S3_EMBEDDED=true", "QUEEN_PROXY_EMBEDDED=ture"}, "QUEEN_PROXY_EMBEDDED"},
		{sinkEnv("QUEEN_S3_EMBEDDED=ture", "QUEEN_S3_REGION="), "QUEEN_S3_EMBEDDED QUEEN_S3_REGION"},
		{sinkEnv("PORT=x", "JWT_ENABLED=1", "QUEEN_S3_SECRET_KEY=", "QUEEN_S3_ICEBERG=1", "QUEEN_S3_MEMORY_MB=1G"),
			"PORT JWT_ALGORITHM QUEEN_S3_ACCESS_KEY QUEEN_S3_ICEBERG QUEEN_S3_MEMORY_MB"},
		{sinkEnv("QUEEN_S3_FORMAT=parqet", "QUEEN_S3_ICEBERG=1"), "QUEEN_S3_FORMAT"},
		{sinkEnv("QUEEN_S3_ALIGN=hours", "QUEEN_S3_HOUR_MARKERS=1"), "QUEEN_S3_ALIGN"},
		{sinkEnv("QUEEN_S3_SSE=kmss", "QUEEN_S3_SSE_KMS_KEY_ID=k"), "QUEEN_S3_SSE"},
		{sinkEnv("QUEEN_S3_ICEBERG=ture", "QUEEN_S3_ICEBERG_COMPACT=1", "QUEEN_S3_MEMORY_MB=1G",
			"QUEEN_S3_GLUE_DATABASE=db"), "QUEEN_S3_ICEBERG QUEEN_S3_MEMORY_MB"},
		{sinkEnv("QUEEN_S3_GLUE_DATABASE=Db", "QUEEN_S3_GLUE_ENDPOINT=http://glue"), "QUEEN_S3_GLUE_DATABASE"},
		{sinkEnv("QUEEN_S3_SECRET_KEY=", "QUEEN_S3_SECRET_KEY_FILE=/dev/null"), "QUEEN_S3_SECRET_KEY"},
		{[]string{"QUEEN_RAFT_PEERS=a"}, "QUEEN_RAFT_PEERS QUEEN_RAFT_TOKEN"},
		{[]string{"QUEEN_RAFT_PEERS=2=a:1/a:2", "QUEEN_RAFT_NODE_ID=two", "QUEEN_RAFT_TOKEN_FILE=/dev/null"},
			"QUEEN_RAFT_TOKEN QUEEN_RAFT_NODE_ID"},
		{[]string{"JWT_ENABLED=1", "JWT_ALGORITHM=RS256", "JWT_JWKS_URL=idp"}, "JWT_JWKS_URL"},
		{[]string{"QUEEN_TENANCY_HEADER=1", "QUEEN_KV_TRUSTED_PROXY=y"}, "QUEEN_KV_TRUSTED_PROXY"},
	} {
		_, err := FromEnv(c.env)
		errs, _ := errors.AsType[Errors](err)
		var got []string
		for _, e := range errs {
			got = append(got, e.Settings[0])
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%q: want errors about %s, got\n%v", c.env, c.want, err)
		}
	}
}

func TestSettingsOfAPartThatIsOffGetAWarning(t *testing.T) {
	c, err := FromEnv([]string{"QUEEN_S3_SECRET_KEY_FILE=f", "QUEEN_PROXY_PORT=1", "QUEEN_KAFKA_BIND_ADDR=::"})
	want := []string{
		"ignoring QUEEN_S3_SECRET_KEY, because the sink is off: set QUEEN_S3_EMBEDDED=true to turn it on",
		"ignoring QUEEN_PROXY_PORT, because the proxy is off: set QUEEN_PROXY_EMBEDDED=true to turn it on",
		"ignoring QUEEN_KAFKA_BIND_ADDR, because the Kafka listener is off: set QUEEN_KAFKA_PORT=9092 to turn it on",
	}
	if d := cmp.Diff(want, c.Warnings); err != nil || d != "" {
		t.Error(err, d)
	}
}

// matchGlob compares a text with a pattern in which `*` stands for anything.
func matchGlob(pattern, text string) bool {
	parts := strings.Split(pattern, "*")
	if !strings.HasPrefix(text, parts[0]) {
		return false
	}
	for _, part := range parts {
		_, rest, ok := strings.Cut(text, part)
		if !ok {
			return false
		}
		text = rest
	}
	return text == "" || strings.HasSuffix(pattern, "*")
}

// Without configured keys, the credentials of the process are used. If only one of
// the two keys is set, the configuration is rejected.
func TestIncompleteCredentialsAreRejected(t *testing.T) {
	none := []string{"QUEEN_S3_ACCESS_KEY=", "QUEEN_S3_SECRET_KEY="}
	for _, c := range []struct {
		env  []string
		want string // "" = accepted
	}{
		{nil, ""},
		{[]string{"QUEEN_S3_SESSION_TOKEN=t"},
			"QUEEN_S3_SESSION_TOKEN is set but QUEEN_S3_ACCESS_KEY is not: the token would be ignored"},
		{[]string{"AWS_ACCESS_KEY_ID=a"}, "AWS_ACCESS_KEY_ID is set but AWS_SECRET_ACCESS_KEY is not: *"},
		{[]string{"AWS_ACCESS_KEY=a"}, "AWS_ACCESS_KEY is set but AWS_SECRET_ACCESS_KEY is not: *"},
		{[]string{"AWS_SECRET_ACCESS_KEY=hunter2"}, "AWS_SECRET_ACCESS_KEY is set but AWS_ACCESS_KEY_ID is not: *"},
		{[]string{"AWS_WEB_IDENTITY_TOKEN_FILE=/t"}, "AWS_WEB_IDENTITY_TOKEN_FILE is set but AWS_ROLE_ARN is not: *"},
		{[]string{"AWS_ROLE_ARN=arn:aws:iam::1:role/r"},
			"AWS_ROLE_ARN is set but AWS_WEB_IDENTITY_TOKEN_FILE is not: *"},
		{[]string{"AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=hunter2"}, ""},
		{[]string{"AWS_ACCESS_KEY=a", "AWS_SECRET_KEY=hunter2"}, ""},
		{[]string{"AWS_WEB_IDENTITY_TOKEN_FILE=/t", "AWS_ROLE_ARN=arn:aws:iam::1:role/r"}, ""},
	} {
		got, err := FromEnv(sinkEnv(append(c.env, none...)...))
		switch {
		case c.want == "" && (err != nil || !got.Sink.Ambient):
			t.Errorf("%q: %v", c.env, err)
		case c.want != "" && (err == nil || !matchGlob("QUEEN_S3_EMBEDDED=true: "+c.want, err.Error()) ||
			strings.Contains(err.Error(), "hunter2")):
			t.Errorf("%q: %v", c.env, err)
		}
	}

	// With configured keys, the AWS variables are ignored.
	given, err := FromEnv(sinkEnv("QUEEN_S3_SESSION_TOKEN=t", "AWS_ACCESS_KEY_ID=a"))
	if err != nil || given.Sink.Ambient || given.Sink.SessionToken.Reveal() != "t" {
		t.Errorf("given keys: %+v %v", given.Sink, err)
	}
}

func TestBucketNames(t *testing.T) {
	for name, valid := range map[string]bool{
		"lake": true, "my.lake-1": true, "Legacy_Bucket.": true, "tenant:lake": true, strings.Repeat("a", 255): true,
		".": false, "..": false, "a?b": false, "a#b": false, "%2e%2e": false, "a@b": false, "läke": false,
		strings.Repeat("a", 256): false,
	} {
		if _, err := FromEnv(sinkEnv("QUEEN_S3_BUCKET=" + name)); (err == nil) != valid {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestShortTokensGetAWarning(t *testing.T) {
	for _, env := range []string{"QUEEN_RAFT_TOKEN", "QUEEN_PROXY_CP_TOKEN"} {
		for length, want := range map[int]bool{1: true, minTokenBytes - 1: true, minTokenBytes: false} {
			vars := []string{"QUEEN_PROXY_EMBEDDED=true", env + "=" + strings.Repeat("x", length)}
			if env == "QUEEN_RAFT_TOKEN" {
				vars = append(vars, "QUEEN_RAFT_LISTEN=a:1")
			}
			c, err := FromEnv(vars)
			if got := fmt.Sprint(c.Warnings); err != nil || strings.Contains(got, env+" is short") != want {
				t.Errorf("%s of %d bytes: %s, %v", env, length, got, err)
			}
		}
	}
}

func TestWarnings(t *testing.T) {
	c, err := FromEnv(sinkEnv("QUEEN_S3_LISTEN=0.0.0.0:1", "QUEEN_S3_LOG_FORMAT=json", "QUEEN_S3_BUKET=x",
		"QUEEN_RAFT_ELECTION_MS=9",
		"QUEEN_RAFT_SCRUB_ROWS=1", "JWT_ENABLED=false", "JWT_ENABLE=1", "QUEEN_RAFT_REPLICATOR=local",
		"QUEEN_RAFT_GROUPS=", "OTHER=1"))
	if err != nil {
		t.Fatal(err)
	}

	want := []string{
		"JWT_ENABLE is not a setting, and is ignored; did you mean JWT_ENABLED?",
		"QUEEN_RAFT_ELECTION_MS is not supported by this build, and is ignored",
		"QUEEN_RAFT_REPLICATOR is not supported by this build, and is ignored",
		"QUEEN_RAFT_SCRUB_ROWS is not supported by this build, and is ignored",
		"QUEEN_S3_BUKET is not a setting, and is ignored; did you mean QUEEN_S3_BUCKET?",
		"QUEEN_S3_LISTEN and QUEEN_S3_LOG_FORMAT belonged to the standalone sink: ignored",
	}
	if d := cmp.Diff(want, c.Warnings); d != "" {
		t.Error(d)
	}
}

// A Service named queen, or queen-proxy, puts these variables into every pod of its namespace.
func TestKubernetesVarsCauseNoWarning(t *testing.T) {
	c, err := FromEnv([]string{
		"QUEEN_SERVICE_HOST=10.0.0.1", "QUEEN_SERVICE_PORT=6632", "QUEEN_SERVICE_PORT_HTTP=6632",
		"QUEEN_PORT=tcp://10.0.0.1:6632",
		"QUEEN_PORT_6632_TCP=tcp://10.0.0.1:6632", "QUEEN_PORT_6632_TCP_PROTO=tcp", "QUEEN_PORT_6632_TCP_PORT=6632",
		"QUEEN_PORT_6632_TCP_ADDR=10.0.0.1",
		"QUEEN_PROXY_SERVICE_HOST=10.0.0.2", "QUEEN_PROXY_SERVICE_PORT=80", "QUEEN_PROXY_PORT=tcp://10.0.0.2:80",
		"QUEEN_PROXY_PORT_80_TCP_ADDR=10.0.0.2",
	})
	if err != nil || len(c.Warnings) > 0 {
		t.Errorf("%q %v", c.Warnings, err)
	}
	for _, s := range Settings() {
		if isKubernetesVar(s.Env, s.Default) {
			t.Errorf("the setting %s looks like a variable of Kubernetes", s.Env)
		}
	}
}

func TestClosestSetting(t *testing.T) {
	for name, want := range map[string]string{
		"QUEEN_S3_BUKET": "QUEEN_S3_BUCKET", "QUEEN_RAFT_DIRR": "QUEEN_RAFT_DIR",
		"QUEEN_S3_TARGET_SIZE": "QUEEN_S3_TARGET_MB", "QUEEN_BINDADDR": "QUEEN_BIND_ADDR",
		"QUEEN_PORT": "PORT", "QUEEN_": "", "QUEEN_URL": "", "QUEEN_HOME": "", "QUEEN_S3_FOO": "",
		"QUEEN_DASHBOARD_TITLE": "", "QUEEN_S3_SECRET": "QUEEN_S3_SECRET_KEY",
	} {
		if got := closestSetting(name); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	c, err := FromEnv([]string{"QUEEN_PORT=7000", "QUEEN_URL=http://a"})
	want := []string{
		"QUEEN_PORT is not a setting, and is ignored; did you mean PORT?", "QUEEN_URL is not a setting, and is ignored",
	}
	if d := cmp.Diff(want, c.Warnings); err != nil || d != "" {
		t.Error(err, d)
	}
}

func TestEditDistance(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want int
	}{{"", "", 0}, {"a", "", 1}, {"", "ab", 2}, {"kitten", "sitting", 3}, {"abc", "abc", 0}, {"abc", "acb", 2}} {
		if got := editDistance(c.a, c.b); got != c.want {
			t.Errorf("%q %q: %d", c.a, c.b, got)
		}
	}
}

// FuzzFromEnv checks that no value of a variable makes an error or a warning show a secret. In an
// accepted configuration, every number is in its range, every choice is a listed option, and
// nothing required is missing.
func FuzzFromEnv(f *testing.F) {
	f.Add("QUEEN_S3_ENDPOINT", "http://a:1/")
	f.Add("QUEEN_S3_PARTITIONS", "a:0..9,b")
	f.Add("QUEEN_S3_PREFIX", "/a/./b")

	f.Fuzz(func(t *testing.T, name, value string) {
		// "hunter2" marks the secrets in sinkEnv.
		if strings.Contains(name, "=") || strings.Contains(name+value, "hunter2") {
			return
		}

		c, err := FromEnv(sinkEnv(name + "=" + value))
		messages := c.Warnings
		errs, _ := errors.AsType[Errors](err)
		for _, e := range errs {
			messages = append(messages, e.Error())
		}

		for _, line := range messages {
			if strings.Contains(line, "hunter2") || strings.ContainsAny(line, "\n\r") {
				t.Fatalf("message has a line break or leaks the secret: %q", line)
			}
		}
		if err == nil && c.Sink != nil {
			checkValues(t, &c)
		}
	})
}

// checkValues checks a configuration with a sink against the table.
func checkValues(t *testing.T, c *Config) {
	for _, s := range Settings() {
		if s.field == nil {
			continue
		}

		var n int64
		switch v := s.field(c).(type) {
		case *int:
			n = int64(*v)
		case *int64:
			n = *v
		case *time.Duration:
			n = int64(*v)
		case *string:
			known := slices.ContainsFunc(s.Options, func(o Option) bool { return o.Value == *v })
			unsetStart := v == &c.Sink.Start && *v == ""
			if (s.Required && *v == "") || (s.Kind == Choice && !known && *v != s.Default && !unsetStart) {
				t.Fatalf("%s is accepted with %q", s.Env, *v)
			}
		}

		computedLater := n == 0 && s.Scope == Broker && s.DefaultDoc != ""
		if s.Kind == Number && !computedLater && (n < s.Min*s.Unit || n > s.Max*s.Unit) {
			t.Fatalf("%s is accepted with %d", s.Env, n)
		}
	}

	if c.Sink.Endpoint == "" || c.Sink.Bucket == "" || c.Sink.Prefix == "" || c.Sink.Name == "" ||
		(!c.Sink.All && len(c.Sink.Queues) == 0) {
		t.Fatalf("accepted without a usable value: %+v", c.Sink)
	}
}

func TestBrokerAndLakeCommandsCheckInputAlike(t *testing.T) {
	for entry, want := range map[string]string{
		"QUEEN_S3_SECRET_KEY=hunter2\nx":     "QUEEN_S3_SECRET_KEY contains white space",
		"QUEEN_S3_ACCESS_KEY=id hunter2":     "QUEEN_S3_ACCESS_KEY contains white space",
		"QUEEN_S3_SECRET_KEY='hunter2'":      "QUEEN_S3_SECRET_KEY is enclosed in quotes",
		"QUEEN_S3_REGION=us east":            "is not a region name",
		"HTTPS_PROXY=http://u:hunter2%@p:1":  "HTTPS_PROXY=http://***@p:1 is not a proxy URL",
		"HTTPS_PROXY=http://u:1/hunter2@p:1": "is not a proxy URL",
		"http_proxy=ftp://p":                 "is not a proxy URL",
		"HTTPS_PROXY=u:hunter2@p:3128\n":     "[] <nil>",
		"QUEEN_S3_SECRET_KEY=a pass phrase":  "[] <nil>",
	} {
		for _, read := range []func([]string) (Config, error){FromEnv, BucketFromEnv} {
			c, err := read(sinkEnv(entry))
			if got := fmt.Sprint(c.Warnings, err); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
				t.Errorf("%q: got %s, want %s", entry, got, want)
			}
		}
	}
}

func TestHourMarkersNeedHourlyAlignment(t *testing.T) {
	_, err := FromEnv(sinkEnv("QUEEN_S3_HOUR_MARKERS=true", "QUEEN_S3_ALIGN=day"))
	if err == nil || !matchGlob("*QUEEN_S3_HOUR_MARKERS=true needs *set QUEEN_S3_ALIGN=hour", err.Error()) {
		t.Errorf("got %v", err)
	}
}

func TestErrorsHideTheCredentialsOfAnAddress(t *testing.T) {
	for _, address := range []string{
		"http://user:hunter2@host/?key=hunter3", "https://host?a=b@hunter2", "https://host#hunter2",
		"user:hunter2?x@host", "https://user:hunter2@hunter3@host",
	} {
		_, err := FromEnv([]string{"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_ENDPOINT=" + address})
		if err == nil || !strings.Contains(err.Error(), "***") || strings.Contains(err.Error(), "hunter") {
			t.Errorf("%s: %v", address, err)
		}
	}
}
