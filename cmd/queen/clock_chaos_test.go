//go:build chaosclock

package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TestStepped checks that an offset moves the wall clock and does not affect measurements with the
// monotonic clock.
func TestStepped(t *testing.T) {
	for _, seconds := range []int64{3600, -3600, 1, 0} {
		before := time.Now()
		after := stepped(before, seconds)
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

// TestClock checks that the offset file is read at the start, that invalid content is refused, and
// that without a file the clock is the machine's.
func TestClock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "offset")
	if err := os.WriteFile(path, []byte("-3600\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	now, err := clock([]string{clockFile + "=" + path})
	if err != nil {
		t.Fatal(err)
	}
	isOff := func(seconds int64) {
		t.Helper()
		before := time.Now().Unix() + seconds // a second may end meanwhile
		at := now().Unix()
		if after := time.Now().Unix() + seconds; at < before || at > after {
			t.Errorf("the clock says %d, want %d to %d", at, before, after)
		}
	}
	isOff(-3600)
	if _, err := clock([]string{clockFile + "=" + path + ".not-there"}); err == nil {
		t.Error("a file that is not there was taken")
	}
	if now, err = clock(nil); err != nil {
		t.Fatal(err)
	}
	isOff(0)
}
