package api

import (
	"fmt"
	"net/http"
	"os"
	"syscall"
)

// handleMetrics serves GET /metrics: basic process statistics as JSON.
func (s *server) handleMetrics(w http.ResponseWriter, _ *http.Request, _ []string) error {
	uptime := s.opts.Now().Sub(s.started).Seconds()
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return fmt.Errorf("metrics: %w", err)
	}
	return writeJSON(w, http.StatusOK, MetricsResponse{
		Uptime:   Decimal(uptime),
		Requests: newCounter(s.requests.Load(), uptime),
		Messages: newCounter(s.messages.Load(), uptime),
		Memory:   MemoryUsage{RSS: residentBytes()},
		CPU:      CPUUsage{User: usage.Utime.Nano() / 1000, System: usage.Stime.Nano() / 1000},
		Engine:   "raft",
		Raft:     newRaftStatus(s.opts.Broker.Status()),
	})
}

func newCounter(total int64, seconds float64) Counter {
	c := Counter{Total: total}
	if seconds > 0 {
		c.Rate = Decimal(float64(total) / seconds)
	}
	return c
}

// residentBytes returns the resident memory of this process in bytes, or 0 if the system does not
// report it.
func residentBytes() int64 {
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
