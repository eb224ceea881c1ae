package e2e

import (
	"fmt"
	"os"
	"regexp"
	"testing"
	"time"

	"queen/test/harness"
)

func TestOthersGoOnWhenTheLeadersDiskHangs(t *testing.T) {
	t.Parallel()
	c := harness.StartCluster(t, harness.Env{})
	id := c.Nodes[1].Membership(t).Leader
	leader, follower := c.Nodes[id], c.Nodes[id%3+1]
	harness.Attach(t, leader.Process, "strace", "-f", "-qq", "-e", "trace=fsync,fdatasync", "-o", os.DevNull,
		"-e", "inject=fsync,fdatasync:delay_enter=120s", "-p", fmt.Sprint(leader.Pid()))

	stalled := regexp.MustCompile(fmt.Sprintf(`disk does not respond\s+Nodes:\s+%d\n`, id))
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, out := harness.RunCommand(t, "status", "--broker", follower.URL)
		return stalled.MatchString(out), out
	})
	if _, err := leader.WaitLine("replace this node's disk", time.Minute); err != nil {
		t.Fatal(err)
	}

	harness.Eventually(t, time.Minute, func() (bool, string) {
		err := follower.Push(harness.Item{Queue: "q", Partition: "p", TxID: "once", Payload: "1"})
		return err == nil, fmt.Sprint(err)
	})
}
