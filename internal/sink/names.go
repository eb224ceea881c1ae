package sink

import (
	"regexp"
	"slices"
	"strings"
	"sync"
)

// caseIndex finds queues whose names differ only in case.
type caseIndex struct {
	mu     sync.Mutex
	folded map[string][]string // queue names by their lower-case form
}

func (n *caseIndex) add(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.folded == nil {
		n.folded = map[string][]string{}
	}
	key := strings.ToLower(name)
	n.folded[key] = append(n.folded[key], name)
}

func (n *caseIndex) remove(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	key := strings.ToLower(name)
	rest := slices.DeleteFunc(n.folded[key], func(other string) bool { return other == name })
	n.folded[key] = rest
	if len(rest) == 0 {
		delete(n.folded, key)
	}
}

// findSimilar returns a queue whose name differs from name only in case, or "" if there is none. Of
// several such queues, it returns the first in sort order.
func (n *caseIndex) findSimilar(name string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	first := ""
	for _, other := range n.folded[strings.ToLower(name)] {
		if other != name && (first == "" || other < first) {
			first = other
		}
	}
	return first
}

var (
	numbers = regexp.MustCompile(`^[+-]?(([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]+)?|(?i:nan|inf|infinity))$`)
	dates   = regexp.MustCompile(`^[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([T ][0-9:.]+([zZ]|[+-][0-9:]+)?)?$`)
)

// inferredType returns the type that query engines guess for a queue name in a Hive path: "a
// number" for queue=123, for example. It returns "" if the engines correctly read the name as text.
// Each case below applies to at least one of DuckDB, Polars, Spark and pandas.
func inferredType(name string) string {
	switch {
	case strings.EqualFold(name, "null"), name == "__HIVE_DEFAULT_PARTITION__":
		return "NULL"
	case strings.EqualFold(name, "true"), strings.EqualFold(name, "false"):
		return "a boolean"
	case numbers.MatchString(name):
		return "a number"
	case dates.MatchString(name):
		return "a date"
	}
	return ""
}
