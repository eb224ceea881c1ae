package api

import (
	"fmt"
	"net/http"
	"os"
	"syscall"
)

// handleMetrics is GET /metrics: a few numbers of this process. Rates are averages per second since
// the start.
func (s *server) handleMetrics(w http.ResponseWriter, _ *http.Request, _ []string) error {
	uptime := s.o.Now().Sub(s.started).Seconds()
	var use syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &use); err != nil {
		return fmt.Errorf("metrics: %w", err)
	}
	return writeJSON(w, http.StatusOK, MetricsResponse{
		Uptime:   Decimal(uptime),
		Requests: newCounter(s.requests.Load(), uptime),
		Messages: newCounter(s.messages.Load(), uptime),
		Memory:   MemoryUsage{RSS: resident()},
		CPU:      CPUUsage{User: use.Utime.Nano() / 1000, System: use.Stime.Nano() / 1000},
		Engine:   "raft",
		Raft:     newRaftStatus(s.o.Broker.Status()),
	})
}

func newCounter(total int64, seconds float64) Counter {
	c := Counter{Total: total}
	if seconds > 0 {
		c.Rate = Decimal(float64(total) / seconds)
	}
	return c
}

// resident returns the resident memory of this process in bytes, or 0 if the system does not report
// it.
func resident() int64 {
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return 0
	}
	var size, pages int64
	if _, err := fmt.Sscan(string(text), &size, &pages); err != nil {
		return 0
	}
	return pages * int64(os.Getpagesize())
}
