package health

import (
	"fmt"
	"strings"
	"testing"

	"queen/internal/config"
	"queen/stages/record"
)

func TestDifferentSettingsNameTheOddNodes(t *testing.T) {
	const old, young = 180, 179 // seconds since the start
	node := func(uptime float64, value config.SharedValue) nodeReport {
		value.Name = "X"
		return nodeReport{Node: Node{UptimeSeconds: uptime}, Settings: []config.SharedValue{value}}
	}
	text := func(uptime float64, text string) nodeReport {
		return node(uptime, config.SharedValue{Sink: "default", Text: text})
	}
	secret := func(digest string) nodeReport { return node(old, config.SharedValue{Text: "***", Digest: digest}) }

	a, b := text(old, "a"), text(old, "b")
	otherLake := text(old, "b")
	otherLake.Sinks = []sinkReport{
		{Sink: Sink{Tenant: record.DefaultTenant}, Problems: []*Problem{newProblem(CauseLakeMismatch, "")}},
	}
	long := strings.Repeat("q,", 500)

	for name, c := range map[string]struct {
		reports []nodeReport
		want    string
	}{
		"all agree":             {reports: []nodeReport{a, a, a}},
		"a rolling change":      {reports: []nodeReport{text(young, "b"), text(young, "b"), a}},
		"a node without a sink": {reports: []nodeReport{a, a, {Node: Node{UptimeSeconds: old}}}},
		"another sink":          {reports: []nodeReport{a, a, node(old, config.SharedValue{Sink: "other", Text: "b"})}},
		"another lake":          {reports: []nodeReport{a, a, otherLake}},
		"one odd node":          {[]nodeReport{a, b, a}, `[2] X is "b" on node 2, and "a" on nodes 1, 3.`},
		"one has restarted": {
			[]nodeReport{text(young, "a"), b, a}, `[2] X is "b" on node 2, and "a" on nodes 1, 3.`,
		},
		"no majority": {
			[]nodeReport{a, text(old, ""), {}}, `[1 2] X is "a" on node 1, and not set on node 2.`,
		},
		"a secret": {
			[]nodeReport{secret("1"), secret("1"), secret("2")}, `[3] X differs between node 3 and nodes 1, 2.`,
		},
		"long lists": {
			[]nodeReport{text(old, long+"a"), text(old, long+"b")},
			fmt.Sprintf(`[1 2] X is "…%sa" on node 1, and "…%[1]sb" on node 2.`, long[:50]),
		},
	} {
		for i := range c.reports {
			c.reports[i].Node.ID = i + 1
		}

		got := ""
		for _, p := range agreementProblems(c.reports) {
			got += fmt.Sprint(p.Nodes, " ", p.Detail)
		}
		if got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, c.want)
		}
	}
}
