package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"queen/internal/base/secret"
	"queen/stages/record"
)

// sinkEnv returns overrides, followed by the minimal sink settings. The first value of a variable
// wins.
func sinkEnv(overrides ...string) []string {
	return append(overrides, "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders", "QUEEN_S3_ENDPOINT=http://minio:9000",
		"QUEEN_S3_REGION=us-east-1", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_ACCESS_KEY=queen",
		"QUEEN_S3_SECRET_KEY=hunter2hunter2",
		"HOSTNAME=pod-7")
}

const encryptionKey = "000102030405060708090A0b0c0d0e0f101112131415161718191a1b1c1d1e1f"

func defaults() Config {
	return Config{
		Port: 6632, Bind: "127.0.0.1", Dir: "./queen-data", NodeID: 1, MaxBody: 32 << 20, LogLevel: zerolog.InfoLevel,
		AutoCreateQueues: true,
		SubscriptionMode: "all",
		UpgradeInterval:  time.Second,
		MaxClockJump:     30 * 24 * time.Hour,
		WriteTimeout:     15 * time.Second,
		EraseDeadline:    24 * time.Hour,
		ScrubInterval:    24 * time.Hour,
		Security:         defaultSecurity(),
		Limits:           Limits{Connections: 10_000, Queues: 20_000, Partitions: 5_000_000},
		Sink: &Sink{
			Tenant: record.DefaultTenant, Name: "default", Queues: []string{"orders"},
			Endpoint: "http://minio:9000", Region: "us-east-1", Bucket: "lake", Prefix: "queen",
			AccessKey: "queen", SecretKey: "hunter2hunter2",
			Format: "jsonl", Compression: "zstd", ParquetCodec: "zstd", Layout: "merged", Align: "hour",
			IcebergSnapshotAge: 24 * time.Hour, IcebergInterval: time.Minute,

			TargetBytes: 128 << 20, MaxWindow: 5 * time.Minute, MemoryBytes: 512 << 20, FetchConcurrency: 4,
			HistoryCacheBytes: 1 << 30,
			DiscoveryInterval: 2 * time.Second, SafeGuard: 5 * time.Second, LeaseTTL: 30 * time.Second,
			MultipartThreshold: 64 << 20, CheckpointEvery: 20, Instance: "node-1@pod-7", CrashAt: "never",
			Threads: 1, ShutdownGrace: 30 * time.Second,
		},
	}
}

func TestDefaults(t *testing.T) {
	got, err := FromEnv(sinkEnv("QUEEN_S3_THREADS=1", "QUEEN_S3_MEMORY_MB=512"))
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(defaults(), got); d != "" {
		t.Error(d)
	}
	none, err := FromEnv([]string{"QUEEN_S3_TARGET_MB=nonsense", "PATH=/bin", "QUEEN_RAFT_DIR= "})
	if err != nil || none.Sink != nil || none.Dir != DefaultDir || len(none.Warnings) != 1 {
		t.Errorf("without a sink: %+v %v", none, err)
	}
}

func TestDefaultBudgetIsAQuarterOfASmallMemory(t *testing.T) {
	for limit, want := range map[uint64]int{0: 512, 256 << 20: 64, 1e9: 238, 2 << 30: 512, 1 << 40: 512} {
		if got := defaultSinkMemoryMB(limit); got != want {
			t.Errorf("with %d bytes, the budget is %d MiB, want %d", limit, got, want)
		}
	}
}

func TestDefaultBodyLimitFitsASmallMemory(t *testing.T) {
	for limit, want := range map[uint64]int{0: 32, 128 << 20: 4, 256 << 20: 4, 1e9: 16, 1 << 30: 16, 2e9: 32} {
		if got := defaultMaxBody(limit); got != want<<20 {
			t.Errorf("with %d bytes, the limit is %d bytes, want %d MiB", limit, got, want)
		}
	}
}

func withTLS(t TLS) func(*Config) {
	return func(c *Config) { c.Cluster = &Cluster{Listen: "a:1", Token: "long-raft-secret", TLS: t} }
}

// TestEverySetting checks that each variable of the table changes exactly its part of the
// configuration. The test fails if a setting has no test case.
func TestEverySetting(t *testing.T) {
	type change func(*Config)
	cases := map[string]map[string]change{
		"PORT": {"7000": func(c *Config) { c.Port = 7000 }, "0": func(c *Config) { c.Port = 0 }},
		"QUEEN_RAFT_PEERS": {"1=a:7401/a:80, 2=b:7402/b:80": func(c *Config) {
			a := Peer{1, "a:7401", "a:80"}
			c.Cluster = &Cluster{
				Self: a, Peers: []Peer{a, {2, "b:7402", "b:80"}}, Listen: "0.0.0.0:7401", Token: "long-raft-secret",
			}
		}},
		"QUEEN_RAFT_JOIN": {
			"yes": func(c *Config) {
				c.Cluster = &Cluster{Join: true, Listen: "0.0.0.0:7400", Token: "long-raft-secret"}
			},
			"no": func(*Config) {},
		},
		"DEFAULT_SUBSCRIPTION_MODE":     {"New-Only": func(c *Config) { c.SubscriptionMode = "new" }},
		"QUEEN_RAFT_FORCE_RECOVER":      {"2": func(c *Config) { c.ForceRecover = 2 }},
		"QUEEN_RAFT_CLUSTER_VERSION_MS": {"0": func(c *Config) { c.UpgradeInterval = 0 }},
		"QUEEN_MAX_CLOCK_JUMP_DAYS":     {"2": func(c *Config) { c.MaxClockJump = 48 * time.Hour }},
		"QUEEN_CONFIRM_CLOCK_DATE": {"2031-02-03": func(c *Config) {
			c.ConfirmedDate = time.Date(2031, 2, 3, 0, 0, 0, 0, time.UTC)
		}},
		"QUEEN_RAFT_LISTEN": {"127.0.0.1:9": func(c *Config) {
			c.Cluster = &Cluster{Listen: "127.0.0.1:9", Token: "long-raft-secret"}
		}},
		"QUEEN_RAFT_TOKEN":      {"long-raft-secret": func(*Config) {}},
		"QUEEN_RAFT_TLS_CERT":   {"/a/c.pem": withTLS(TLS{"/a/c.pem", "f", "f"})},
		"QUEEN_RAFT_TLS_KEY":    {"k": withTLS(TLS{"f", "k", "f"})},
		"QUEEN_RAFT_TLS_CA":     {"ca": withTLS(TLS{"f", "f", "ca"})},
		"QUEEN_BIND_ADDR":       {"0.0.0.0": func(c *Config) { c.Bind = "0.0.0.0" }},
		"QUEEN_RAFT_DIR":        {" /data ": func(c *Config) { c.Dir = "/data" }},
		"QUEEN_RAFT_NODE_ID":    {"3": withNodeID(3), "ordinal": withNodeID(8), "Ordinal": withNodeID(8)},
		"QUEEN_MAX_BODY_BYTES":  {"50331648": func(c *Config) { c.MaxBody = 48 << 20 }},
		"QUEEN_BODY_MEMORY_MB":  {"7": func(c *Config) { c.Limits.BodyMemory = 7 << 20 }},
		"QUEEN_MAX_CONNECTIONS": {"7": func(c *Config) { c.Limits.Connections = 7 }},
		"QUEEN_MAX_QUEUES":      {"7": func(c *Config) { c.Limits.Queues = 7 }},
		"QUEEN_MAX_PARTITIONS":  {"7": func(c *Config) { c.Limits.Partitions = 7 }},
		"QUEEN_DISK_RESERVE_MB": {"200": func(c *Config) { c.Limits.DiskReserve = 200 << 20 }},
		"QUEEN_AUTO_CREATE_QUEUES": {
			"false": func(c *Config) { c.AutoCreateQueues = false },
		},
		"QUEEN_ENCRYPTION_KEY": {" " + encryptionKey: func(c *Config) {
			c.EncryptionKey = secret.String(encryptionKey)
			c.Sink.WaitForRoster = true
			c.Sink.WaitIsDefault = true
		}},

		"QUEEN_RAFT_WRITE_TIMEOUT_MS":     {"3000": func(c *Config) { c.WriteTimeout = 3 * time.Second }},
		"QUEEN_ERASE_DEADLINE_SECONDS":    {"3600": func(c *Config) { c.EraseDeadline = time.Hour }},
		"QUEEN_SCRUB_INTERVAL_SECONDS":    {"3600": func(c *Config) { c.ScrubInterval = time.Hour }},
		"QUEEN_DEFAULT_RETENTION_SECONDS": {"7": func(c *Config) { c.DefaultRetention.Seconds = 7 }},
		"QUEEN_DEFAULT_RETENTION_BYTES":   {"7": func(c *Config) { c.DefaultRetention.Bytes = 7 }},

		"QUEEN_QUOTA_STORED_MB":           {"7": func(c *Config) { c.Quotas.StoredBytes = 7 << 20 }},
		"QUEEN_QUOTA_REQUESTS_PER_SECOND": {"7": func(c *Config) { c.Quotas.RequestsPerSecond = 7 }},
		"QUEEN_QUOTA_BYTES_PER_SECOND":    {"7": func(c *Config) { c.Quotas.BytesPerSecond = 7 }},

		"QUEEN_LOG_FORMAT": {"JSON": func(c *Config) { c.LogJSON = true }, "text": func(*Config) {}},
		"QUEEN_LOG_LEVEL":  {"Warning": func(c *Config) { c.LogLevel = zerolog.WarnLevel }, "info": func(*Config) {}},
		"QUEEN_PPROF_ADDR": {":6060": func(c *Config) { c.PprofAddr = ":6060" }},
		"QUEEN_S3_EMBEDDED": {
			"Yes": func(*Config) {}, "1": func(*Config) {}, "on": func(*Config) {}, "off": noSink, "0": noSink,
			"NO": noSink,
		},
		"QUEEN_S3_THREADS": {"64": func(c *Config) { c.Sink.Threads = 64 }},
		"QUEEN_S3_SHUTDOWN_GRACE_MS": {
			"100": func(c *Config) { c.Sink.ShutdownGrace = 100 * time.Millisecond }},
		"QUEEN_S3_QUEUES": {
			"b, a ,,b": func(c *Config) { c.Sink.Queues = []string{"b", "a"} },
			"*":        func(c *Config) { c.Sink.All, c.Sink.Queues = true, nil }},
		"QUEEN_S3_ENDPOINT": {
			"HTTPS://s3.example.com/": func(c *Config) { c.Sink.Endpoint = "https://s3.example.com" },
			"http://[::1]:9000":       func(c *Config) { c.Sink.Endpoint = "http://[::1]:9000" }},
		"QUEEN_S3_REGION":        {"auto": func(c *Config) { c.Sink.Region = "auto" }},
		"QUEEN_S3_BUCKET":        {"Other.Bucket-1": func(c *Config) { c.Sink.Bucket = "Other.Bucket-1" }},
		"QUEEN_S3_ACCESS_KEY":    {"k2": func(c *Config) { c.Sink.AccessKey = "k2" }},
		"QUEEN_S3_SECRET_KEY":    {"s=2": func(c *Config) { c.Sink.SecretKey = "s=2" }},
		"QUEEN_S3_SESSION_TOKEN": {"t=1": func(c *Config) { c.Sink.SessionToken = "t=1" }},
		"QUEEN_S3_PREFIX":        {"//a/b/": func(c *Config) { c.Sink.Prefix = "a/b" }},
		"QUEEN_S3_PATH_STYLE":    {"true": func(c *Config) { c.Sink.PathStyle = true }, "No": func(*Config) {}},
		"QUEEN_S3_SSE": {
			"aes256": func(c *Config) { c.Sink.SSE = "AES256" },
			"KMS":    func(c *Config) { c.Sink.SSE = "aws:kms" },
		},
		"QUEEN_S3_SSE_KMS_KEY_ID": {"key-1": func(c *Config) { c.Sink.SSE, c.Sink.SSEKMSKeyID = "aws:kms", "key-1" }},
		"QUEEN_S3_ROLE_ARN": {
			testRole:                  func(c *Config) { c.Sink.RoleARN = testRole },
			"arn:aws:iam:::role/ceph": func(c *Config) { c.Sink.RoleARN = "arn:aws:iam:::role/ceph" },
		},
		"QUEEN_S3_EXTERNAL_ID": {}, // needs a role; see aws_test.go
		"QUEEN_S3_EXPECTED_BUCKET_OWNER": {
			"012345678901": func(c *Config) { c.Sink.ExpectedOwner = "012345678901" }},
		"QUEEN_S3_STORAGE_CLASS": {
			"glacier_ir": func(c *Config) { c.Sink.StorageClass = "GLACIER_IR" },
			"hdd.Pool-2": func(c *Config) { c.Sink.StorageClass = "hdd.Pool-2" },
		},
		"QUEEN_S3_ACL": {"Bucket-Owner-Read": func(c *Config) { c.Sink.ACL = "bucket-owner-read" }},
		"QUEEN_S3_SINK": {
			"a.B_c-9":               func(c *Config) { c.Sink.Name = "a.B_c-9" },
			strings.Repeat("s", 64): func(c *Config) { c.Sink.Name = strings.Repeat("s", 64) },
		},
		"QUEEN_S3_FORMAT": {
			"NDJSON":  func(*Config) {},
			"json":    func(*Config) {},
			"Parquet": func(c *Config) { c.Sink.Format = "parquet" },
		},
		"QUEEN_S3_COMPRESSION": {
			"gz":   func(c *Config) { c.Sink.Compression = "gzip" },
			"OFF":  func(c *Config) { c.Sink.Compression = "none" },
			"zst":  func(*Config) {},
			"none": func(c *Config) { c.Sink.Compression = "none" },
		},
		"QUEEN_S3_COMPRESSION_LEVEL": {"9": func(c *Config) { c.Sink.CompressionLevel = 9 }},
		"QUEEN_S3_PARQUET_CODEC": {
			"snap": func(c *Config) { c.Sink.ParquetCodec = "snappy" },
			"zst":  func(*Config) {},
		},
		"QUEEN_S3_LAYOUT": {
			"Merged": func(*Config) {}, "per_partition": withLayout("per-partition"),
			"PerPartition": withLayout("per-partition"),
		},
		"QUEEN_S3_AUTO_COLUMNS":        {"off": func(*Config) {}}, // true needs the Parquet format, or it warns
		"QUEEN_S3_HOUR_MARKERS":        {"true": func(c *Config) { c.Sink.HourMarkers = true }},
		"QUEEN_S3_ICEBERG":             {"off": func(*Config) {}}, // true needs the Parquet format; see tenant_test.go
		"QUEEN_S3_ICEBERG_INTERVAL_MS": {"1000": func(c *Config) { c.Sink.IcebergInterval = time.Second }},
		"QUEEN_S3_ICEBERG_SNAPSHOT_HOURS": {
			"72": func(c *Config) { c.Sink.IcebergSnapshotAge = 72 * time.Hour }},
		"QUEEN_S3_ICEBERG_COMPACT": {"off": func(*Config) {}}, // true needs Iceberg
		"QUEEN_S3_GLUE_DATABASE":   {},                        // needs Iceberg; see tenant_test.go
		"QUEEN_S3_GLUE_ENDPOINT":   {},
		"QUEEN_S3_ALIGN": {
			"daily": withAlign("day"), "off": withAlign("none"), "hourly": withAlign("hour"), "none": withAlign("none"),
		},
		"QUEEN_S3_START": {
			"beginning": withStart("earliest"), "now": withStart("latest"), "END": withStart("latest"),
			"Earliest": withStart("earliest"),
		},
		"QUEEN_S3_TARGET_MB":        {"5120": func(c *Config) { c.Sink.TargetBytes = 5120 << 20 }},
		"QUEEN_S3_MAX_WINDOW_MS":    {"10000": func(c *Config) { c.Sink.MaxWindow = 10 * time.Second }},
		"QUEEN_S3_MEMORY_MB":        {"1": func(c *Config) { c.Sink.MemoryBytes = 1 << 20 }},
		"QUEEN_S3_HISTORY_CACHE_MB": {"1": func(c *Config) { c.Sink.HistoryCacheBytes = 1 << 20 }},
		"QUEEN_S3_WAIT_FOR_ROSTER":  {"true": func(c *Config) { c.Sink.WaitForRoster = true }},
		"QUEEN_S3_FETCH_CONCURRENCY": {
			"256": func(c *Config) { c.Sink.FetchConcurrency = 256 }},
		"QUEEN_S3_DISCOVERY_INTERVAL_MS": {
			"10": func(c *Config) { c.Sink.DiscoveryInterval = 10 * time.Millisecond }},
		"QUEEN_S3_SAFE_GUARD_MS": {"0": func(c *Config) { c.Sink.SafeGuard = 0 }},
		"QUEEN_S3_LEASE_TTL_MS":  {"1000": func(c *Config) { c.Sink.LeaseTTL = time.Second }},
		"QUEEN_S3_MULTIPART_THRESHOLD_MB": {
			"5":  func(c *Config) { c.Sink.MultipartThreshold, c.Sink.MultipartThresholdSet = 5<<20, true },
			"64": func(c *Config) { c.Sink.MultipartThresholdSet = true },
		},
		"QUEEN_S3_CHECKPOINT_EVERY": {"7": func(c *Config) { c.Sink.CheckpointEvery = 7 }},
		"QUEEN_S3_INSTANCE": {
			"a":        func(c *Config) { c.Sink.Instance = "a/node-1" },
			"a/node-1": func(c *Config) { c.Sink.Instance = "a/node-1" },
		},
		"QUEEN_S3_CRASH_AT": {
			"Mid_Upload": func(c *Config) { c.Sink.CrashAt = "mid_upload" }, "off": func(*Config) {},
			"none": func(*Config) {},
		},
	}

	for _, s := range Settings() {
		values, ok := cases[s.Env]
		// security_test.go, proxy_test.go and kafka_test.go have the other cases.
		testedElsewhere := parseEnviron(securityEnv)[s.Env] != "" || strings.HasPrefix(s.Env, "QUEEN_PROXY_") ||
			strings.HasPrefix(s.Env, "QUEEN_KAFKA_")
		if !ok && !testedElsewhere {
			t.Errorf("%s has no case", s.Env)
		}

		for value, effect := range values {
			t.Run(s.Env+"="+value, func(t *testing.T) {
				env := []string{s.Env + "=" + value}
				if s.Env == "QUEEN_S3_SSE_KMS_KEY_ID" {
					env = append(env, "QUEEN_S3_SSE=aws:kms")
				}
				if strings.HasPrefix(s.Env, "QUEEN_RAFT_") {
					env = append(env, "QUEEN_RAFT_TOKEN=long-raft-secret")
				}
				if strings.HasPrefix(s.Env, "QUEEN_RAFT_TLS_") {
					env = append(env, "QUEEN_RAFT_LISTEN=a:1", "QUEEN_RAFT_TLS_CERT=f", "QUEEN_RAFT_TLS_KEY=f",
						"QUEEN_RAFT_TLS_CA=f")
				}

				got, err := FromEnv(sinkEnv(append(env, "QUEEN_S3_THREADS=1", "QUEEN_S3_MEMORY_MB=512")...))
				if err != nil {
					t.Fatal(err)
				}

				want := defaults()
				effect(&want)
				if want.Cluster != nil {
					want.Warnings = append(want.Warnings, want.Cluster.plaintextWarning()...)
				}
				if d := cmp.Diff(want, got); d != "" {
					t.Error(d)
				}
			})
		}
	}
}

func withNodeID(id int) func(*Config) {
	return func(c *Config) { c.NodeID, c.Sink.Instance = id, fmt.Sprintf("node-%d@pod-7", id) }
}
func withAlign(to string) func(*Config) { return func(c *Config) { c.Sink.Align = to } }

func withLayout(to string) func(*Config) { return func(c *Config) { c.Sink.Layout = to } }
func withStart(at string) func(*Config)  { return func(c *Config) { c.Sink.Start = at } }
func noSink(c *Config) {
	c.Sink = nil
	c.Warnings = []string{
		"ignoring QUEEN_S3_THREADS and 7 more settings, because the sink is off: " +
			"set QUEEN_S3_EMBEDDED=true to turn it on",
	}
}

func TestSecretsAreNeverPrinted(t *testing.T) {
	c, err := FromEnv(sinkEnv("QUEEN_RAFT_LISTEN=a:1", "QUEEN_RAFT_TOKEN=hunter2",
		"QUEEN_ENCRYPTION_KEY="+encryptionKey))
	if err != nil {
		t.Fatal(err)
	}

	j, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	text, _ := c.Sink.SecretKey.MarshalText()
	key := c.Sink.SecretKey
	shown := fmt.Sprintf("%v %+v %#v %+v %#v", *c.Sink, *c.Sink, *c.Sink, c, c) +
		fmt.Sprintf("%s %q %x %X %d %v", key, key, key, key, key, []any{key}) +
		fmt.Sprintf("%v %+v %#v", *c.Cluster, *c.Cluster, *c.Cluster) +
		string(j) + string(text) + key.String() + key.GoString()

	for _, leak := range []string{"hunter2", "68756e74", "68756E74", encryptionKey[:16]} {
		if strings.Contains(shown, leak) {
			t.Errorf("the secret leaks as %s in %s", leak, shown)
		}
	}
	if c.Sink.SecretKey.Reveal() != "hunter2hunter2" || !c.Sink.SecretKey.Set() {
		t.Error("the secret is lost")
	}
}

func TestMisplacedPasswordIsNotShown(t *testing.T) {
	for _, name := range []string{
		registryURL, registryUser, "JWT_JWKS_URL", "QUEEN_S3_ENDPOINT", "QUEEN_S3_GLUE_ENDPOINT", "QUEEN_S3_BUCKET",
	} {
		for _, address := range []string{"ada:swordfish@host:1", "s3://ada:/swordfish@host:1"} {
			values, err := Effective(sinkEnv(name+"="+address, "QUEEN_KAFKA_PORT=9092", "JWT_ENABLED=true"))
			if !strings.Contains(fmt.Sprint(err), name) {
				t.Errorf("%s=%s is not rejected: %v", name, address, err)
			}
			if strings.Contains(fmt.Sprint(values, err), "swordfish") {
				t.Errorf("%s=%s shows the password in a value, or in the error: %v", name, address, err)
			}
		}
	}
	const role = "arn:aws:iam::123456789012:role/ada@example"
	if shown := settingNamed("QUEEN_S3_ROLE_ARN").display(role); shown != role {
		t.Errorf("the role %s has no password, but is shown as %s", role, shown)
	}
}

// Every field of Config and Sink is filled by some setting. A field that no setting changes would
// be useless.
func TestEveryFieldIsFilled(t *testing.T) {
	c, err := FromEnv(sinkEnv("QUEEN_LOG_FORMAT=json", "QUEEN_S3_PATH_STYLE=1", "QUEEN_S3_SSE=kms",
		"QUEEN_S3_SSE_KMS_KEY_ID=k", "QUEEN_S3_SESSION_TOKEN=t", "QUEEN_PPROF_ADDR=:6060",
		"QUEEN_S3_COMPRESSION_LEVEL=3", "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true",
		"QUEEN_S3_ICEBERG_COMPACT=true", "QUEEN_S3_HOUR_MARKERS=true", "QUEEN_S3_QUEUES=a,b.*",
		"QUEEN_S3_AUTO_COLUMNS=true", "QUEEN_KAFKA_SCHEMA_REGISTRY_URL=http://r", "QUEEN_KAFKA_DECODE_TOPICS=*",
		"QUEEN_S3_GLUE_DATABASE=db", "QUEEN_S3_GLUE_ENDPOINT=http://glue",
		"QUEEN_S3_ROLE_ARN="+testRole, "QUEEN_S3_EXTERNAL_ID=id", "QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012",
		"QUEEN_S3_STORAGE_CLASS=STANDARD", "QUEEN_S3_ACL=private", "QUEEN_S3_START=latest",
		"QUEEN_BOGUS=1", "QUEEN_ENCRYPTION_KEY="+encryptionKey, "QUEEN_RAFT_PEERS=1=a:1/b:2", "QUEEN_RAFT_JOIN=true",
		"QUEEN_RAFT_TOKEN=hunter2hunter2", "QUEEN_RAFT_FORCE_RECOVER=1", "QUEEN_PROXY_EMBEDDED=true",
		"QUEEN_RAFT_TLS_CERT=c", "QUEEN_RAFT_TLS_KEY=k", "QUEEN_RAFT_TLS_CA=ca",
		"QUEEN_S3_MULTIPART_THRESHOLD_MB=5", "QUEEN_CONFIRM_CLOCK_DATE=2031-02-03", "QUEEN_QUOTA_STORED_MB=1",
		"QUEEN_DEFAULT_RETENTION_SECONDS=1", "QUEEN_ERASE_DEADLINE_SECONDS=3600",
		"QUEEN_RAFT_WRITE_TIMEOUT_MS=3000", "QUEEN_KAFKA_PORT=9092", "QUEEN_S3_WAIT_FOR_ROSTER=true"))
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range []reflect.Value{reflect.ValueOf(c), reflect.ValueOf(*c.Sink), reflect.ValueOf(*c.Cluster)} {
		for i := range v.NumField() {
			if name := v.Type().Field(i).Name; v.Field(i).IsZero() && name != "All" && name != "Ambient" &&
				name != "KeyFiles" && name != "WaitIsDefault" {
				t.Errorf("%s.%s is not filled", v.Type().Name(), name)
			}
		}
	}
}
