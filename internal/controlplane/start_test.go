package controlplane_test

import (
	"testing"

	"queen/internal/testutil/rounds"
)

func TestSinkOfATenantMirrorsEarlierRecordsByDefault(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newSinkFixture(t)
	f.Push(f.key).Expect("201")
	f.put("", "").Expect("200")
	f.Control("DELETE", sinkPath, "").Expect("200") // waits for the sink
	f.expectMirrored(3)
}

// A push has three records for orders, so latest skips three of seven.
func TestSettingsWithoutAStartWidenNoStoredSelection(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for start, want := range map[string]int{"": 4, `,"start":"earliest"`: 7} {
		f := newSinkFixture(t)
		f.Push(f.key).Expect("201")
		f.WithKey(f.key, "POST", "/api/v1/push", `{"items":[{"queue":"clicks","payload":1}]}`).Expect("201")
		f.put("", `,"enabled":false,"queues":"orders","start":"latest"`).Expect("200")
		f.Push(f.key).Expect("201")

		f.put("", `,"enabled":false,"queues":"orders"`).Expect("200")
		f.put("", start).Expect("200")
		f.Control("DELETE", sinkPath, "").Expect("200")
		f.expectMirrored(want)
	}
}
