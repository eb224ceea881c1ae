package logline

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestStalledOutputDropsLinesAndReportsThem(t *testing.T) {
	// While the output is stalled, one line has left the queue and is being written. That line
	// still counts toward maxQueuedBytes, but not toward maxQueuedLines.
	for size, kept := range map[int]int{8: maxQueuedLines + 1, 1 << 16: maxQueuedBytes >> 16} {
		synctest.Test(t, func(t *testing.T) {
			r, out := io.Pipe()
			var reports []int64
			w := NewAsyncWriter(out, func(n int64) { reports = append(reports, n) })
			defer w.Close(time.Second)

			var all strings.Builder
			for i := range kept + 3 {
				fmt.Fprintf(io.MultiWriter(w, &all), "%*d\n", size-1, i)
				synctest.Wait()
			}

			got := make([]byte, kept*size)
			if _, err := io.ReadFull(r, got); err != nil || !strings.HasPrefix(all.String(), string(got)) {
				t.Errorf("the output is not the first %d lines: %v", kept, err)
			}

			synctest.Wait()
			if w.Dropped() != 3 || !slices.Equal(reports, []int64{3}) {
				t.Errorf("dropped %d lines and reported %v, want 3", w.Dropped(), reports)
			}
		})
	}
}

func TestBrokenOutputDoesNotBlockClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, out := io.Pipe()
		w := NewAsyncWriter(out, func(int64) { t.Error("reported to a broken output") })
		fmt.Fprintln(w, "blocks, then fails")
		w.Close(time.Second)
		fmt.Fprintln(w, "too late")
		r.Close()
		w.Close(time.Second)
		if w.Dropped() != 2 {
			t.Errorf("dropped %d lines, want 2", w.Dropped())
		}
	})
}
