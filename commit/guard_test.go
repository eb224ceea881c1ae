package commit_test

import (
	"errors"
	"testing"

	"queen/commit"
	"queen/stages"
	"queen/stages/sinkapi"
)

func TestGuardNamesTheObjectAndTheLastCommittedWindow(t *testing.T) {
	guard := commit.LakeGuard{
		Lease: newFixture().open(t, &fakeLake{}).Lease,
		Lake:  &fakeLake{manifests: map[uint64]sinkapi.Intent{6: {K: 6, End: 50}}},
	}
	want := commit.LakeAheadError{Queue: "q", Key: "windows/6.json", Committed: 5}
	const message = `queue "q": the bucket already holds windows that this broker has not written ` +
		"(windows/6.json): use another prefix"

	for name, err := range map[string]error{
		"position":    guard.CheckPosition(t.Context(), commit.Position{K: 5}),
		"open intent": guard.CheckPosition(t.Context(), commit.Position{K: 5, Redo: &sinkapi.Intent{K: 6, End: 70}}),
		"new window":  guard.CheckWindow(t.Context(), stages.Window{K: 6, Reason: stages.Size}),
	} {
		got, ok := errors.AsType[*commit.LakeAheadError](err)
		if !ok || *got != want || err.Error() != message || commit.KindOf(err) != commit.Fatal {
			t.Errorf("%s: got %v (%+v), want a fatal error with %+v", name, err, got, want)
		}
	}
}
