package node

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/testutil/freeport"
)

func TestEveryNodeNamesTheNodeWithOtherSettings(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	raft := []string{freeport.Address(t), freeport.Address(t), freeport.Address(t)}
	peers := fmt.Sprintf("QUEEN_RAFT_PEERS=1=%s/a:1,2=%s/a:2,3=%s/a:3", raft[0], raft[1], raft[2])

	var nodes []*Node
	for i, settings := range [][]string{
		{"QUEEN_S3_QUEUES=clicks,orders", "QUEEN_S3_ALIGN=hourly"},
		{"QUEEN_S3_FORMAT=jsonl", "QUEEN_S3_SSE=kms", "QUEEN_ENCRYPTION_KEY=" + strings.Repeat("ab", 32)},
		{"QUEEN_S3_MEMORY_MB=100"},
	} {
		settings = append(settings, peers, fmt.Sprint("QUEEN_RAFT_NODE_ID=", i+1), "QUEEN_RAFT_LISTEN="+raft[i],
			"QUEEN_RAFT_TOKEN=hunter2", "QUEEN_S3_SHUTDOWN_GRACE_MS=100")
		n, _ := openNodeWithClock(t, t.TempDir(), f.now, f.sink(settings...)...)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		<-n.ready
	}

	f.skipped.Add(int64(3 * time.Minute))
	const want = `QUEEN_ENCRYPTION_KEY differs between node 2 and nodes 1, 3. ` +
		`QUEEN_S3_FORMAT is "jsonl" on node 2, and "parquet" on nodes 1, 3. ` +
		`QUEEN_S3_SSE is "aws:kms" on node 2, and not set on nodes 1, 3. ` +
		`QUEEN_S3_WAIT_FOR_ROSTER is "true" on node 2, and "false" on nodes 1, 3.` // by the key's default

	for _, f.node = range nodes {
		var body string
		waitUntil(t, "the status says: "+want, func() bool {
			var overview console.Overview
			body = f.call(200, "GET", protocol.ConsolePath+"overview", "")
			return json.Unmarshal([]byte(body), &overview) == nil &&
				slices.ContainsFunc(overview.Problems, func(p health.Problem) bool {
					return p.Detail == want && slices.Equal(p.Nodes, []int{2})
				})
		})
		if regexp.MustCompile(`[0-9a-f]{64}`).MatchString(body) {
			t.Errorf("the status has a key or its digest: %s", body)
		}
	}
}

func TestAdviceForAMisspelledPatternCompletesTheLake(t *testing.T) {
	t.Parallel()
	f, _ := newHourFixture(t)
	f.restart(f.sink("QUEEN_S3_QUEUES=odrer*,click*", noStart)...)
	f.await(0, "") // there is no queue yet
	f.push()
	p := f.await(time.Second, "missing_queue []").Problems[0]
	if !strings.HasPrefix(p.Detail, "No queue matches `odrer*`.") {
		t.Errorf("the detail is %q", p.Detail)
	}
	f.restart(f.sink("QUEEN_S3_QUEUES=order*,click*", noStart)...)
	f.awaitComplete("orders")
	f.expectWindows("orders", "parquet 1")
	f.await(0, "")
}

func TestRegularExpressionOfATenantIsRefused(t *testing.T) {
	f := openProxy(t, t.TempDir())
	defer f.close()
	f.Provision("acme")
	const settings = `{"endpoint":"http://127.0.0.1:1","region":"r","bucket":"b","accessKey":"a","secretKey":"hunter2",
		"queues":".*","enabled":%t}`
	response := f.Control("PUT", "clusters/acme/s3", fmt.Sprintf(settings, true))
	if !strings.Contains(response.Body, "write `*`") {
		t.Errorf("the response is %s", response.Body)
	}
	f.Control("PUT", "clusters/acme/s3", fmt.Sprintf(settings, false)).Expect("200")
}
