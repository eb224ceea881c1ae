package health

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// CausePacketsLost means that small packets pass between two nodes, and large packets do not.
const CausePacketsLost Cause = "large_packets_lost"

var packetsLostCause = causeSpec{
	cause:    CausePacketsLost,
	severity: SeverityError,
	label:    "Packets lost",
	title:    "A node's link drops large packets",
	advice: "The usual cause is a wrong MTU. Compare the MTU of the node's interface with that of the other " +
		"nodes, and of any tunnel or overlay network between them. The node recovers without a restart. If every " +
		"node names itself, lower the MTU on all nodes.",
	docs: "#large-packets-lost",
}

// lossyLinks has, for each node, the nodes with which it can exchange only small packets.
type lossyLinks map[int][]int

// findLossyLinks combines the reports. One end of a link is enough, because the report of the other end
// may be too large to arrive.
func findLossyLinks(reports []nodeReport) lossyLinks {
	links := lossyLinks{}
	for _, r := range reports {
		for _, text := range r.LargePacketsLost {
			if other, err := strconv.Atoi(text); err == nil && !slices.Contains(links[other], r.Node.ID) {
				links[other] = append(links[other], r.Node.ID)
				links[r.Node.ID] = append(links[r.Node.ID], other)
			}
		}
	}
	return links
}

// explain returns the node as the status shows it. A node on a lossy link responds, so it is not down.
func (l lossyLinks) explain(n Node) Node {
	if len(l[n.ID]) > 0 && n.Role == RoleUnreachable {
		n.Role = roleUnknown
		n.Error = "the node responds, but large packets are lost on the way"
	}
	return n
}

// addProblems blames the end of each link that has more lossy links, or both ends if they have as many.
func (l lossyLinks) addProblems(problems problemSet) {
	var blamed []int
	var pairs []string
	for id, others := range l {
		for _, other := range others {
			if len(others) >= len(l[other]) {
				blamed = append(blamed, id)
			}
			if id < other {
				pairs = append(pairs, fmt.Sprintf("%d and %d", id, other))
			}
		}
	}

	slices.Sort(pairs)
	for _, id := range blamed {
		problems.add(newProblem(CausePacketsLost, "Small packets pass between nodes %s, but large packets do not.",
			strings.Join(pairs, ", and between ")), "", id, "")
	}
}
