package peers

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"queen/bench"
	"queen/test/harness"
)

const (
	pollInterval = 100 * time.Millisecond
	idleCores    = 0.25 // a system that uses less between two polls is waiting
)

// A sample is the result of one run.
type sample struct {
	seconds     float64
	idleSeconds float64 // a part of seconds
	cpuSeconds  float64
	jitSeconds  float64 // not a part of cpuSeconds
	memoryBytes float64
	outputBytes float64

	// Only a live job has these.
	networkBytes float64 // to the consumer
	segmentBytes float64 // on the disk; they grow with the records
	raftBytes    float64 // on the disk; Queen truncates its raft log

	// A latency job has only these, with a value for each record, counted from when it was sent.
	ackMillis      []float64
	deliveryMillis []float64 // to the consumer
}

// measure watches the processes of a system until done returns true.
func measure(t *testing.T, processes []*harness.Process, done func() bool) sample {
	var stats []string
	for _, p := range processes {
		stats = append(stats, fmt.Sprintf("/proc/%d/stat", p.Pid()))
	}
	compilers := compilerThreads(processes)

	var s sample
	jitBefore := cpuSeconds(t, compilers)
	cpuBefore := cpuSeconds(t, stats)
	begin := time.Now()

	for finished := false; !finished; {
		if time.Since(begin) > timeLimit {
			t.Fatalf("the run has not ended after %v", timeLimit)
		}
		time.Sleep(pollInterval)
		finished = done()

		previous := s
		s.seconds = time.Since(begin).Seconds()
		s.jitSeconds = cpuSeconds(t, compilers) - jitBefore
		s.cpuSeconds = cpuSeconds(t, stats) - cpuBefore - s.jitSeconds
		s.memoryBytes = max(s.memoryBytes, memoryBytes(processes))

		step := s.seconds - previous.seconds
		if s.cpuSeconds-previous.cpuSeconds < idleCores*step {
			s.idleSeconds += step
		}
	}
	return s
}

// compilerThreads returns the stat files of the JVMs' JIT compilers.
func compilerThreads(processes []*harness.Process) []string {
	var files []string
	for _, p := range processes {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.Pid()))
		for _, thread := range threads {
			stat, _ := os.ReadFile(thread) // other threads may have ended
			if strings.Contains(string(stat), " CompilerThre") {
				files = append(files, thread)
			}
		}
	}
	return files
}

// cpuSeconds adds up the user and system time in stat files.
func cpuSeconds(t *testing.T, files []string) float64 {
	var total float64
	for _, file := range files {
		seconds, err := bench.CPUSeconds(file)
		check(t, err)
		total += seconds
	}
	return total
}

func memoryBytes(processes []*harness.Process) float64 {
	var mib float64
	for _, p := range processes {
		mib += bench.MemoryMiB(p.Pid())
	}
	return mib * (1 << 20)
}

// number returns 0 for anything but a number.
func number(text string) float64 {
	v, _ := strconv.ParseFloat(text, 64)
	return v
}

var totalRecords = regexp.MustCompile(`"total-records" ?: ?"(\d+)"`)

// tableRecords returns the records in the largest snapshot of the Iceberg table at a location,
// which is a pattern. It reads the store's directory, so polling costs neither system any CPU.
func tableRecords(store *harness.Gateway, location string) int {
	var records int
	files, _ := filepath.Glob(filepath.Join(store.Lake(bucket), location, "metadata", "*.metadata.json"))
	for _, file := range files {
		metadata, _ := os.ReadFile(file) // the next poll tries again
		for _, match := range totalRecords.FindAllSubmatch(metadata, -1) {
			records = max(records, int(number(string(match[1]))))
		}
	}
	return records
}
