package health

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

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
		p := newProblem(CausePacketsLost, "Small packets pass between nodes %s, but large packets do not.",
			strings.Join(pairs, ", and between "))
		problems.addToCluster(p, id)
	}
}
