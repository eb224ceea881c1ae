package health

import (
	"strings"
	"testing"

	"queen/broker/state"
	"queen/stages/record"
)

func TestEmptiedLakeIsNoReasonToDropDays(t *testing.T) {
	broken := *newProblem(CauseTableBroken, "")
	s := &Snapshot{Problems: []Problem{broken, broken}}
	s.Problems[0].Tenant = record.DefaultTenant
	s.Problems[1].Tenant = otherTenant

	sink := &sinkCheck{sinkKey: sinkKey{tenant: otherTenant, name: "s"}, emptied: []state.LossTally{{Queue: "q"}}}
	s.addEmptied(sink, problemSet{})
	for _, p := range s.Problems {
		if strings.Contains(p.Advice, "queen lake drop") == (p.Tenant == otherTenant) {
			t.Errorf("tenant %s: %s", p.Tenant, p.Advice)
		}
	}
}

// A check that has seen a loss from after its start may have missed an earlier one of another queue.
func TestAdviceStopsBeforeALossThatWasStoredDuringTheCheck(t *testing.T) {
	const stored = record.Micros(2_000_000)
	losses := []state.LossTally{{Queue: "orders", Windows: 2, Last: stored}}
	sink := &sinkCheck{sinkKey: sinkKey{tenant: record.DefaultTenant, name: "s"}, emptied: losses}

	for checkedAt, through := range map[record.Micros]record.Micros{stored - 1: stored - 1, stored + 1: stored} {
		s, problems := &Snapshot{CheckedAt: checkedAt}, problemSet{}
		s.addEmptied(sink, problems)
		s.addLosses(sink.sinkKey, CauseRecordsLost, losses, problems)
		if len(problems) != 2 {
			t.Fatalf("got %d problems, want 2", len(problems))
		}
		for _, p := range problems {
			if !strings.Contains(p.Advice, "--through "+through.ISO()) || !strings.Contains(p.Detail, stored.ISO()) {
				t.Errorf("checked at %s: %s %s", checkedAt.ISO(), p.Detail, p.Advice)
			}
		}
	}
}
