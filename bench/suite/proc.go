package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// memoryMiB returns RssAnon, which leaves out the page cache, or 0 if the process has exited.
func memoryMiB(pid int) float64 {
	kib := procValue(fmt.Sprintf("/proc/%d/status", pid), "RssAnon")
	return parseFloat(strings.TrimSuffix(kib, " kB")) / 1024
}

// cpuSeconds returns the user and system time of a process, or 0 if it has exited.
func cpuSeconds(pid int) float64 {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, afterName, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(afterName)
	if len(fields) < 13 {
		return 0
	}
	return (parseFloat(fields[11]) + parseFloat(fields[12])) / 100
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
