package service

import (
	"testing"

	"queen/stages/record"
)

// A fetch lists most of its appends only while it writes the response.
func TestFetchHoldsFewAppends(t *testing.T) {
	call := begin(t, newService(t, nil), admin(record.DefaultTenant))
	for range 2*maxCachedAppends + 50 {
		if _, err := call.Push(oneRecord(t)); err != nil {
			t.Fatal(err)
		}
	}

	all, _, err := call.openCursors(&Fetch{MinBytes: MaxFetchBytes, Partitions: []FetchPartition{
		{Queue: "q", Partition: "Default", MaxBytes: 1 << 20},
		{Queue: "q", Partition: "Default", MaxBytes: 1 << 20, Offset: 7},
	}})
	if err != nil {
		t.Fatal(err)
	}
	for _, cur := range all {
		if len(cur.appends) == 0 || len(cur.appends) > maxCachedAppends {
			t.Errorf("%d appends are held", len(cur.appends))
		}
	}
}
