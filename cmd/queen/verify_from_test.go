package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestVerifyFromSkipsOnlyEarlierWindows(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_MAX_WINDOW_MS=500")
	var times []string
	for n := range int64(4) {
		l.run(exitOK, "1\n2", "push q -p p")
		l.wait(2*n + 2)
		times = append(times, l.lastTime("q"))
	}
	verify := "lake verify --broker " + l.broker.url + " --from "
	l.expect(exitOK, verify+times[2]+" s3://lake", "2 windows, 2 data objects, 4 records", "2 windows before --from")
	l.expect(exitOK, verify+"0s s3://lake", "1 window, 1 data object", "3 windows before --from")
	l.expect(exitOK, verify+"1d s3://lake", "4 windows")
	for k, want := range map[int]int{2: exitOK, 3: exitFailed} {
		damaged := l.copy(func(key string, data []byte) []byte {
			if strings.Contains(key, fmt.Sprintf("/w-%010d", k)) {
				data[len(data)/2] ^= 1
			}
			return data
		})
		l.expect(want, verify+times[2]+" "+damaged)
		l.expect(exitFailed, "lake verify "+damaged)
	}
	without := l.copy(func(key string, data []byte) []byte {
		if strings.Contains(key, "0000000003") {
			return nil
		}
		return data
	})
	l.expect(exitFailed, verify+times[2]+" "+without, "windows 3 to 3 have no manifest")
}
