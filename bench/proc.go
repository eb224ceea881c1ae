package bench

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// ticksPerSecond is the unit of CPU time in /proc.
const ticksPerSecond = 100

// MemoryMiB returns RssAnon, which leaves out the page cache, or 0 if the process has exited.
func MemoryMiB(pid int) float64 {
	value := procValue(fmt.Sprintf("/proc/%d/status", pid), "RssAnon")
	kib, _ := strconv.ParseFloat(strings.TrimSuffix(value, " kB"), 64)
	return kib / 1024
}

// CPUSeconds returns the user and system time in the stat file of a process or a thread, such as
// /proc/1/stat. It fails if the process or thread no longer exists.
func CPUSeconds(statFile string) (float64, error) {
	stat, err := os.ReadFile(statFile)
	if err != nil {
		return 0, err
	}

	_, afterName, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(afterName)
	if len(fields) < 13 {
		return 0, fmt.Errorf("%s contains no CPU time: %q", statFile, stat)
	}
	user, _ := strconv.ParseFloat(fields[11], 64) // the kernel writes numbers
	system, _ := strconv.ParseFloat(fields[12], 64)
	return (user + system) / ticksPerSecond, nil
}

// CPUModel returns the name of this machine's processor, or "" if it is unknown.
func CPUModel() string { return procValue("/proc/cpuinfo", "model name") }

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
