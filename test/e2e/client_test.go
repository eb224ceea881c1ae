package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

func TestApplicationSurvivesTheLossOfEachNodeAndItsOwnCrash(t *testing.T) {
	t.Parallel()
	rounds.Slow(t)
	program := buildInAnotherModule(t, "test/e2e/testdata/application")
	c := harness.StartCluster(t, nil)
	addresses := c.Nodes[1].URL + "," + c.Nodes[2].URL + "," + c.Nodes[3].URL
	start := func(role, pause string) *harness.Process {
		return harness.Start(t, exec.Command(program, addresses, role, pause))
	}
	awaitMore := func(p *harness.Process, text string, n int) {
		t.Helper()
		want := p.Count(text) + n
		harness.Eventually(t, time.Minute, func() (bool, string) {
			return p.Count(text) >= want, strings.Join(p.Lines(), "\n")
		})
	}

	// The first consumer is killed 7 s into a batch of at least 10 s.
	producer := start("push", "20ms")
	awaitMore(producer, "pushed", 100)
	killed := start("consume", "100ms")
	awaitMore(killed, "handled", 70)
	killed.Kill()
	faults := []time.Time{time.Now()}

	// The clients move through the list in order, so each kill hits the node that they use.
	consumer := start("consume", "10ms")
	awaitMore(consumer, "handled", 20)
	for id := 1; id <= 3; id++ {
		c.Nodes[id].Kill()
		faults = append(faults, time.Now())
		awaitMore(producer, "pushed", 20)
		last := fmt.Sprintf("handled %d at", producer.Count("pushed")-1)
		if _, err := consumer.WaitLine(last, time.Minute); err != nil {
			t.Fatalf("without node %d: %v", id, err)
		}
		c.Launch(id, "PORT", strings.TrimPrefix(c.Nodes[id].URL, "http://127.0.0.1:")).WaitHealthy(t)
	}

	producer.Signal(syscall.SIGTERM)
	if code, err := producer.Wait(time.Minute); code != 0 || err != nil {
		t.Fatalf("the producer ended with code %d: %v\n%q", code, err, producer.Lines())
	}
	pushed := producer.Count("pushed")
	var handled map[int][]time.Time
	harness.Eventually(t, time.Minute, func() (bool, string) {
		handled = handlingTimes(slices.Concat(killed.Lines(), consumer.Lines()))
		return len(handled) == pushed, fmt.Sprintf("handled %d of %d messages", len(handled), pushed)
	})

	repeats := 0
	for n, times := range handled {
		for _, at := range times[:len(times)-1] {
			repeats++
			if !slices.ContainsFunc(faults, func(f time.Time) bool { return f.Sub(at).Abs() < 5*time.Second }) {
				t.Errorf("message %d was handled at %v, and the faults were at %v", n, times, faults)
			}
		}
	}
	t.Logf("%d messages, %d repeats", pushed, repeats)
}

// handlingTimes returns the times at which the application has handled each number.
func handlingTimes(lines []string) map[int][]time.Time {
	times := map[int][]time.Time{}
	for _, line := range lines {
		var n int
		var ms int64
		if _, err := fmt.Sscanf(line, "handled %d at %d", &n, &ms); err == nil {
			times[n] = append(times[n], time.UnixMilli(ms))
		}
	}
	return times
}

// buildInAnotherModule builds a directory of the repository as docs/consumers.md says, and returns the program.
func buildInAnotherModule(t *testing.T, dir string) string {
	t.Helper()
	binaries, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}

	// The copy of go.sum avoids asking the checksum database.
	cmd := exec.Command("sh", "-ec", `cp "$0/go.sum" .
		go mod init example.com/program
		go mod edit -require queen@v0.0.0 -replace queen="$0"
		go mod tidy
		go build`, binaries.Root)
	cmd.Dir = t.TempDir()
	if err := os.CopyFS(cmd.Dir, os.DirFS(filepath.Join(binaries.Root, dir))); err != nil {
		t.Fatal(err)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return filepath.Join(cmd.Dir, "program")
}
