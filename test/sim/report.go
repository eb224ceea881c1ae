package sim

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"
)

// A journal keeps its first 200 and last 800 lines, and truncates each line to 1000 bytes.
const (
	firstLines   = 200
	lastLines    = 800
	maxLineBytes = 1000
)

// journal is a log of bounded size that is printed only if the run fails. Each line begins with the
// simulated time since the start of the run. Steps of a node's clock do not affect that time.
type journal struct {
	start time.Time

	mu    sync.Mutex
	lines []journalLine // the first lines, followed by a ring buffer of the last lines
	total int           // lines ever written
}

type journalLine struct {
	at   time.Duration
	text string
}

func newJournal() *journal { return &journal{start: time.Now()} }

// Write adds one line.
func (j *journal) Write(text []byte) (int, error) {
	line := journalLine{at: time.Since(j.start), text: string(text[:min(len(text), maxLineBytes)])}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.total < firstLines+lastLines {
		j.lines = append(j.lines, line)
	} else {
		j.lines[journalIndex(j.total)] = line
	}
	j.total++
	return len(text), nil
}

// journalIndex returns where a journal keeps its nth line.
func journalIndex(n int) int {
	if n < firstLines {
		return n
	}
	return firstLines + (n-firstLines)%lastLines
}

func (j *journal) printf(format string, args ...any) { fmt.Fprintf(j, format, args...) }

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	var b strings.Builder
	for n := 0; n < j.total; n++ {
		if dropped := j.total - len(j.lines); n == firstLines && dropped > 0 {
			fmt.Fprintf(&b, "(%d lines left out)\n", dropped)
			n += dropped
		}
		line := j.lines[journalIndex(n)]
		fmt.Fprintf(&b, "%8.3fs %s\n", line.at.Seconds(), strings.TrimSuffix(line.text, "\n"))
	}
	return b.String()
}

// logger returns the logger of a process. It writes to the machine's journal until power is lost.
func (proc *process) logger() zerolog.Logger {
	discardWithoutPower := zerolog.HookFunc(func(e *zerolog.Event, _ zerolog.Level, _ string) {
		if proc.poweredOff.Load() {
			e.Discard()
		}
	})
	return zerolog.New(proc.machine.log).Level(zerolog.InfoLevel).Hook(discardWithoutPower)
}

// report prints the faults, the balance of each partition and the nodes' logs.
func (sim *simulation) report() {
	sim.t.Logf("faults:\n%s", sim.faultLog)
	sim.t.Logf("partitions:\n%s", formatBalances(sim.balances))
	for _, m := range sim.machines {
		m.report()
	}
}

func (m *machine) report() { m.world.t.Logf("log of %s:\n%s", m, m.log) }
