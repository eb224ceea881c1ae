package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/internal/config"
	"queen/stages/record"
)

const (
	// rollingChange is how long nodes may differ without a warning. Settings are read only at startup,
	// so two nodes have differed for as long as both have been running. No node has to remember that.
	rollingChange = 3 * time.Minute
	// maxValueBytes limits a value in the text of a problem.
	maxValueBytes = 200
)

// settingKey names a setting. Nodes may run different sinks, whose settings need not agree.
type settingKey struct{ sink, name string }

// variant is one value of a setting, with the nodes that have it.
type variant struct {
	config.SharedValue
	nodes   []int
	settled bool // one of the nodes has been running for rollingChange
}

// agreementProblems compares the settings of the nodes that have responded.
func agreementProblems(reports []nodeReport) problemSet {
	variants := map[settingKey][]*variant{}
	for _, r := range reports {
		mirrorsNothing := r.namesOtherLake() // which is an error of its own
		for _, value := range r.Settings {
			if value.Sink != "" && mirrorsNothing {
				continue
			}

			key := settingKey{sink: value.Sink, name: value.Name}
			i := slices.IndexFunc(variants[key], func(v *variant) bool { return v.SharedValue == value })
			if i < 0 {
				i = len(variants[key])
				variants[key] = append(variants[key], &variant{SharedValue: value})
			}

			v := variants[key][i]
			v.nodes = append(v.nodes, r.Node.ID)
			v.settled = v.settled || r.Node.UptimeSeconds >= rollingChange.Seconds()
		}
	}

	var sentences []string
	var nodes []int
	byName := func(a, b settingKey) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.sink, b.sink)) }
	for _, key := range slices.SortedFunc(maps.Keys(variants), byName) {
		all := variants[key]
		settled := slices.DeleteFunc(slices.Clone(all), func(v *variant) bool { return !v.settled })
		if len(settled) < 2 {
			continue
		}

		slices.SortStableFunc(all, func(a, b *variant) int { return cmp.Compare(len(a.nodes), len(b.nodes)) })
		sentences = append(sentences, describeVariants(all))
		nodes = append(nodes, oddNodes(all)...)
	}

	problems := problemSet{}
	p := newProblem(CauseSettingsDiffer, "")
	p.Detail = strings.Join(sentences, " ")
	for _, node := range nodes {
		problems.addToCluster(p, node)
	}
	return problems
}

// namesOtherLake reports whether the sink in the node's settings contradicts its registration.
func (r *nodeReport) namesOtherLake() bool {
	isMismatch := func(p *Problem) bool { return p.Cause == CauseLakeMismatch }
	return slices.ContainsFunc(r.Sinks, func(s sinkReport) bool {
		return s.Sink.Tenant == record.DefaultTenant && slices.ContainsFunc(s.Problems, isMismatch)
	})
}

// oddNodes returns the nodes that differ from the majority, or all nodes if there is no majority.
// The most common variant must be the last.
func oddNodes(variants []*variant) (nodes []int) {
	common := variants[len(variants)-1].nodes
	for _, v := range variants[:len(variants)-1] {
		nodes = append(nodes, v.nodes...)
	}
	if len(nodes) >= len(common) {
		return append(nodes, common...)
	}
	return nodes
}

// describeVariants returns a sentence such as `X is "a" on node 3, and "b" on nodes 1, 2.` It has no
// values if they are secret, or differ only in a masked part.
func describeVariants(variants []*variant) string {
	texts := shortTexts(variants)
	var groups, clauses []string
	hidden := false
	for i, v := range variants {
		group := nameNodes(v.nodes)
		groups = append(groups, group)
		clauses = append(clauses, texts[i]+" on "+group)
		hidden = hidden || slices.Contains(texts[:i], texts[i])
	}

	if hidden {
		return variants[0].Name + " differs between " + strings.Join(groups, " and ") + "."
	}
	return variants[0].Name + " is " + strings.Join(clauses, ", and ") + "."
}

// nameNodes returns a text such as "node 3" or "nodes 1, 2".
func nameNodes(ids []int) string {
	list := strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ", ")
	if len(ids) == 1 {
		return "node " + list
	}
	return "nodes " + list
}

// shortTexts quotes the values. Long values, such as lists of queues, are shown from shortly before
// their first difference.
func shortTexts(variants []*variant) (texts []string) {
	first := variants[0].Text
	same := len(first)
	longest := 0
	for _, v := range variants {
		for !strings.HasPrefix(v.Text, first[:same]) {
			same--
		}
		longest = max(longest, len(v.Text))
	}

	for _, v := range variants {
		text := v.Text
		if skip := same - maxValueBytes/4; longest > maxValueBytes && skip > 0 {
			text = "…" + text[skip:]
		}
		if len(text) > maxValueBytes {
			text = text[:maxValueBytes] + "…"
		}
		if text == "" {
			texts = append(texts, "not set")
		} else {
			texts = append(texts, strconv.Quote(text))
		}
	}
	return texts
}
