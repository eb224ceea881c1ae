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
	folded map[string][]string // of the queues that have a row, by their name in lower case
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
	if n.folded[key] = rest; len(rest) == 0 {
		delete(n.folded, key)
	}
}

// findSimilar returns the queue whose name differs from this one only in case, the first in order; "" =
// there is none.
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

// inferredType says what readers take a name in a path for when they infer its type; "" = text, which
// is correct. Each case applies to at least one of DuckDB, Polars, Spark and pandas.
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

// noteName warns once, when the queue is first adopted, if readers may misinterpret its name. The
// name itself is valid.
func (q *queueRunner) noteName() {
	q.mu.Lock()
	noted := q.nameNoted
	q.nameNoted = true
	q.mu.Unlock()
	if noted {
		return
	}
	if as := inferredType(q.name); as != "" {
		q.s.emit(q, nameTaken{as: as})
	}
	if other := q.s.names.findSimilar(q.name); other != "" {
		q.s.emit(q, nameLike{other: other})
	}
}
