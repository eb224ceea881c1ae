package root_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"queen/internal/config"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
)

// settingCase is one value of a broker setting and its expected effect on a running process.
type settingCase struct {
	env     []string
	want    string
	observe func(t *testing.T, r *clitest.Process) string
}

// brokerSettingCases returns cases for every setting of scope Broker, at its default and at another
// value. StartQueen gives each process a port, an address and a data directory.
func brokerSettingCases(t *testing.T) map[string][]settingCase {
	port := fmt.Sprint(freeport.Reserve(t))
	listens := func(_ *testing.T, r *clitest.Process) string { return fmt.Sprint(strings.HasSuffix(r.URL, ":"+port)) }
	dir := filepath.Join(t.TempDir(), "made", "here")
	dirCreated := func(t *testing.T, r *clitest.Process) string {
		_, err := os.Stat(filepath.Join(dir, "FORMAT"))
		return fmt.Sprint(err == nil)
	}

	node := func(t *testing.T, r *clitest.Process) string {
		return clitest.Between(clitest.Request(t, r, "GET", "/status", ""), `"instance":"`, `"`)
	}
	body := func(t *testing.T, r *clitest.Process) string {
		payload := `{"items":[{"queue":"q","partition":"p","payload":"` + strings.Repeat("x", 2000) + `"}]}`
		text := clitest.Request(t, r, "POST", "/api/v1/push", payload)
		return text[:strings.IndexByte(text, ' ')]
	}
	twoQueues := func(t *testing.T, r *clitest.Process) string {
		return clitest.Request(t, r, "POST", "/api/v1/push",
			`{"items":[{"queue":"a","payload":1},{"queue":"b","payload":1}]}`)[:3]
	}
	latePop := func(t *testing.T, r *clitest.Process) string {
		twoQueues(t, r)
		return clitest.Request(t, r, "GET", "/api/v1/pop/queue/a?consumerGroup=late", "")[:3]
	}
	lines := func(t *testing.T, r *clitest.Process) string { return r.Lines[0][:1] }
	block := func(t *testing.T, r *clitest.Process) string {
		return fmt.Sprint(strings.Contains(clitest.Request(t, r, "GET", "/status", ""), `"s3":{`))
	}

	sink := []string{
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=q", "QUEEN_S3_ENDPOINT=http://" + freeport.Address(t),
		"QUEEN_S3_REGION=r",
		"QUEEN_S3_BUCKET=b", "QUEEN_S3_ACCESS_KEY=a", "QUEEN_S3_SECRET_KEY=s", "QUEEN_S3_SHUTDOWN_GRACE_MS=100",
		"HOSTNAME=h-2",
	}
	with := func(more ...string) []string { return append(more, sink...) }

	raft := fmt.Sprint(freeport.Reserve(t))
	cluster := []string{
		"QUEEN_RAFT_PEERS=1=127.0.0.1:" + raft + "/127.0.0.1:1", "QUEEN_RAFT_TOKEN=a-token-of-this-cluster",
	}
	clustered := func(t *testing.T, r *clitest.Process) string {
		for {
			line, err := r.Stderr.ReadString('\n')
			switch {
			case err != nil:
				t.Fatal(err)
			case strings.Contains(line, "unset QUEEN_RAFT_LISTEN"):
				return "without peers"
			case strings.Contains(line, "running in cluster mode"):
				return "cluster"
			case strings.Contains(line, "waiting to be added"):
				return "joining"
			case strings.Contains(line, "the S3 sink is off"):
				return "single-node"
			}
		}
	}

	listenAt := fmt.Sprint(freeport.Reserve(t))
	reached := func(_ *testing.T, _ *clitest.Process) string {
		c, err := net.Dial("tcp", "127.0.0.1:"+listenAt)
		if err == nil {
			c.Close()
		}
		return fmt.Sprint(err == nil)
	}

	// pushEncrypted returns the status of a push to an encrypted queue, and whether the plaintext
	// is on disk.
	pushEncrypted := func(t *testing.T, r *clitest.Process) string {
		clitest.Request(t, r, "POST", "/api/v1/configure", `{"queue":"q","options":{"encryptionEnabled":true}}`)
		text := clitest.Request(t, r, "POST", "/api/v1/push",
			`{"items":[{"queue":"q","partition":"p","payload":"plain-to-be-seen"}]}`)
		return fmt.Sprint(clitest.Between(" "+text, " ", " "), " ",
			clitest.FilesContain(t, clitest.DataDir(r), "plain-to-be-seen"))
	}

	debugLines := func(t *testing.T, r *clitest.Process) string {
		return fmt.Sprint(strings.Contains(strings.Join(r.Lines, ""), " DEBUG "))
	}
	profiles := func(t *testing.T, r *clitest.Process) string {
		url := r.URL
		if address := clitest.Between(r.Lines[0], "/debug/pprof/ without authentication listen=", "\n"); address != "" {
			url = "http://" + address
		}
		return clitest.Request(t, &clitest.Process{URL: url}, "GET", "/debug/pprof/goroutine", "")[:3]
	}

	return map[string][]settingCase{
		"QUEEN_LOG_LEVEL":  {{nil, "false", debugLines}, {[]string{"QUEEN_LOG_LEVEL=debug"}, "true", debugLines}},
		"QUEEN_PPROF_ADDR": {{nil, "404", profiles}, {[]string{"QUEEN_PPROF_ADDR=127.0.0.1:0"}, "200", profiles}},
		"QUEEN_ENCRYPTION_KEY": {{nil, "409 false", pushEncrypted},
			{[]string{"QUEEN_ENCRYPTION_KEY=" + strings.Repeat("0f", 32)}, "201 false", pushEncrypted}},
		"QUEEN_RAFT_PEERS": {{nil, "single-node", clustered}, {cluster, "cluster", clustered}},
		"QUEEN_RAFT_JOIN": {{cluster, "cluster", clustered},
			{append(cluster[:len(cluster):len(cluster)], "QUEEN_RAFT_JOIN=true"), "joining", clustered}},
		"QUEEN_RAFT_LISTEN": {{cluster, "false", reached},
			{[]string{cluster[1], "QUEEN_RAFT_LISTEN=127.0.0.1:0"}, "without peers", clustered},
			{append(cluster[:len(cluster):len(cluster)], "QUEEN_RAFT_LISTEN=127.0.0.1:"+listenAt), "true", reached}},
		"QUEEN_KAFKA_PORT": {{nil, "false", reached}, {[]string{"QUEEN_KAFKA_PORT=" + listenAt}, "true", reached}},

		"PORT": {{nil, "false", listens}, {[]string{"PORT=" + port}, "true", listens}},
		"QUEEN_BIND_ADDR": {{nil, "127.0.0.1", hostOf},
			{[]string{"QUEEN_BIND_ADDR=0.0.0.0"}, "localhost", hostOf}},
		"QUEEN_RAFT_DIR":        {{nil, "false", dirCreated}, {[]string{"QUEEN_RAFT_DIR=" + dir}, "true", dirCreated}},
		"QUEEN_MAX_QUEUES":      {{nil, "201", twoQueues}, {[]string{"QUEEN_MAX_QUEUES=1"}, "409", twoQueues}},
		"QUEEN_MAX_PARTITIONS":  {{nil, "201", twoQueues}, {[]string{"QUEEN_MAX_PARTITIONS=1"}, "409", twoQueues}},
		"QUEEN_DISK_RESERVE_MB": {{nil, "201", body}, {[]string{"QUEEN_DISK_RESERVE_MB=2000000000"}, "507", body}},
		"QUEEN_RAFT_NODE_ID": {{with(), "node-1@h-2", node}, {with("QUEEN_RAFT_NODE_ID=7"), "node-7@h-2", node},
			{with("QUEEN_RAFT_NODE_ID=ordinal"), "node-3@h-2", node}},
		"QUEEN_MAX_BODY_BYTES": {{nil, "201", body}, {[]string{"QUEEN_MAX_BODY_BYTES=1000"}, "413", body}},
		"QUEEN_LOG_FORMAT":     {{nil, "2", lines}, {[]string{"QUEEN_LOG_FORMAT=json"}, "{", lines}},
		"QUEEN_S3_EMBEDDED":    {{nil, "false", block}, {with(), "true", block}},
		"DEFAULT_SUBSCRIPTION_MODE": {
			{nil, "200", latePop}, {[]string{"DEFAULT_SUBSCRIPTION_MODE=new"}, "204", latePop},
		},
		"QUEEN_AUTO_CREATE_QUEUES": {
			{nil, "201", twoQueues}, {[]string{"QUEEN_AUTO_CREATE_QUEUES=false"}, "404", twoQueues},
		},
	}
}

// testedElsewhere lists the settings whose effect a single process cannot show, and where they are
// tested.
var testedElsewhere = map[string]string{
	"QUEEN_RAFT_FORCE_RECOVER":      "test/e2e: a cluster recovers from a lost quorum",
	"QUEEN_RAFT_CLUSTER_VERSION_MS": "broker: the version is raised once every member supports it",
	"QUEEN_MAX_CLOCK_JUMP_DAYS":     "test/e2e: TestClockJumpNeedsConfirmation",
	"QUEEN_CONFIRM_CLOCK_DATE":      "test/e2e: TestClockJumpNeedsConfirmation",

	"QUEEN_RAFT_WRITE_TIMEOUT_MS":  "test/e2e: hung_disk_test.go",
	"QUEEN_ERASE_DEADLINE_SECONDS": "broker: erasure_test.go",
	"QUEEN_SCRUB_INTERVAL_SECONDS": "test/e2e: flipped bits are repaired",

	"QUEEN_TLS_CERT":         "internal/node: TestCertificateIsReloaded",
	"QUEEN_TLS_KEY":          "internal/node: TestCertificateIsReloaded",
	"QUEEN_ALLOWED_HOSTS":    "internal/node: TestDefaultsKeepWebPagesOut",
	"QUEEN_TENANCY_HEADER":   "internal/node: TestEveryRouteIsolatesTenants",
	"QUEEN_KV_TRUSTED_PROXY": "internal/config: TestUnsafeSecuritySettingsAreRejected",

	"QUEEN_RAFT_TOKEN":    "broker/raftnode/peer: a node with another token is rejected",
	"QUEEN_RAFT_TLS_CERT": "broker/raftnode/peer: a certificate for another host is rejected",
	"QUEEN_RAFT_TLS_KEY":  "broker/raftnode/peer: an invalid key is rejected",
	"QUEEN_RAFT_TLS_CA":   "broker/raftnode/peer: a certificate from another CA is rejected",

	"QUEEN_PROXY_EMBEDDED":      "internal/proxy: every route through the proxy",
	"QUEEN_PROXY_PORT":          "internal/node: a proxy port that is in use is reported",
	"QUEEN_PROXY_BIND_ADDR":     "internal/node: a proxy port that is in use is reported",
	"QUEEN_PROXY_CP_TOKEN":      "internal/controlplane: the control plane needs its token",
	"QUEEN_PROXY_SHARED_HOSTS":  "internal/proxy: host routing",
	"QUEEN_PROXY_TENANT_HEADER": "internal/controlplane: the responses of the S3 routes",
	"QUEEN_PROXY_S3_ALLOW":      "internal/node: a denied endpoint of a tenant's sink",

	"QUEEN_KAFKA_BIND_ADDR":       "internal/node: TestKafkaAddresses",
	"QUEEN_KAFKA_ADVERTISED_ADDR": "internal/node: TestKafkaAddresses",

	"QUEEN_KAFKA_SCHEMA_REGISTRY_URL":      "internal/node: TestKafkaValuesAreDecodedAndComeBackUnchanged",
	"QUEEN_KAFKA_SCHEMA_REGISTRY_USER":     "internal/node: TestKafkaValuesAreDecodedAndComeBackUnchanged",
	"QUEEN_KAFKA_SCHEMA_REGISTRY_PASSWORD": "internal/node: TestKafkaValuesAreDecodedAndComeBackUnchanged",
	"QUEEN_KAFKA_DECODE_TOPICS":            "internal/node: TestKafkaValuesAreDecodedAndComeBackUnchanged",

	"QUEEN_DEFAULT_RETENTION_SECONDS": "internal/node: TestFirstQueueGetsTheDefaultRetention",
	"QUEEN_DEFAULT_RETENTION_BYTES":   "internal/node: TestFirstQueueGetsTheDefaultRetention",

	"QUEEN_QUOTA_STORED_MB":           "internal/controlplane: TestDefaultQuotasApplyToEveryoneButOperators",
	"QUEEN_QUOTA_REQUESTS_PER_SECOND": "internal/controlplane: TestDefaultQuotasApplyToEveryoneButOperators",
	"QUEEN_QUOTA_BYTES_PER_SECOND":    "internal/controlplane: TestDefaultQuotasApplyToEveryoneButOperators",

	"QUEEN_BODY_MEMORY_MB":  "test/e2e: TestRejectedClientReceivesRetryAfter",
	"QUEEN_MAX_CONNECTIONS": "test/e2e: TestHeldConnectionsDoNotLockOutClients",
}

func hostOf(t *testing.T, r *clitest.Process) string {
	host, _, err := net.SplitHostPort(strings.TrimPrefix(r.URL, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	return host
}

// TestEveryBrokerSettingTakesEffect checks that each broker setting has a visible effect on a
// process, by trying a usual value and another value. The test
// fails if a setting has no test case. The sink's settings are tested in package sink.
func TestEveryBrokerSettingTakesEffect(t *testing.T) {
	rounds.Slow(t)
	cases := brokerSettingCases(t)
	known := []string{}
	for _, s := range config.Settings() {
		if s.Scope == config.Broker && !strings.HasPrefix(s.Env, "JWT_") { // see TestJWTSettings in internal/node
			known = append(known, s.Env)
			if len(cases[s.Env]) < 2 && testedElsewhere[s.Env] == "" {
				t.Errorf("%s has no test cases", s.Env)
			}
		}
	}

	for env, list := range cases {
		if !slices.Contains(known, env) {
			t.Errorf("%s is not a broker setting", env)
		}
		for _, f := range list {
			t.Run(env+" "+f.want, func(t *testing.T) {
				r := clitest.StartQueen(t, f.env...)
				if got := f.observe(t, r); got != f.want {
					t.Errorf("got %q, want %q", got, f.want)
				}
				if err := r.Process.Signal(syscall.SIGKILL); err != nil {
					t.Fatal(err)
				}
				r.Wait(t)
			})
		}
	}
}
