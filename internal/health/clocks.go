package health

import (
	"time"

	"queen/broker/raftnode"
	"queen/stages/record"
)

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
		p := newProblem(CauseClockDiffers, "The log clock reads %s, which is %v ahead.",
			logClock.Time().Format(time.RFC3339), ahead.Round(time.Second))
		problems.addFinding(p, 0)
	}

	now = wall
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
		p := newProblem(CauseClockDiffers, "The clock of node %d reads %s, which is %v %s.",
			r.Node.ID, clock.Time().Format(time.RFC3339), difference.Abs().Round(time.Second), direction)
		problems.addFinding(p, r.Node.ID)
	}
	return now, problems
}
