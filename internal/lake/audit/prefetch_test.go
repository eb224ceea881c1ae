package audit

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/lake"
)

// slowStore takes one second to open a file.
type slowStore struct{ lake.Store }

func (s slowStore) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	time.Sleep(time.Second)
	return s.Store.Open(ctx, key)
}

func TestSnapshotsAreReadSeveralAtOnce(t *testing.T) {
	const snapshots = 48
	l := newTableLake(t)
	l.publisher.SnapshotAge = 24 * time.Hour
	l.publish(snapshots)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		_, err := lake.GC(t.Context(), slowStore{l}, allQueues, lake.GCOptions{Cutoff: l.now})
		if rounds := time.Since(began).Seconds(); err != nil || rounds > snapshots/4 {
			t.Errorf("gc waited for %v requests in a row: %v", rounds, err)
		}

		began = time.Now()
		_, problems := verify(t, slowStore{l}, Options{})
		const forTheQueue = 2 * snapshots // a manifest and an object for each window
		if rounds := time.Since(began).Seconds() - forTheQueue; len(problems) > 0 || rounds > snapshots/2 {
			t.Errorf("verify waited for %v requests in a row: %q", rounds, problems)
		}
	})
}

func TestManifestsOfExpiredWindowsAreNotRead(t *testing.T) {
	const windows = 30
	l := newTableLake(t)
	for k := 1; k <= windows; k++ {
		l.commit()
		if k < windows {
			delete(l.memStore, l.dataKey(k))
		}
	}
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		s, err := lake.Cat(t.Context(), slowStore{l}, allQueues, lake.Filter{}, io.Discard)
		if reads := time.Since(began).Seconds(); err != nil || s.Expired != windows-1 || reads > 10 {
			t.Errorf("%v reads for %v: %v", reads, s, err)
		}
	})
}
