package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

func TestFetchConcurrencyOverrideReachesEveryNodeAndSurvivesRestarts(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	c := harness.StartCluster(t, coverEnv(g.URL).With("QUEEN_S3_FETCH_CONCURRENCY", "2"))
	run := func(code int, text string, args ...string) {
		t.Helper()
		got, out := harness.RunCommand(t, append(args, "--broker", c.Nodes[1].URL)...)
		if got != code || !strings.Contains(out, text) {
			t.Fatalf("queen %s: exit code %d, want %d and %q:\n%s", args, got, code, text, out)
		}
	}
	run(1, "QUEEN_S3_FETCH_CONCURRENCY=257 is outside 1..=256", "sink", "concurrency", "257")
	run(1, "QUEEN_S3_FETCH_CONCURRENCY=0 is outside 1..=256", "sink", "concurrency", "0")
	run(64, "either a number or --clear", "sink", "concurrency")
	run(0, "this node will use 1\n", "sink", "concurrency", "1")
	expectLine(t, c.Nodes[1].Process, "fetch concurrency overridden", "fetch_concurrency=1")
	expectReply(t, c.Nodes[1], "DELETE", "/api/v1/kv/queen-s3/override:fetch-concurrency", nil, 403, "")

	c.Stop(3)
	c.Launch(3).WaitHealthy(t)
	for id := 1; id <= 3; id++ {
		waitForText(t, c.Nodes[id], "/status", `"fetchConcurrency":1,"fetchConcurrencyOverride":1`)
	}
	run(0, "1 (override)", "status")

	run(0, "override cleared", "sink", "concurrency", "--clear")
	for id := 1; id <= 3; id++ {
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			code, body, err := c.Nodes[id].Do("GET", "/status", nil)
			return code == 200 && !strings.Contains(string(body), "Override"), fmt.Sprintf("%v %s", err, body)
		})
	}
}
