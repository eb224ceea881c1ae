package lake

import (
	"bytes"
	"encoding/json"
	"slices"

	"queen/stages/sinkapi"
)

// memberFinder finds the members of payloads that typed columns name. It shares no code with the
// writer's scanner, and can be much simpler, because the payloads have been validated.
type memberFinder struct {
	root  pathNode
	found []json.RawMessage
	round int // counts the calls of find
}

// pathNode stands for a path, or for the beginning of some paths.
type pathNode struct {
	columns []int // the columns that have exactly this path
	below   map[string]*pathNode
	visited int // the last round that has found this member
}

func newMemberFinder(columns []sinkapi.LakeColumn) *memberFinder {
	f := &memberFinder{found: make([]json.RawMessage, len(columns))}
	for i, c := range columns {
		node := &f.root
		for _, name := range c.Path {
			if node.below == nil {
				node.below = map[string]*pathNode{}
			}
			if node.below[name] == nil {
				node.below[name] = &pathNode{}
			}
			node = node.below[name]
		}
		node.columns = append(node.columns, i)
	}
	return f
}

// find returns the JSON text at the path of each column, or nil if the payload has no such member. The
// payload must be valid JSON or nil. The result is valid until the next call.
func (f *memberFinder) find(payload []byte) []json.RawMessage {
	clear(f.found)
	f.round++
	if rest := skipSeparators(payload); len(rest) > 0 {
		f.visit(&f.root, rest)
	}
	return f.found
}

// visit looks into the value at the beginning of text, and returns what follows that value.
func (f *memberFinder) visit(node *pathNode, text []byte) (rest []byte) {
	if node.below == nil || text[0] != '{' {
		rest = skipValue(text)
	} else {
		for rest = skipSeparators(text[1:]); rest[0] != '}'; rest = skipSeparators(rest) {
			afterName := skipString(rest)
			member := node.below[string(unquote(rest[:len(rest)-len(afterName)]))]
			rest = skipSeparators(afterName)
			if member == nil || member.visited == f.round { // of two members with one name, the first counts
				rest = skipValue(rest)
				continue
			}
			member.visited = f.round
			rest = f.visit(member, rest)
		}
		rest = rest[1:]
	}
	for _, i := range node.columns {
		f.found[i] = text[:len(text)-len(rest)]
	}
	return rest
}

// unquote returns the content of a valid JSON string. An unpaired surrogate becomes U+FFFD, which no
// path contains.
func unquote(quoted []byte) []byte {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1]
	}
	var s string
	_ = json.Unmarshal(slices.Clone(quoted), &s) // the string is valid
	return []byte(s)
}

func isSeparator(c byte) bool { return c <= ' ' || c == ',' || c == ':' }

func skipSeparators(text []byte) []byte {
	for len(text) > 0 && isSeparator(text[0]) {
		text = text[1:]
	}
	return text
}

func skipString(text []byte) []byte {
	i := 1
	for ; text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return text[i+1:]
}

func skipValue(text []byte) []byte {
	switch text[0] {
	case '"':
		return skipString(text)
	case '{', '[':
		text = text[1:]
		for depth := 1; depth > 0; {
			switch text[0] {
			case '"':
				text = skipString(text)
				continue
			case '{', '[':
				depth++
			case '}', ']':
				depth--
			}
			text = text[1:]
		}
		return text
	}
	for len(text) > 0 && !isSeparator(text[0]) && text[0] != '}' {
		text = text[1:]
	}
	return text
}
