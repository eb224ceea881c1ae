package health

import (
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

func TestErasureIsAWarningUntilItFailsOrIsOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.push("q", 1)
		e := sinkstate.Erasure{Queue: "q", Sink: "s"}
		e.Named = 200
		e.Found.Windows = 30
		e.DoneWindows = 4
		e.Step = sinkstate.EraseFromObjects
		e.ConfirmedAt = n.broker.State().Now()
		store := func(state sinkstate.ErasureState) {
			e.State = state
			value, err := sinkapi.MarshalEntry(e)
			n.putSinkEntry(sinkstate.ErasureKey("q"), value, err)
		}
		expect := func(severity Severity, texts ...string) {
			t.Helper()
			store(sinkstate.ErasureRunning)
			n.expectProblems(6*time.Second, "erasure_unfinished[q]", texts...)
			if got := n.overview(operatorRequest()).Problems[0].metricSeverity(); got != severity {
				t.Errorf("the severity is %s, want %s", got, severity)
			}
		}

		for _, state := range []sinkstate.ErasureState{
			sinkstate.ErasureChecking, sinkstate.ErasureChecked, sinkstate.ErasureRefused, sinkstate.ErasureDone,
		} {
			store(state)
			n.expectProblems(6*time.Second, "")
		}

		expect(severityInfo, "200 records", "at the objects, with 4 of 30 windows done")
		e.Failure = &sinkstate.SkippedFile{Key: "queen/a.parquet", Reason: "it is archived"}
		expect(SeverityError, "cannot change queen/a.parquet, because it is archived", "retries at once")
		e.Failure = nil
		e.ConfirmedAt = e.ConfirmedAt.Add(-maxErasureTime)
		expect(SeverityError, "began 24h")
	})
}
