package audit

import (
	"bytes"
	"encoding/json"
	"slices"

	"queen/stages/record"
	"queen/stages/typed"
)

// fieldFinder finds the fields of payloads that typed columns name. It shares no code with the
// writer's scanner, and can be much simpler, because the payloads have been validated.
type fieldFinder struct {
	plain, envelope pathNode // the roots for the two kinds of payloads
	found           []foundField
	round           int // counts the calls of find
}

// foundField is the JSON text at a path, with the indexes of the columns that read it.
type foundField struct {
	text    json.RawMessage
	columns []int
}

// pathNode stands for a path, or for the beginning of some paths.
type pathNode struct {
	columns []int // the columns that have exactly this path
	below   map[string]*pathNode
	visited int // the last round that has found this field
}

func newFieldFinder(columns []typed.LakeColumn) *fieldFinder {
	f := &fieldFinder{}
	for i, c := range columns {
		f.envelope.add(c.PathIn(true), i)
		if path := c.PathIn(false); path != nil {
			f.plain.add(path, i)
		}
	}
	return f
}

func (n *pathNode) add(path []string, column int) {
	if len(path) == 0 {
		n.columns = append(n.columns, column)
		return
	}

	if n.below == nil {
		n.below = map[string]*pathNode{}
	}
	if n.below[path[0]] == nil {
		n.below[path[0]] = &pathNode{}
	}
	n.below[path[0]].add(path[1:], column)
}

// find returns what a payload has at the paths of the columns. The payload must be valid JSON or nil.
// The result is valid until the next call.
func (f *fieldFinder) find(payload []byte) []foundField {
	root := &f.plain
	if record.IsEnvelope(payload) {
		root = &f.envelope
	}

	f.found = f.found[:0]
	f.round++
	if rest := skipSeparators(payload); len(rest) > 0 {
		f.visit(root, rest)
	}
	return f.found
}

// visit looks into the value at the beginning of text, and returns what follows that value.
func (f *fieldFinder) visit(node *pathNode, text []byte) (rest []byte) {
	if node.below == nil || text[0] != '{' {
		rest = skipValue(text)
	} else {
		for rest = skipSeparators(text[1:]); rest[0] != '}'; rest = skipSeparators(rest) {
			afterName := skipString(rest)
			field := node.below[string(unquote(rest[:len(rest)-len(afterName)]))]
			rest = skipSeparators(afterName)
			if field == nil || field.visited == f.round { // of two fields with one name, the first counts
				rest = skipValue(rest)
				continue
			}
			field.visited = f.round
			rest = f.visit(field, rest)
		}
		rest = rest[1:]
	}

	f.found = append(f.found, foundField{text: text[:len(text)-len(rest)], columns: node.columns})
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
