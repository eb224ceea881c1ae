package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"queen/internal/cli/bench"
)

// instant is a point in time, and the CPU time that a process had used by then.
type instant struct {
	wall time.Time
	cpu  time.Duration
}

// coresSince returns the average number of busy cores between start and i.
func (i instant) coresSince(start instant) float64 {
	return bench.Ratio((i.cpu - start.cpu).Seconds(), i.wall.Sub(start.wall).Seconds())
}

// cpuNow returns the current time, and the CPU time that the process has used so far.
func cpuNow(pid int) instant {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // empty if the process has exited
	return instant{wall: time.Now(), cpu: cpuTime(string(stat))}
}

// memoryMiB returns RssAnon, which leaves out the page cache, or 0 if the process has exited.
func memoryMiB(pid int) float64 {
	kib := procValue(fmt.Sprintf("/proc/%d/status", pid), "RssAnon")
	return parseFloat(strings.TrimSuffix(kib, " kB")) / 1024
}

// ioCounter returns a counter of /proc/<pid>/io, such as write_bytes.
func ioCounter(pid int, name string) float64 {
	return parseFloat(procValue(fmt.Sprintf("/proc/%d/io", pid), name))
}

// cpuTime returns utime plus stime of a /proc/<pid>/stat file.
func cpuTime(stat string) time.Duration {
	const tick = 10 * time.Millisecond
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]) // skip the name, which may contain spaces
	if len(fields) < 13 {
		return 0
	}
	return time.Duration(parseFloat(fields[11])+parseFloat(fields[12])) * tick
}

// procValue returns the value of the first "name: value" line in a file, or "".
func procValue(path, name string) string {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// parseFloat returns 0 for anything but a number.
func parseFloat(text string) float64 {
	v, _ := strconv.ParseFloat(strings.TrimSpace(text), 64)
	return v
}

// compilerCPU returns the CPU time of a JVM's JIT compiler threads, and 0 for any other process.
func compilerCPU(pid int) (total time.Duration) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	for _, path := range threads {
		stat, _ := os.ReadFile(path) // empty if the thread has exited
		if strings.Contains(string(stat), " CompilerThre") {
			total += cpuTime(string(stat))
		}
	}
	return total
}
