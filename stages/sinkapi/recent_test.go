package sinkapi_test

import (
	"testing"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestRecentCommitsCoverADayInBoundedSpace(t *testing.T) {
	const interval = 7 * time.Minute
	start := record.MicrosOf(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
	committedAt := func(k uint64) record.Micros { return start.Add(time.Duration(k) * interval) }
	var recent sinkapi.RecentCommits
	for k := uint64(1); k <= 1000; k++ {
		now := committedAt(k)
		recent = recent.Add(k, now)
		first, ok := recent.First(now)
		missesOne := first > 1 && now.Sub(committedAt(first-1)) < 24*time.Hour
		if !ok || missesOne || now.Sub(committedAt(first)) >= 25*time.Hour || len(recent) > 25 {
			t.Fatalf("after window %d, the first recent window is %d: %v", k, first, recent)
		}
	}
	if k, ok := recent.First(committedAt(1000).Add(24 * time.Hour)); ok {
		t.Errorf("window %d is recent a day after the last commit", k)
	}
}
