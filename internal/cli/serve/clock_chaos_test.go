//go:build chaosclock

package serve

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TestStepWallClock checks that an offset moves the wall clock and does not affect measurements
// with the monotonic clock.
func TestStepWallClock(t *testing.T) {
	for _, seconds := range []int64{3600, -3600, 1, 0} {
		before := time.Now()
		after := stepWallClock(before, seconds)
		if got := after.Unix() - before.Unix(); got != seconds {
			t.Errorf("an offset of %d s moves the wall clock by %d s", seconds, got)
		}
		if after.Nanosecond() != before.Nanosecond() {
			t.Errorf("an offset of %d s changes the nanoseconds", seconds)
		}
		if got := after.Sub(before); got != 0 {
			t.Errorf("an offset of %d s moves the monotonic clock by %s", seconds, got)
		}
	}
}

// TestClock checks that the offset file is read at the start, that a missing file is an error, and
// that the system clock is used if no file is named.
func TestClock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "offset")
	if err := os.WriteFile(path, []byte("-3600\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	now, err := clock([]string{clockFile + "=" + path})
	if err != nil {
		t.Fatal(err)
	}

	checkOffset := func(seconds int64) {
		t.Helper()
		// The next second may begin during the check, so accept a range.
		before := time.Now().Unix() + seconds
		at := now().Unix()
		if after := time.Now().Unix() + seconds; at < before || at > after {
			t.Errorf("the clock reads %d, want %d to %d", at, before, after)
		}
	}
	checkOffset(-3600)

	if _, err := clock([]string{clockFile + "=" + path + ".not-there"}); err == nil {
		t.Error("got no error for a missing file")
	}
	if now, err = clock(nil); err != nil {
		t.Fatal(err)
	}
	checkOffset(0)
}
