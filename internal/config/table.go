package config

import (
	"math"
	"runtime"
	"slices"
	"strconv"
)

// Scope is the component that a setting configures.
type Scope string

// The scopes, in the order of the docs.
const (
	Broker  Scope = "the broker"    // always read
	Process Scope = "the sink here" // how this process runs its sinks
	PerSink Scope = "per sink"      // destination and output of one sink
	Node    Scope = "node-wide"     // shared by all sinks of a node
)

// Kind is the type of a setting's value.
type Kind uint8

// The kinds of values.
const (
	Text    Kind = iota
	Number       // an integer from Min to Max, multiplied by Unit
	Boolean      // true/1/yes/on, false/0/no/off
	Choice       // one of Options
)

// Option is one value of a Choice.
type Option struct {
	Value       string
	Aliases     []string
	Description string // follows Value in parentheses, in errors and docs
}

// Setting defines one environment variable.
type Setting struct {
	Env        string
	Scope      Scope
	Kind       Kind
	Default    string // as it would be written in the environment; empty = unset
	DefaultDoc string // describes a computed default in the docs
	Required   bool
	FromFile   bool // the variable Env+"_FILE" may name a file with the value; set for all secrets
	Shared     bool // all nodes of a cluster must have the same value; see Config.SharedValues
	Min, Max   int64
	Unit       int64    // Number: multiplier that converts to the field's unit
	Noun       string   // Choice: completes the error "is not a <noun>"
	Options    []Option // Choice
	Integer    bool     // Number: errors use the form "is not an integer in a..=b"
	// Purpose begins with a phrase that errors quote: a singular noun phrase that completes "It is",
	// or for a Boolean a clause that begins with "whether". Remarks for the docs may follow after "; ".
	Purpose string
	// NotForTenants marks a PerSink setting that only the sink of the environment can have.
	NotForTenants bool

	field func(*Config) any // returns a pointer to the target field
	// parse, if set, is used instead of field, for a value that needs custom parsing.
	parse func(s *Setting, c *Config, env environment, v string) error
	// effective returns a pointer to the value that parse has stored. A Shared setting without field needs it.
	effective func(*Config) any
}

const (
	mib = int64(1) << 20
	ms  = int64(1_000_000)
	day = 86_400_000 * ms

	// DefaultDir is the default data directory.
	DefaultDir = "./queen-data"
	// MaxBodyLimit is the largest value of QUEEN_MAX_BODY_BYTES: an entry of the log cannot be
	// larger.
	MaxBodyLimit = 48 << 20
)

// Settings returns the table, in the order in which it is read, validated and documented.
func Settings() []Setting {
	all := brokerSettings()
	all = append(all, securitySettings()...)
	all = append(all, proxySettings()...)
	all = append(all, kafkaSettings()...)
	all = append(all, schemaRegistrySettings()...)
	all = append(all, processSettings()...)
	all = append(all, targetSettings()...)
	all = append(all, outputSettings()...)
	return append(all, nodeSettings()...)
}

// settingNamed returns the setting of a variable, which must be in the table.
func settingNamed(name string) *Setting {
	all := Settings()
	return &all[slices.IndexFunc(all, func(s Setting) bool { return s.Env == name })]
}

func brokerSettings() []Setting {
	return []Setting{
		{
			Env: "PORT", Scope: Broker, Kind: Number, Default: "6632", Max: 65535, Unit: 1,
			Purpose: "the port of the HTTP API; 0 lets the system pick a free one",
			field:   func(c *Config) any { return &c.Port },
		},
		{
			Env: "QUEEN_BIND_ADDR", Scope: Broker, DefaultDoc: "127.0.0.1, or 0.0.0.0 with JWT_ENABLED",
			Purpose: "the address that the HTTP API listens on",
			parse:   parseBind,
		},
		{
			Env: "QUEEN_RAFT_DIR", Scope: Broker, Default: DefaultDir,
			Purpose: "this node's data directory (log, state and record bodies); it is created if missing",
			field:   func(c *Config) any { return &c.Dir },
		},
		{
			Env: "QUEEN_RAFT_NODE_ID", Scope: Broker, Kind: Number, Default: "1", Min: 1, Max: math.MaxInt32, Unit: 1,
			Purpose: "this node's ID; `ordinal` uses the numeric suffix of HOSTNAME, plus 1 (queen-0 is node 1)",
			parse:   parseNodeID,
		},
		{
			Env: "QUEEN_RAFT_PEERS", Scope: Broker,
			Purpose: "the list of initial cluster members, including this node, as " +
				"`id=host:raftport/host:httpport,…`; a new cluster forms when all of them are empty and have the " +
				"same list; afterwards the list sets this node's advertised addresses, and changes no membership",
			parse: parsePeers,
		},
		{
			Env: "QUEEN_RAFT_JOIN", Scope: Broker, Kind: Boolean, Default: "false",
			Purpose: "whether a node with an empty data directory waits to be added to an existing cluster",
			parse:   parseJoin,
		},
		{
			Env: "QUEEN_RAFT_FORCE_RECOVER", Scope: Broker,
			Purpose: "after a majority of the nodes is lost for good: the ID of the surviving node, which becomes " +
				"the only member; it acts once, and is safe to leave set " +
				"(see `queen docs recovery recover-from-a-lost-quorum`)",
			parse: parseForceRecover,
		},
		{
			Env: "QUEEN_RAFT_WRITE_TIMEOUT_MS", Scope: Broker, Kind: Number, Default: "15000",
			Min: 2000, Max: 3_600_000, Unit: ms,
			Purpose: "the number of milliseconds that the disk may hang before the node exits; a node exits only if " +
				"the other nodes can go on without it",
			field: func(c *Config) any { return &c.WriteTimeout },
		},
		{
			Env: "QUEEN_RAFT_CLUSTER_VERSION_MS", Scope: Broker, Kind: Number, Default: "1000", Min: 0,
			Max: 3_600_000, Unit: ms,
			Purpose: "the number of milliseconds between the leader's attempts to raise the cluster version; 0 keeps " +
				"the current version, so that an upgrade can be rolled back",
			field: func(c *Config) any { return &c.UpgradeInterval },
		},
		{
			Env: "QUEEN_RAFT_LISTEN", Scope: Broker,
			DefaultDoc: "0.0.0.0 with this node's port in QUEEN_RAFT_PEERS, or else 7400",
			Purpose: "the address on which this node listens for other cluster nodes; write it as host:port. It " +
				"turns on cluster mode, even without QUEEN_RAFT_PEERS",
			parse: parseListen,
		},
		{
			Env: "QUEEN_RAFT_TOKEN", Scope: Broker, Shared: true, FromFile: true,
			Purpose:   "the shared secret that authenticates cluster nodes",
			parse:     parseToken,
			effective: func(c *Config) any { return &c.Cluster.Token },
		},
		{
			Env: "QUEEN_RAFT_TLS_CERT", Scope: Broker,
			Purpose: "the path of this node's PEM certificate, valid as server and client for the host of its raft " +
				"address; it enables mutual TLS 1.3 between nodes. All three files are reloaded when they change",
			parse: parsePEMPath(func(c *Config) *string { return &c.ensureCluster().TLS.Cert }),
		},
		{
			Env: "QUEEN_RAFT_TLS_KEY", Scope: Broker,
			Purpose: "the path of the private key for QUEEN_RAFT_TLS_CERT",
			parse:   parsePEMPath(func(c *Config) *string { return &c.ensureCluster().TLS.Key }),
		},
		{
			Env: "QUEEN_RAFT_TLS_CA", Scope: Broker,
			Purpose: "the path of the CA certificate that signs all node certificates",
			parse:   parsePEMPath(func(c *Config) *string { return &c.ensureCluster().TLS.CA }),
		},
		{
			Env: "QUEEN_MAX_CLOCK_JUMP_DAYS", Scope: Broker, Shared: true, Kind: Number,
			Default: "30", Min: 1, Max: 36_500, Unit: day,
			Purpose: "the number of days that the log clock may jump ahead; this includes downtime, and a larger " +
				"jump needs QUEEN_CONFIRM_CLOCK_DATE",
			field: func(c *Config) any { return &c.MaxClockJump },
		},
		{
			Env: "QUEEN_CONFIRM_CLOCK_DATE", Scope: Broker,
			Purpose: "today's date in UTC, as YYYY-MM-DD, to confirm a jump of more than QUEEN_MAX_CLOCK_JUMP_DAYS; " +
				"it counts only on that day and the next, and is safe to leave set " +
				"(see `queen docs operations start-after-more-than-30-days`)",
			parse: parseConfirmedDate,
		},
		{
			Env: "QUEEN_MAX_BODY_BYTES", Scope: Broker, Shared: true, Kind: Number, Min: 1, Max: MaxBodyLimit, Unit: 1,
			Default:    strconv.Itoa(defaultMaxBody(MemoryLimit())),
			DefaultDoc: "33554432; 16, 8 or 4 MiB with less than 1,536, 768 or 384 MiB of memory",
			Purpose: "the maximum number of bytes in a request body; it also applies after decompression, and larger " +
				"requests are rejected with 413",
			field: func(c *Config) any { return &c.MaxBody },
		},
		{
			Env: "QUEEN_BODY_MEMORY_MB", Scope: Broker, Kind: Number, Min: 1, Max: 1 << 20, Unit: mib,
			DefaultDoc: "1/32 of the memory, at most 128, and at least twice the largest body",
			Purpose: "the number of MiB of memory for all request bodies together; all responses get the same " +
				"amount, and so do all waiting requests. Requests that do not fit are rejected with 429",
			field: func(c *Config) any { return &c.Limits.BodyMemory },
		},
		{
			Env: "QUEEN_MAX_CONNECTIONS", Scope: Broker, Kind: Number, Default: "10000", Min: 4,
			Max: math.MaxInt32, Unit: 1,
			Purpose: "the maximum number of HTTP connections; an eighth of the open file limit applies if that is less",
			field:   func(c *Config) any { return &c.Limits.Connections },
		},
		{
			Env: "QUEEN_AUTO_CREATE_QUEUES", Scope: Broker, Shared: true, Kind: Boolean, Default: "true",
			Purpose: "whether a push, a timer, a pop or a Kafka client creates an unknown queue by using it; if " +
				"false, a push gets 404, and a pop finds no messages",
			field: func(c *Config) any { return &c.AutoCreateQueues },
		},
		{
			Env: "DEFAULT_SUBSCRIPTION_MODE", Scope: Broker, Shared: true, Kind: Choice,
			Default: "all", Noun: "subscription mode",
			Options: []Option{
				{Value: "all", Aliases: []string{"from_beginning"}, Description: "at the oldest message"},
				{Value: "new", Aliases: []string{"new-only"}, Description: "after the existing messages"},
			},
			Purpose: "where an HTTP consumer group starts if its first pop has no `subscriptionMode`",
			field:   func(c *Config) any { return &c.SubscriptionMode },
		},
		{
			Env: "QUEEN_MAX_QUEUES", Scope: Broker, Shared: true, Kind: Number,
			Default: "20000", Min: 1, Max: math.MaxInt32, Unit: 1,
			Purpose: "the maximum number of queues; requests that would create more are rejected with 409",
			field:   func(c *Config) any { return &c.Limits.Queues },
		},
		{
			Env: "QUEEN_MAX_PARTITIONS", Scope: Broker, Shared: true, Kind: Number, Default: "5000000", Min: 1,
			Max: math.MaxInt32, Unit: 1,
			Purpose: "the maximum number of partitions of all queues together; each counts once per consumer group, " +
				"and requests that would create more are rejected with 409",
			field: func(c *Config) any { return &c.Limits.Partitions },
		},
		{
			Env: "QUEEN_DISK_RESERVE_MB", Scope: Broker, Kind: Number, Min: 128, Max: math.MaxInt32, Unit: mib,
			DefaultDoc: "512, or half of the disk if that is less",
			Purpose: "the number of MiB that must stay free on the disk; below that, requests that store data are " +
				"rejected with 507",
			field: func(c *Config) any { return &c.Limits.DiskReserve },
		},
		{
			Env: "QUEEN_ERASE_DEADLINE_SECONDS", Scope: Broker, Shared: true, Kind: Number, Default: "86400",
			Min: 120, Max: math.MaxInt32, Unit: 1000 * ms,
			Purpose: "the number of seconds that a removed payload may stay on this node's disk; this applies to " +
				"retention and to deletes",
			field: func(c *Config) any { return &c.EraseDeadline },
		},
		{
			Env: "QUEEN_SCRUB_INTERVAL_SECONDS", Scope: Broker, Kind: Number, Default: "86400",
			Min: 1, Max: math.MaxInt32, Unit: 1000 * ms,
			Purpose: "the number of seconds in which this node reads all its files once to find and repair damage",
			field:   func(c *Config) any { return &c.ScrubInterval },
		},
		{
			Env: "QUEEN_DEFAULT_RETENTION_SECONDS", Scope: Broker, Shared: true, Kind: Number, Default: "0",
			Max: math.MaxInt32, Unit: 1,
			Purpose: "the number of seconds that a new queue keeps its records; it sets retentionSeconds, and 0 " +
				"means no limit; in a cluster, a majority of the voters decides",
			field: func(c *Config) any { return &c.DefaultRetention.Seconds },
		},
		{
			Env: "QUEEN_DEFAULT_RETENTION_BYTES", Scope: Broker, Shared: true, Kind: Number,
			Default: "0", Max: 1 << 50, Unit: 1,
			Purpose: "the number of bytes that a new queue keeps; it sets retentionBytes, and 0 means no limit; " +
				"in a cluster, a majority of the voters decides",
			field: func(c *Config) any { return &c.DefaultRetention.Bytes },
		},
		{
			Env: "QUEEN_QUOTA_STORED_MB", Scope: Broker, Shared: true, Kind: Number,
			Default: "0", Max: math.MaxInt32, Unit: mib,
			Purpose: "the number of MiB that a tenant may store by default; 0 means no limit " +
				"(see `queen docs tenants quotas`)",
			field: func(c *Config) any { return &c.Quotas.StoredBytes },
		},
		{
			Env: "QUEEN_QUOTA_REQUESTS_PER_SECOND", Scope: Broker, Shared: true, Kind: Number, Default: "0",
			Max: math.MaxInt32, Unit: 1,
			Purpose: "the number of requests per second that a tenant may send to each node by default; 0 means no " +
				"limit",
			field: func(c *Config) any { return &c.Quotas.RequestsPerSecond },
		},
		{
			Env: "QUEEN_QUOTA_BYTES_PER_SECOND", Scope: Broker, Shared: true, Kind: Number, Default: "0",
			Max: math.MaxInt32, Unit: 1,
			Purpose: "the number of bytes per second that a tenant may send to each node by default; request bodies " +
				"count after decompression, and 0 means no limit",
			field: func(c *Config) any { return &c.Quotas.BytesPerSecond },
		},
		{
			Env: "QUEEN_ENCRYPTION_KEY", Scope: Broker, Shared: true, FromFile: true,
			Purpose: "the key that encrypts payloads at rest; it applies to queues with encryptionEnabled, has 64 " +
				"hex digits (32 bytes), and is never logged or returned",
			parse:     parseEncryptionKey,
			effective: effectiveEncryptionKey,
		},
		{
			Env: "QUEEN_LOG_FORMAT", Scope: Broker, Kind: Choice, Default: "text", Noun: "log format",
			Options: []Option{
				{Value: "text", Aliases: []string{"pretty", "console"}, Description: "one readable line per event"},
				{Value: "json", Description: "one JSON object per event"},
			},
			Purpose: "the format of log lines on stderr",
			parse:   parseLogFormat,
		},
		{
			Env: "QUEEN_LOG_LEVEL", Scope: Broker, Kind: Choice, Default: "info", Noun: "log level",
			Options: []Option{
				{Value: "error", Description: "failures and administrative changes"},
				{
					Value: "warn", Aliases: []string{"warning"},
					Description: "adds retries, denials and ineffective settings",
				},
				{Value: "info", Description: "adds startup and commits"},
				{Value: "debug", Description: "adds rejected requests and raft's routine messages"},
			},
			Purpose: "the lowest severity that is logged",
			parse:   parseLogLevel,
		},
		{
			Env: "QUEEN_PPROF_ADDR", Scope: Broker,
			Purpose: "the address that serves Go's profiles; write it as host:port, such as 127.0.0.1:6060. The " +
				"profiles are at /debug/pprof/, without authentication. Unset opens no port",
			parse: parsePprofAddr,
		},
	}
}

func processSettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_S3_EMBEDDED", Scope: Broker, Kind: Boolean, Default: "false",
			Purpose: "whether this node runs the S3 sink; if false, all other sink settings are ignored",
			parse:   parseEmbedded,
		},
		{
			Env: "QUEEN_S3_THREADS", Scope: Process, Kind: Number,
			Default:    strconv.Itoa(defaultThreads(runtime.NumCPU())),
			DefaultDoc: "a quarter of the cores, 1 or 2", Min: 1, Max: 64, Unit: 1, Integer: true,
			Purpose: "the number of windows that are encoded concurrently, across all sinks",
			field:   func(c *Config) any { return &c.Sink.Threads },
		},
		{
			Env: "QUEEN_S3_SHUTDOWN_GRACE_MS", Scope: Process, Kind: Number, Default: "30000", Min: 100, Max: 3_600_000,
			Unit: ms, Integer: true,
			Purpose: "the number of milliseconds that the drain may take, counted from SIGTERM",
			field:   func(c *Config) any { return &c.Sink.ShutdownGrace },
		},
	}
}

func targetSettings() []Setting {
	return append([]Setting{
		{
			Env: "QUEEN_S3_QUEUES", Scope: PerSink, Shared: true, Required: true,
			Purpose: "the list of queues to mirror, such as `orders,events`, or `*` for all queues; the list may " +
				"have patterns such as `events.*` and exclusions such as `!events.debug`. No pattern selects a " +
				"compacted topic",
			parse:     parseQueues,
			effective: effectiveQueues,
		},
		{
			Env: "QUEEN_S3_ENDPOINT", Scope: PerSink, Required: true,
			Purpose: "the URL of the object store, such as https://s3.eu-west-1.amazonaws.com; it has http:// or " +
				"https://, a host and an optional port",
			parse: parseEndpoint,
		},
		{
			Env: "QUEEN_S3_REGION", Scope: PerSink, Required: true,
			Purpose: "the region of the bucket, such as us-east-1; requests are signed for it, and gateways commonly " +
				"accept us-east-1",
			parse: parseRegion,
		},
		{
			Env: "QUEEN_S3_BUCKET", Scope: PerSink, Shared: true, Required: true,
			Purpose:   "the name of the bucket that holds the lake; it has no slash or space",
			parse:     parseBucket,
			effective: func(c *Config) any { return &c.Sink.Bucket },
		},
		{
			Env: "QUEEN_S3_ACCESS_KEY", Scope: PerSink, FromFile: true,
			DefaultDoc: "the AWS credentials of this process",
			Purpose:    "the access key ID that belongs to QUEEN_S3_SECRET_KEY",
			field:      func(c *Config) any { return &c.Sink.AccessKey },
		},
		{
			Env: "QUEEN_S3_SECRET_KEY", Scope: PerSink, FromFile: true,
			DefaultDoc: "the AWS credentials of this process",
			Purpose:    "the secret access key that belongs to QUEEN_S3_ACCESS_KEY; it is never logged or returned",
			field:      func(c *Config) any { return &c.Sink.SecretKey },
		},
		{
			Env: "QUEEN_S3_SESSION_TOKEN", Scope: PerSink, FromFile: true,
			Purpose: "the session token for temporary keys; the files of the token and the keys " +
				"are read again when the store refuses them",
			field: func(c *Config) any { return &c.Sink.SessionToken },
		},
		{
			Env: "QUEEN_S3_PREFIX", Scope: PerSink, Shared: true, Default: "queen",
			Purpose:   "the path of the lake inside the bucket, such as queen or data/raw; outer slashes are dropped",
			parse:     parsePrefix,
			effective: func(c *Config) any { return &c.Sink.Prefix },
		},
		{
			Env: "QUEEN_S3_PATH_STYLE", Scope: PerSink, Kind: Boolean, Default: "false",
			Purpose: "whether to use path-style URLs, which MinIO and most gateways require. An endpoint that " +
				"is an IP address always gets them",
			field: func(c *Config) any { return &c.Sink.PathStyle },
		},
		{
			Env: "QUEEN_S3_SSE", Scope: PerSink, Shared: true, Kind: Choice, Noun: "mode of encryption",
			Options: []Option{
				{Value: "AES256", Description: "encrypts with the store's own keys"},
				{Value: "aws:kms", Aliases: []string{"kms"}, Description: "encrypts with a KMS key"},
			},
			Purpose: "the server-side encryption requested for every upload; " +
				"unset sends no header and the bucket's default applies",
			field: func(c *Config) any { return &c.Sink.SSE },
		},
		{
			Env: "QUEEN_S3_SSE_KMS_KEY_ID", Scope: PerSink, Shared: true,
			Purpose: "the KMS key of QUEEN_S3_SSE=aws:kms; unset uses the account's default key",
			field:   func(c *Config) any { return &c.Sink.SSEKMSKeyID },
		},
		{
			Env: "QUEEN_S3_SINK", Scope: PerSink, Default: "default",
			Purpose: "the name of this sink; it scopes the KV documents and is what retentionSinkHold refers to",
			parse:   parseSinkName,
		},
	}, awsSettings()...)
}

func outputSettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_S3_FORMAT", Scope: PerSink, Shared: true, Kind: Choice, Default: "jsonl", Noun: "format",
			Options: []Option{
				{Value: "jsonl", Aliases: []string{"json", "ndjson"}, Description: "one JSON line per record"},
				{Value: "parquet", Description: "a columnar format"},
			},
			Purpose: "the format of data objects",
			field:   func(c *Config) any { return &c.Sink.Format },
		},
		{
			Env: "QUEEN_S3_COMPRESSION", Scope: PerSink, Shared: true, Kind: Choice, Default: "zstd", Noun: "codec",
			Options: []Option{
				{Value: "zstd", Aliases: []string{"zst"}, Description: "smallest and fastest"},
				{Value: "gzip", Aliases: []string{"gz"}, Description: "most widely supported"},
				{
					Value: "none", Aliases: []string{"off"},
					Description: "plain JSONL; Parquet has its own setting, QUEEN_S3_PARQUET_CODEC",
				},
			},
			Purpose: "the compression of JSONL objects",
			field:   func(c *Config) any { return &c.Sink.Compression },
		},
		{
			Env: "QUEEN_S3_PARQUET_CODEC", Scope: PerSink, Shared: true, Kind: Choice, Default: "zstd", Noun: "codec",
			Options: []Option{
				{Value: "zstd", Aliases: []string{"zst"}, Description: "smallest"},
				{Value: "snappy", Aliases: []string{"snap"}, Description: "quickest to read"},
			},
			Purpose: "the codec of Parquet objects",
			field:   func(c *Config) any { return &c.Sink.ParquetCodec },
		},
		{
			Env: "QUEEN_S3_COMPRESSION_LEVEL", Scope: PerSink, Shared: true, Kind: Number,
			Default: "0", Max: 9, Unit: 1,
			Purpose: "the compression level of zstd or gzip; a higher one is slower, and usually smaller; 0 selects " +
				"1 for zstd and 6 for gzip, and zstd rounds down to 1, 3 or 6",
			field: func(c *Config) any { return &c.Sink.CompressionLevel },
		},
		{
			Env: "QUEEN_S3_LAYOUT", Scope: PerSink, Shared: true, Kind: Choice, Default: "merged", Noun: "layout",
			Options: []Option{
				{Value: "merged", Description: "one object per window"},
				{
					Value: "per-partition", Aliases: []string{"per_partition", "perpartition"},
					Description: "one object per partition and window",
				},
			},
			Purpose: "how a window is spread over objects",
			field:   func(c *Config) any { return &c.Sink.Layout },
		},
		{
			Env: "QUEEN_S3_ALIGN", Scope: PerSink, Shared: true, Kind: Choice, Default: "hour", Noun: "alignment",
			Options: []Option{
				{
					Value: "hour", Aliases: []string{"hourly"},
					Description: "no window crosses a full hour",
				},
				{
					Value: "day", Aliases: []string{"daily"},
					Description: "no window crosses midnight, and keys have no hour=",
				},
				{Value: "none", Aliases: []string{"off"}, Description: "a window may cross both"},
			},
			Purpose: "the boundary that no window crosses",
			field:   func(c *Config) any { return &c.Sink.Align },
		},
		{
			Env: "QUEEN_S3_AUTO_COLUMNS", Scope: PerSink, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether each field of the payloads gets a column of its own; this applies to the queues " +
				"that are mirrored as Parquet (see `queen docs columns`)",
			field: func(c *Config) any { return &c.Sink.AutoColumns },
		},
		{
			Env: "QUEEN_S3_HOUR_MARKERS", Scope: PerSink, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether to write a marker object when an hour of a queue is complete; " +
				"this needs the alignment hour",
			field: func(c *Config) any { return &c.Sink.HourMarkers },
		},
		{
			Env: "QUEEN_S3_ICEBERG", Scope: PerSink, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether to publish each queue as an Apache Iceberg table; " +
				"this needs the format parquet, and the alignment hour or day",
			field: func(c *Config) any { return &c.Sink.Iceberg },
		},
		{
			Env: "QUEEN_S3_ICEBERG_INTERVAL_MS", Scope: PerSink, Shared: true, Kind: Number,
			Default: "60000", Min: 1000, Max: 600_000, Unit: ms,
			Purpose: "the number of milliseconds between two versions of a busy Iceberg table; the table trails the " +
				"lake by up to this long, and a shorter time writes more metadata",
			field: func(c *Config) any { return &c.Sink.IcebergInterval },
		},
		{
			Env: "QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", Scope: PerSink, Shared: true, Kind: Number,
			Default: "24", Max: 8760, Unit: 3_600_000 * ms,
			Purpose: "the number of hours that an Iceberg table keeps a snapshot after a newer one has replaced it; " +
				"a table keeps at most 1,000 snapshots",
			field: func(c *Config) any { return &c.Sink.IcebergSnapshotAge },
		},
		{
			Env: "QUEEN_S3_START", Scope: PerSink, Shared: true, Kind: Choice,
			Default: "earliest", Noun: "start position",
			Options: []Option{
				{
					Value: "latest", Aliases: []string{"now", "end"},
					Description: "from when the sink was first configured for the queue",
				},
				{
					Value: "earliest", Aliases: []string{"beginning"},
					Description: "from the oldest retained record",
				},
			},
			Purpose: "where the sink starts in a queue that it has not mirrored before; it is decided once per queue",
			field:   func(c *Config) any { return &c.Sink.Start },
			parse:   parseStart,
		},
		{
			Env: "QUEEN_S3_TARGET_MB", Scope: PerSink, Shared: true, Kind: Number,
			Default: "128", Min: 1, Max: 5120, Unit: mib,
			Purpose: "the number of MiB of uncompressed records at which a window closes",
			field:   func(c *Config) any { return &c.Sink.TargetBytes },
		},
		{
			Env: "QUEEN_S3_MAX_WINDOW_MS", Scope: PerSink, Shared: true, Kind: Number, Default: "300000", Min: 100,
			Max: 86_400_000, Unit: ms,
			Purpose: "the number of milliseconds that a window may stay open; a record reaches the lake within this " +
				"time, plus the guard and the discovery interval",
			field: func(c *Config) any { return &c.Sink.MaxWindow },
		},
	}
}

func nodeSettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_S3_MEMORY_MB", Scope: Node, Kind: Number, Min: 1, Max: 1_048_576, Unit: mib,
			Default:    strconv.Itoa(defaultSinkMemoryMB(MemoryLimit())),
			DefaultDoc: "a quarter of the memory, at most 512",
			Purpose:    "the number of MiB of memory that all sinks of this node may use together",
			field:      func(c *Config) any { return &c.Sink.MemoryBytes },
		},
		{
			Env: "QUEEN_S3_HISTORY_CACHE_MB", Scope: Node, Kind: Number, Min: 1, Max: 1_048_576, Unit: mib,
			Default: "1024",
			Purpose: "the number of MiB in the data directory for the windows that consumers read from the lake",
			field:   func(c *Config) any { return &c.Sink.HistoryCacheBytes },
		},
		{
			Env: "QUEEN_S3_WAIT_FOR_ROSTER", Scope: Node, Shared: true, Kind: Boolean,
			DefaultDoc: "true with QUEEN_ENCRYPTION_KEY, otherwise false",
			Purpose: "whether a cluster that is unconfirmed or has no queue serves no client until it has read the " +
				"roster, or has learned that there is none; set it to true if a queue has a history. Unlike the " +
				"default, an explicit true needs s3:ListBucket",
			field: func(c *Config) any { return &c.Sink.WaitForRoster },
		},
		{
			// A tenant cannot set this, because compaction parses the Parquet objects in the
			// bucket. The Parquet library can allocate gigabytes for a crafted file.
			Env: "QUEEN_S3_ICEBERG_COMPACT", Scope: Node, Shared: true, Kind: Boolean, Default: "false",
			Purpose: "whether to compact the small objects of finished days; the Iceberg tables then list compacted " +
				"files instead. This does not apply to the sinks of tenants",
			field: func(c *Config) any { return &c.Sink.IcebergCompact },
		},
		{
			Env: "QUEEN_S3_GLUE_DATABASE", Scope: Node, Shared: true, Kind: Text,
			Purpose: "the database of AWS Glue in which the sink keeps its Iceberg tables current; " +
				"this does not apply to the sinks of tenants",
			parse:     parseGlueDatabase,
			effective: func(c *Config) any { return &c.Sink.GlueDatabase },
		},
		{
			Env: "QUEEN_S3_GLUE_ENDPOINT", Scope: Node, Kind: Text,
			Purpose: "the URL of AWS Glue, if it is not the public one of QUEEN_S3_REGION",
			parse:   parseGlueEndpoint,
		},
		{
			Env: "QUEEN_S3_FETCH_CONCURRENCY", Scope: Node, Kind: Number, Default: "4", Min: 1, Max: 256, Unit: 1,
			Purpose: "the number of cores that may read and compress one window; lower it to slow down a backfill",
			field:   func(c *Config) any { return &c.Sink.FetchConcurrency },
		},
		{
			Env: "QUEEN_S3_DISCOVERY_INTERVAL_MS", Scope: Node, Shared: true, Kind: Number,
			Default: "2000", Min: 10, Max: 3_600_000, Unit: ms,
			Purpose: "the number of milliseconds between the sink's polls for new records",
			field:   func(c *Config) any { return &c.Sink.DiscoveryInterval },
		},
		{
			Env: "QUEEN_S3_SAFE_GUARD_MS", Scope: Node, Shared: true, Kind: Number,
			Default: "5000", Min: 0, Max: 3_600_000, Unit: ms,
			Purpose: "the number of milliseconds that the sink stays behind the end of the log; a window ends at " +
				"least this long before safeTime",
			field: func(c *Config) any { return &c.Sink.SafeGuard },
		},
		{
			Env: "QUEEN_S3_LEASE_TTL_MS", Scope: Node, Kind: Number, Default: "30000", Min: 1000,
			Max: 3_600_000, Unit: ms,
			Purpose: "the number of milliseconds that an unresponsive node keeps its queues; leases are renewed " +
				"every third of this",
			field: func(c *Config) any { return &c.Sink.LeaseTTL },
		},
		{
			Env: "QUEEN_S3_MULTIPART_THRESHOLD_MB", Scope: Node, Kind: Number, Default: "64", Min: 5,
			Max: 5120, Unit: mib,
			Purpose: "the number of MiB above which an object is uploaded in parts; it is capped at one and a half " +
				"parts (a part is a twelfth of the memory, 5 to 16 MiB). Unless this is set, a backlog is " +
				"uploaded in parts above 5 MiB. A slow link lowers the limit in any case",
			parse: func(s *Setting, c *Config, env environment, v string) error {
				_, c.Sink.MultipartThresholdSet = env[s.Env]
				return s.store(&c.Sink.MultipartThreshold, v)
			},
		},
		{
			Env: "QUEEN_S3_CHECKPOINT_EVERY", Scope: Node, Shared: true, Kind: Number,
			Default: "20", Min: 1, Max: 100_000, Unit: 1,
			Purpose: "the number of windows between two checkpoint objects; a checkpoint records each partition's " +
				"next offset; a queue with sinkHistoryDays and at most 1,024 partitions gets one after every window",
			field: func(c *Config) any { return &c.Sink.CheckpointEvery },
		},
		{
			Env: "QUEEN_S3_INSTANCE", Scope: Node, DefaultDoc: "node-<QUEEN_RAFT_NODE_ID>@<HOSTNAME>",
			Purpose: "this node's name in leases; the suffix /node-<id> is added if missing",
			field:   func(c *Config) any { return &c.Sink.Instance },
		},
		{
			Env: "QUEEN_S3_CRASH_AT", Scope: Node, Kind: Choice, Default: "never", Noun: "fault point",
			Options: []Option{
				{Value: "never", Aliases: []string{"off", "none"}, Description: "no crash"},
				{Value: "after_intent", Description: "right after the intent"},
				{Value: "mid_upload", Description: "between two parts, or after the data object"},
				{Value: "after_upload", Description: "after the manifest"},
				{Value: "before_commit", Description: "before the pointer moves"},
				{Value: "after_commit", Description: "right after the pointer has moved"},
				{Value: "after_iceberg_copy", Description: "after a compacted file"},
				{Value: "after_iceberg_copy_manifest", Description: "after the JSON file beside a compacted file"},
				{Value: "after_iceberg_manifest", Description: "after an Iceberg manifest file"},
				{Value: "after_iceberg_list", Description: "after the manifest list"},
				{Value: "after_iceberg_metadata", Description: "after the metadata file"},
				{Value: "after_iceberg_hint", Description: "after the version hint"},
			},
			Purpose: "where the broker aborts itself; for crash tests only",
			field:   func(c *Config) any { return &c.Sink.CrashAt },
		},
	}
}

// defaultThreads is a quarter of the cores, at least 1 and at most 2.
func defaultThreads(cores int) int { return min(max(cores/4, 1), 2) }
