//go:build chaosclock

package serve

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"
)

// clockFile is an environment variable that names a file. The file holds a clock offset in whole
// seconds. Writing to the file steps the wall clock of this process but not its monotonic clock,
// like settimeofday.
const (
	clockFile         = "CHAOS_CLOCK_FILE"
	clockPollInterval = 5 * time.Millisecond // short, because a benchmark steps the clock 2,016 times
)

// clock returns a clock that chaos tests can step. It is only built with the chaosclock tag.
func clock(environ []string) (func() time.Time, error) {
	path := ""
	for _, entry := range environ {
		if v, ok := strings.CutPrefix(entry, clockFile+"="); ok {
			path = v
		}
	}
	if path == "" {
		return time.Now, nil
	}

	first, err := clockOffset(path)
	if err != nil {
		return nil, err
	}

	var seconds atomic.Int64
	seconds.Store(first)
	go func() { // runs until the process exits
		for range time.Tick(clockPollInterval) {
			// The read fails while the file is being written. The old offset then stays.
			if n, err := clockOffset(path); err == nil {
				seconds.Store(n)
			}
		}
	}()
	return func() time.Time { return stepWallClock(time.Now(), seconds.Load()) }, nil
}

func clockOffset(path string) (int64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", clockFile, err)
	}
	n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s: %s does not contain an integer number of seconds: %w", clockFile, path, err)
	}
	return n, nil
}

// wallSecond, added to the first word of a time.Time, moves the wall clock by one second. If the
// time has a monotonic reading, that word holds the wall clock, with the nanoseconds in the low 30
// bits.
const wallSecond = 1 << 30

// stepWallClock moves the wall clock of t but not its monotonic reading. Time.Add would move both,
// so the step would look like elapsed time. stepWallClock relies on the layout of time.Time since
// Go 1.9, which TestStepWallClock checks.
func stepWallClock(t time.Time, seconds int64) time.Time {
	*(*uint64)(unsafe.Pointer(&t)) += uint64(seconds * wallSecond)
	return t
}
