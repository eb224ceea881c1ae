package broker

import (
	"errors"
	"fmt"
	"testing"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Consecutive windows list every append exactly once, whether a window ends exactly at an append's
// timestamp or one microsecond later. A committed window cannot be listed again: a stale owner
// would overwrite its object.
func TestConsecutiveWindowsListEachAppendOnce(t *testing.T) {
	b := startBroker(t, diskOptions(t, t.TempDir()))
	f := logFixture{Broker: b, log: b.Log(record.DefaultTenant)}
	for n := range 12 {
		f.timestamps = append(f.timestamps, mustPush(t, b, "a/b", "p", uint64(n), 1).TS)
	}
	f.queue, _ = b.Queues(record.DefaultTenant, "lake").Find("a/b")
	f.put(t, "start", `{"start":"earliest"}`)

	listed := map[record.Micros]int{}
	ends := []record.Micros{f.timestamps[3], f.timestamps[5] + 1, f.timestamps[9], f.timestamps[11] + 1}
	for i, end := range ends {
		k := uint64(i + 1)
		f.put(t, "intent", fmt.Sprintf(`{"k":%d,"tStart":0,"tEnd":%d}`, k, end))
		list, err := f.log.Listing(t.Context(), f.queue.ID, "lake", k)
		if err != nil {
			t.Fatal(err)
		}
		if preview, err := f.log.Preview(t.Context(), f.queue.ID, "lake", k, list.Start, end); err != nil ||
			preview.Digest() != list.Digest() {
			t.Errorf("window %d: the preview differs from the listing: %v", k, err)
		}

		err = f.log.Bodies(t.Context(), &list, list.Appends, func(_ int, body record.Body) error {
			listed[body.Header().TS]++
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		f.put(t, "committed", fmt.Sprintf(`{"k":%d,"tEnd":"%s"}`, k, end.ISO()))
		if again, err := f.log.Listing(t.Context(), f.queue.ID, "lake", k); !errors.Is(err, sinkapi.ErrNoIntent) {
			t.Errorf("window %d is committed but can still be listed with %d appends: "+
				"a stale owner would overwrite its %d appends",
				k, len(again.Appends), len(list.Appends))
		}
	}

	for i, ts := range f.timestamps {
		switch n := listed[ts]; {
		case n == 0:
			t.Errorf("lost: append %d at %d is in no window", i, ts)
		case n > 1:
			t.Errorf("duplicated: append %d at %d is in %d windows", i, ts, n)
		}
	}
}
