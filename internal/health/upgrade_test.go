package health

import (
	"fmt"
	"strings"
	"testing"
)

func TestUnfinishedUpgradeNamesTheMembersThatHoldItBack(t *testing.T) {
	const versions = "The cluster is at version 10, but the newest build supports version 11."
	upgraded := nodeReport{Node: Node{UptimeSeconds: 180}, MaxClusterVersion: 11}
	restarted := nodeReport{Node: Node{UptimeSeconds: 179}, MaxClusterVersion: 11}
	pinned := nodeReport{Node: upgraded.Node, MaxClusterVersion: 11, Pinned: true}
	older := nodeReport{Node: upgraded.Node, MaxClusterVersion: 10}
	down := nodeReport{Node: Node{Role: RoleUnreachable}}

	for name, c := range map[string]struct {
		version      int
		reports      []nodeReport
		want, advice string
	}{
		"finished":            {version: 11, reports: []nodeReport{upgraded, pinned, down}},
		"not begun":           {version: 10, reports: []nodeReport{older, older, down}},
		"under three minutes": {version: 10, reports: []nodeReport{restarted, older, older}},
		"a single node": {
			version: 10, reports: []nodeReport{pinned},
			want:   "[1] " + versions + " Held back by node 1: a pin.",
			advice: "restart node 1 without QUEEN_RAFT_CLUSTER_VERSION_MS=0. The version then rises",
		},
		"older builds": {
			version: 10, reports: []nodeReport{older, upgraded, older},
			want:   "[1 3] " + versions + " Held back by nodes 1, 3: an older build.",
			advice: "Restart nodes 1, 3 with the new binary. Restart one node at a time",
		},
		"one node has restarted": {
			version: 10, reports: []nodeReport{restarted, pinned, down},
			want:   "[2 3] " + versions + " Held back by node 3: no response. Held back by node 2: a pin.",
			advice: "Start node 3 with the new binary",
		},
		"no member is in the way": {
			version: 10, reports: []nodeReport{upgraded, upgraded, restarted},
			want: "[] " + versions, advice: "leader's log",
		},
	} {
		for i := range c.reports {
			c.reports[i].Node.ID = i + 1
		}

		var got, advice string
		for _, p := range upgradeProblems(c.version, c.reports) {
			got += fmt.Sprint(p.Nodes, " ", p.Detail)
			advice += p.Advice
		}
		if got != c.want || !strings.Contains(advice, c.advice) {
			t.Errorf("%s:\n got %s %s\nwant %s %s", name, got, advice, c.want, c.advice)
		}
	}
}
