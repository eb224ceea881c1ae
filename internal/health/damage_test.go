package health

import (
	"strings"
	"testing"

	"queen/broker/raftnode"
)

func TestEachRemedyHasItsOwnAdvice(t *testing.T) {
	for remedy, want := range map[raftnode.Remedy]string{
		raftnode.RemedyGiveUp:  "queen queue give-up orders",
		raftnode.RemedyRebuild: "Rebuild that node",
		raftnode.RemedyNewDisk: "Replace this node's disk",
	} {
		problems := problemSet{}
		addDamageProblems(problems, 1, []raftnode.Damage{{Remedy: remedy, Queue: "orders"}})
		var advice string
		for _, p := range problems {
			advice += p.Advice
		}
		if len(problems) != 1 || !strings.Contains(advice, want) {
			t.Errorf("remedy %d has the advice %q, want %q", remedy, advice, want)
		}
	}
}
