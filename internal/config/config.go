// Package config defines all settings in one table (table.go): name, default, range, scope and
// description. Parsing, error messages, docs/reference/settings.md and `queen settings` are derived
// from that table. FromEnv reads the environment once, at startup.
//
// The package reads no flags, and no files except for the memory limit and what the _FILE variables
// point to. It only validates values; their effects are documented where they are used.
package config

import (
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/base/secret"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Config holds all settings of a process. The comment on a field names its variable, followed by
// the default.
type Config struct {
	Port    int    // PORT, 6632; 0 = the system picks a free one
	Bind    string // QUEEN_BIND_ADDR, 127.0.0.1 (0.0.0.0 if JWT is enabled)
	Dir     string // QUEEN_RAFT_DIR, ./queen-data
	NodeID  int    // QUEEN_RAFT_NODE_ID, 1
	MaxBody int64  // QUEEN_MAX_BODY_BYTES, at most 48 MiB
	LogJSON bool   // QUEEN_LOG_FORMAT=json
	// LogLevel is QUEEN_LOG_LEVEL. The default is info.
	LogLevel zerolog.Level
	// PprofAddr is QUEEN_PPROF_ADDR, as host:port; unset = no profiles are served.
	PprofAddr string
	// EncryptionKey is QUEEN_ENCRYPTION_KEY, 64 hex digits; unset = payloads are not encrypted.
	EncryptionKey  secret.String
	Security       Security
	Limits         Limits
	Cluster        *Cluster // nil in single-node mode
	Sink           *Sink    // nil: QUEEN_S3_EMBEDDED is off
	Proxy          *Proxy   // nil: QUEEN_PROXY_EMBEDDED is off
	Kafka          *Kafka   // nil: QUEEN_KAFKA_PORT is not set
	SchemaRegistry SchemaRegistry
	Quotas         Quotas
	Warnings       []string

	ForceRecover    int           // QUEEN_RAFT_FORCE_RECOVER: a node ID; 0 = none
	UpgradeInterval time.Duration // QUEEN_RAFT_CLUSTER_VERSION_MS, 1 s; 0 = never
	WriteTimeout    time.Duration // QUEEN_RAFT_WRITE_TIMEOUT_MS, 15 s
	MaxClockJump    time.Duration // QUEEN_MAX_CLOCK_JUMP_DAYS, 30 days
	ConfirmedDate   time.Time     // QUEEN_CONFIRM_CLOCK_DATE, at midnight UTC; zero = none

	AutoCreateQueues bool   // QUEEN_AUTO_CREATE_QUEUES, true
	SubscriptionMode string // DEFAULT_SUBSCRIPTION_MODE, all
	DefaultRetention Retention
	EraseDeadline    time.Duration // QUEEN_ERASE_DEADLINE_SECONDS, a day
	ScrubInterval    time.Duration // QUEEN_SCRUB_INTERVAL_SECONDS, a day
}

// Retention holds the retention that a new queue gets. 0 means no limit.
type Retention struct {
	Seconds int64 // QUEEN_DEFAULT_RETENTION_SECONDS
	Bytes   int64 // QUEEN_DEFAULT_RETENTION_BYTES
}

// Limits holds the settings that protect a node from overload.
type Limits struct {
	Connections int   // QUEEN_MAX_CONNECTIONS
	Queues      int   // QUEEN_MAX_QUEUES
	Partitions  int   // QUEEN_MAX_PARTITIONS
	BodyMemory  int64 // QUEEN_BODY_MEMORY_MB in bytes; 0 = derived from the memory limit
	DiskReserve int64 // QUEEN_DISK_RESERVE_MB in bytes; 0 = derived from the size of the disk
}

// Quotas holds the default quotas of a tenant. 0 means no limit.
type Quotas struct {
	StoredBytes       int64 // QUEEN_QUOTA_STORED_MB in bytes
	RequestsPerSecond int64 // QUEEN_QUOTA_REQUESTS_PER_SECOND
	BytesPerSecond    int64 // QUEEN_QUOTA_BYTES_PER_SECOND
}

// Cluster holds the settings of a cluster member.
type Cluster struct {
	Self   Peer          // this node's entry in Peers; zero if Peers does not list this node
	Peers  []Peer        // QUEEN_RAFT_PEERS
	Join   bool          // QUEEN_RAFT_JOIN
	Listen string        // QUEEN_RAFT_LISTEN
	Token  secret.String // QUEEN_RAFT_TOKEN
	TLS    TLS           // QUEEN_RAFT_TLS_*: all three are set, or none
}

// TLS holds the paths of the PEM files for TLS between nodes.
type TLS struct{ Cert, Key, CA string }

// Peer is one node of a cluster.
type Peer struct {
	ID         int
	Raft, HTTP string // host:port
}

// Sink holds the settings of one S3 sink.
type Sink struct {
	Tenant record.TenantID // a sink that is configured in the environment belongs to the default tenant
	Name   string          // QUEEN_S3_SINK, default

	All    bool     // QUEEN_S3_QUEUES=*
	Queues []string // names in the order given
	// Patterns are the other entries of QUEEN_S3_QUEUES, each with its exclusions (sinkstate.Selects).
	Patterns []string

	Endpoint, Region, Bucket, Prefix string
	AccessKey                        string
	SecretKey, SessionToken          secret.String
	KeyFiles                         KeyFiles
	Ambient                          bool // use the default AWS credential chain
	PathStyle                        bool
	SSE, SSEKMSKeyID                 string

	// These are never set for a tenant's sink.
	RoleARN                          string
	ExternalID                       secret.String
	ExpectedOwner, StorageClass, ACL string

	Format, Compression, ParquetCodec, Layout, Align string
	Start                                            string // "" unless QUEEN_S3_START is set: see sinkapi.SinkSpec
	CompressionLevel                                 int    // 0 = the codec's default
	Iceberg, HourMarkers, AutoColumns                bool
	IcebergSnapshotAge, IcebergInterval              time.Duration
	IcebergCompact                                   bool // never set for a tenant's sink

	GlueDatabase, GlueEndpoint string // never set for a tenant's sink

	TargetBytes        int64 // QUEEN_S3_TARGET_MB in bytes
	MaxWindow          time.Duration
	HistoryCacheBytes  int64
	WaitForRoster      bool // never set for a tenant's sink
	WaitIsDefault      bool // WaitForRoster is set only because the node has an encryption key
	MemoryBytes        int64
	FetchConcurrency   int
	DiscoveryInterval  time.Duration
	SafeGuard          time.Duration
	LeaseTTL           time.Duration
	MultipartThreshold int64 // bytes
	CheckpointEvery    int
	Instance           string // this node's name in sink leases; see instanceName
	CrashAt            string // never, or the name of a crash point
	Threads            int
	ShutdownGrace      time.Duration

	MultipartThresholdSet bool // MultipartThreshold is the user's choice, not the default
}

// HasQueues reports whether s describes a sink. Otherwise s has only the node-wide settings.
func (s Sink) HasQueues() bool { return s.All || len(s.Queues)+len(s.Patterns) > 0 }

// MatchesPattern returns sinkstate.ByPattern if QUEEN_S3_QUEUES selects a queue other than by its name.
func (s Sink) MatchesPattern(queue string) sinkstate.Selected {
	if s.All {
		return sinkstate.ByPattern
	}
	return sinkstate.HowSelected(s.Patterns, queue)
}

// Selects returns how QUEEN_S3_QUEUES selects a queue.
func (s Sink) Selects(queue string) sinkstate.Selected {
	if slices.Contains(s.Queues, queue) {
		return sinkstate.ByName
	}
	return s.MatchesPattern(queue)
}

// NormalLag returns the longest time for which a sink that keeps up leaves a record in an open window:
// the window's age, the guard, and the wait for the next poll.
func (s Sink) NormalLag(maxWindow time.Duration) time.Duration {
	return maxWindow + s.SafeGuard + s.DiscoveryInterval
}

// RetentionWait is how long retention keeps an unmirrored record beyond its queue's limit, if there is one.
//
// A queue with a longer window of its own waits for twice that window and a minute, if that is more
// (sinkstate.QueueOptions.MinWait). One of the two waits always exceeds that queue's normal lag by a
// minute, because a sum is at most twice its larger part.
func (s Sink) RetentionWait() record.Micros { return sinkapi.RetentionWait(s.NormalLag(s.MaxWindow)) }

// UsesPathStyle reports whether the bucket goes into the path of a URL. It always does if the endpoint is an
// IP address, which cannot have the bucket's name in front of it.
func (s Sink) UsesPathStyle() bool {
	endpoint, err := url.Parse(s.Endpoint)
	return s.PathStyle || (err == nil && net.ParseIP(endpoint.Hostname()) != nil)
}

// Spec returns the settings that are registered in the log.
func (s Sink) Spec() sinkapi.SinkSpec {
	return sinkapi.SinkSpec{
		Name:     s.Name,
		Endpoint: s.Endpoint,
		Lake:     "s3://" + s.Bucket + "/" + s.Prefix,
		Wait:     s.RetentionWait(),
		All:      s.All,
		Queues:   slices.Concat(s.Queues, s.Patterns),
		Start:    s.Start,
		Iceberg:  s.Iceberg,
		Markers:  s.HourMarkers,
		Glue:     s.GlueDatabase,

		TableInterval: record.Micros(s.IcebergInterval.Microseconds()),
		SnapshotAge:   record.Micros(s.IcebergSnapshotAge.Microseconds()),
	}
}

// Codec is the compression of the objects that are written: QUEEN_S3_PARQUET_CODEC for Parquet, and
// QUEEN_S3_COMPRESSION for JSONL.
func (s Sink) Codec() string { return s.CodecOf(s.Format) }

// CodecOf is Codec for a queue with a format of its own.
func (s Sink) CodecOf(format string) string {
	if format == "parquet" {
		return s.ParquetCodec
	}
	return s.Compression
}
