package protocol

import (
	"net/url"
	"strings"
)

// The paths for records. A segment such as :queue, *key or {ref} is a parameter, which Path fills in.
const (
	PushPath         = "/api/v1/push"
	FetchPath        = "/api/v1/fetch"
	OffsetsPath      = "/api/v1/fetch/offsets"
	ChangedPath      = "/api/v1/partitions/changed"
	PopPath          = "/api/v1/pop"
	PopQueuePath     = "/api/v1/pop/queue/:queue"
	PopPartitionPath = "/api/v1/pop/queue/:queue/partition/:partition"
	AckPath          = "/api/v1/ack"
	AckBatchPath     = "/api/v1/ack/batch"
	ExtendPath       = "/api/v1/lease/:leaseId/extend"
	DeadLettersPath  = "/api/v1/dlq"
	ReplayPath       = "/api/v1/dlq/:id/replay"
	MessagesPath     = "/api/v1/messages"
	MessagePath      = "/api/v1/messages/:partitionId/:transactionId"
	RetryMessagePath = MessagePath + "/retry"
	TransactionPath  = "/api/v1/transaction"
	LocksPath        = "/api/v1/locks"
	TimersPath       = "/api/v1/timers"
	QueueTimersPath  = "/api/v1/timers/:queue"
	TimerPath        = "/api/v1/timers/:queue/*key"
	KVPath           = "/api/v1/kv"
	KVEntryPath      = "/api/v1/kv/:ns/*key"
)

// The paths for queues and consumer groups.
const (
	ConfigurePath     = "/api/v1/configure"
	QueuesPath        = "/api/v1/resources/queues"
	QueuePath         = "/api/v1/resources/queues/:queue"
	DepthPath         = "/api/v1/resources/queues/:queue/depth"
	OverviewPath      = "/api/v1/resources/overview"
	NamespacesPath    = "/api/v1/resources/namespaces"
	TasksPath         = "/api/v1/resources/tasks"
	PartitionsPath    = "/api/v1/resources/partitions"
	TenantStatusPath  = "/api/v1/status"
	QueueStatusesPath = "/api/v1/status/queues"
	QueueStatusPath   = "/api/v1/status/queues/:queue"
	GroupsPath        = "/api/v1/consumer-groups"
	LaggingPath       = "/api/v1/consumer-groups/lagging"
	GroupPath         = "/api/v1/consumer-groups/:group"
	GroupQueuePath    = GroupPath + "/queues/:queue"
	SeekPath          = GroupPath + "/subscription"
	SeekQueuePath     = GroupPath + "/queues/:queue/seek"
	SeekPartitionPath = GroupPath + "/queues/:queue/partitions/:partition/seek"
)

// The paths for sinks. The bodies are named after them: FlushPath takes a FlushRequest, and returns
// a FlushResponse.
const (
	SinksPath            = "/api/v1/sinks"
	CompletenessPath     = "/api/v1/sinks/completeness"
	FlushPath            = "/api/v1/sinks/flush"
	FillPath             = "/api/v1/sinks/fill"
	ExcludePath          = "/api/v1/sinks/exclude" // returns a SinksResponse
	ResumePath           = "/api/v1/system/s3/resume"
	UnregisterPath       = "/api/v1/system/s3/unregister" // returns a SinksResponse
	AcknowledgePath      = "/api/v1/system/s3/acknowledge"
	MovePath             = "/api/v1/system/s3/move"
	RemirrorPath         = "/api/v1/system/s3/remirror"
	DropPath             = "/api/v1/system/s3/iceberg/drop"
	FetchConcurrencyPath = "/api/v1/system/s3/fetch-concurrency"
	IcebergPath          = "/iceberg" // the URI of the REST catalog; Iceberg specifies the paths below it
)

// The paths for nodes and the cluster.
const (
	HealthPath     = "/health"
	LivenessPath   = "/livez"
	StatusPath     = "/status"
	MetricsPath    = "/metrics"
	PrometheusPath = "/metrics/prometheus"
	ConsolePath    = "/api/v1/console/" // followed by the name of a view
	BackupPath     = "/api/v1/system/backup"
	ConfirmPath    = "/api/v1/system/recovery/confirm"
	GiveUpPath     = "/api/v1/system/give-up"
	MembershipPath = "/api/v1/system/raft/membership"
	LearnersPath   = MembershipPath + "/learners"
	PromotePath    = MembershipPath + "/promote"
	VotersPath     = MembershipPath + "/voters"
	MemberPath     = MembershipPath + "/members/:id"
)

// The paths of the control plane, on the proxy's port. {ref} is an ID or a slug.
const (
	ControlPlanePath     = "/api/cp/" // the prefix of the others
	BootstrapPath        = "/api/cp/bootstrap"
	ProvisionPath        = "/api/cp/provision"
	TenantsPath          = "/api/cp/tenants"
	TenantPath           = "/api/cp/tenants/{ref}"
	SetTenantStatusPath  = "/api/cp/tenants/{ref}/status"
	PurgePath            = "/api/cp/tenants/{ref}/purge"
	ClustersPath         = "/api/cp/clusters"
	ClusterPath          = "/api/cp/clusters/{ref}"
	SetClusterStatusPath = "/api/cp/clusters/{ref}/status"
	ClusterQueuesPath    = "/api/cp/clusters/{ref}/queues"
	ClusterConfigurePath = "/api/cp/clusters/{ref}/configure"
	QuotasPath           = "/api/cp/clusters/{ref}/quotas"
	UsagePath            = "/api/cp/clusters/{ref}/usage"
	ClusterKeysPath      = "/api/cp/clusters/{ref}/keys"
	ClusterSinkPath      = "/api/cp/clusters/{ref}/s3"
	KeysPath             = "/api/cp/keys"
	KeyPath              = "/api/cp/keys/{ref}"
)

// ControlPlaneHeader carries QUEEN_PROXY_CP_TOKEN.
const ControlPlaneHeader = "X-Queen-Cp-Token"

// Path replaces the parameters of a pattern with the first values, in order, and escapes them:
// Path(TimerPath, "a/b", "c") is /api/v1/timers/a%2Fb/c. It panics if there are too few values.
func Path(pattern string, values ...string) string {
	segments := strings.Split(pattern, "/")
	for i, segment := range segments {
		if strings.ContainsAny(segment, ":*{") {
			segments[i] = url.PathEscape(values[0])
			values = values[1:]
		}
	}
	return strings.Join(segments, "/")
}
