package health

import (
	"fmt"
	"strings"
	"time"

	"queen/broker/raftnode"
	"queen/stages/record"
)

// The causes that lie in a clock.
const (
	CauseClockDiffers  Cause = "clock_differs"
	CauseLogClockAhead Cause = "log_clock_ahead"
)

var clockCauses = []causeSpec{
	{
		cause:    CauseClockDiffers,
		severity: SeverityWarning,
		label:    "Clock differs",
		title:    "A node's clock differs from the others",
		advice: "Compare `date -u` on the machines, and correct the clock that is wrong. No restart is needed. " +
			"Timestamps and retention follow only the clocks of a majority.",
		docs: "#clock-differs",
	},
	{
		cause:    CauseLogClockAhead,
		severity: SeverityWarning,
		label:    "Log clock ahead",
		title:    "The log clock is ahead of the wall clock",
		advice: "Run `date -u` on the machines, and correct a clock that is behind. If they are right, wait: " +
			"the log clock never goes back, but runs at half speed until it is right. Until then, records get " +
			"timestamps in the future, and windows, timers and retention take twice as long.",
		docs: "#log-clock-ahead",
	},
}

// compareClocks compares the clocks of the nodes with each other and with the log clock. wall is this
// node's clock. now is wall too, unless a majority of the voters has another time.
func compareClocks(reports []nodeReport, wall, logClock record.Micros) (now record.Micros, _ problemSet) {
	var clocks []record.Micros
	voters := 0
	for _, r := range reports {
		if r.Node.Voter {
			voters++
		}
		if r.Node.Voter && r.Clock != 0 {
			clocks = append(clocks, wall.Add(r.clockOffset))
		}
	}
	problems := problemSet{}
	quorum := voters/2 + 1
	if len(clocks) < quorum {
		return wall, problems
	}
	majority := raftnode.MajorityTime(logClock, clocks, quorum)
	if ahead := logClock.Sub(majority); ahead > raftnode.ClockTolerance {
		p := newProblem(CauseLogClockAhead, "The log clock reads %s, which is %v ahead.",
			logClock.Time().Format(time.RFC3339), ahead.Round(time.Second))
		problems.add(p, "", 0, "")
	}

	now = wall
	var odd []int
	var sentences []string
	for _, r := range reports {
		clock := wall.Add(r.clockOffset)
		difference := clock.Sub(majority)
		if r.Clock == 0 || difference.Abs() <= raftnode.ClockTolerance {
			continue
		}
		if r.Node.Self {
			now = majority
		}
		direction := "ahead"
		if difference < 0 {
			direction = "behind"
		}
		odd = append(odd, r.Node.ID)
		sentences = append(sentences, fmt.Sprintf("The clock of node %d reads %s, which is %v %s.",
			r.Node.ID, clock.Time().Format(time.RFC3339), difference.Abs().Round(time.Second), direction))
	}
	for _, id := range odd {
		problems.add(newProblem(CauseClockDiffers, "%s", strings.Join(sentences, " ")), "", id, "")
	}
	return now, problems
}
