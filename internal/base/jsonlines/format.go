package jsonlines

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"path"
	"strings"
	"unicode/utf8"

	"queen/internal/base/textfile"
)

// This file cuts an input into the texts of its values.

const whiteSpace = " \t\r\n"

var errOpenArray = errors.New("the input ends before the array's closing ]")

// ErrAfterArray means that the input goes on after its array, whose elements have all been scanned.
var ErrAfterArray = errors.New("text follows the array: put each array into its own file")

func isBlank(text []byte) bool { return len(bytes.TrimLeft(text, whiteSpace)) == 0 }

// extension returns the extension of the file's name, such as .csv for a.csv.gz.
func (o Options) extension() string {
	return strings.ToLower(path.Ext(strings.TrimSuffix(strings.TrimSuffix(o.File, ".gz"), ".zst")))
}

// newScanner returns a scanner of the lines of an input, or of its elements if it is one array.
func (o Options) newScanner(in io.Reader) (_ *bufio.Scanner, isArray bool, _ error) {
	rest := bufio.NewReader(in)
	// The decoder waits for three bytes, which would delay a pipe whose first line is one digit.
	first, err := rest.Peek(1)
	if err == nil && first[0] >= utf8.RuneSelf {
		rest = bufio.NewReader(textfile.NewReader(rest))
	}

	var head bytes.Buffer
	mayBeArray := !o.OneValue && !o.JSONL && o.extension() != ".jsonl" && o.extension() != ".ndjson"
	if err == nil && mayBeArray {
		isArray, err = detectArray(rest, &head, o.MaxLine)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, false, err
	}

	scanner := bufio.NewScanner(io.MultiReader(&head, rest))
	scanner.Buffer(make([]byte, min(64<<10, o.MaxLine)), o.MaxLine)
	switch {
	case o.OneValue:
		scanner.Split(scanAll)
	case isArray:
		head.Next(bytes.IndexByte(head.Bytes(), '[') + 1)
		scanner.Split(new(arraySplitter).split)
	}
	return scanner, isArray, nil
}

// scanAll is a bufio.SplitFunc that returns the whole input.
func scanAll(data []byte, atEOF bool) (int, []byte, error) {
	if !atEOF || len(data) == 0 {
		return 0, nil, nil
	}
	return len(data), data, nil
}

// detectArray reports whether an input is one array, and copies the bytes that it reads to head.
//
// JSON lines may begin with an array too. But that array ends on its line, is no larger than a
// record, and has more text after it. So head never exceeds the size of the largest record.
func detectArray(in *bufio.Reader, head *bytes.Buffer, maxLine int) (isArray bool, _ error) {
	var n nesting
	for head.Len() < maxLine {
		c, err := in.ReadByte()
		if err != nil {
			return isArray, err
		}
		head.WriteByte(c)

		switch {
		case n.depth > 0 && c == '\n':
			return true, nil
		case n.depth > 0 || strings.IndexByte(whiteSpace, c) >= 0:
		case c == '[' && !isArray:
			isArray = true
		default:
			return false, nil
		}
		n.step(c)
	}
	return isArray, nil
}

// nesting follows the brackets and strings of JSON text. It validates nothing.
type nesting struct {
	depth             int
	inString, escaped bool
}

func (n *nesting) step(c byte) {
	switch {
	case n.escaped:
		n.escaped = false
	case c == '"':
		n.inString = !n.inString
	case n.inString:
		n.escaped = c == '\\'
	case c == '[' || c == '{':
		n.depth++
	case c == ']' || c == '}':
		n.depth--
	}
}

// arraySplitter cuts the text after an array's opening bracket into elements. An element counts
// only with the comma or bracket after it, so that a truncated 123 is not pushed as 12.
type arraySplitter struct {
	nesting
	scanned          int // bytes of the current element that nesting has seen
	hasComma, closed bool
}

// split is a bufio.SplitFunc.
func (s *arraySplitter) split(data []byte, atEOF bool) (int, []byte, error) {
	if s.closed {
		return len(data), nil, checkAfterArray(data)
	}

	for i := s.scanned; i < len(data); i++ {
		switch c := data[i]; {
		case s.inString || s.depth > 0 || (c != ',' && c != ']'):
			s.step(c)
			continue
		case c == ',':
			s.hasComma = true
		default:
			s.closed = true
		}

		if !s.hasComma && isBlank(data[:i]) { // the array is empty
			return len(data), nil, checkAfterArray(data[i+1:])
		}
		s.scanned = 0
		return i + 1, data[:i], nil
	}

	s.scanned = len(data)
	if atEOF {
		return 0, nil, errOpenArray
	}
	return 0, nil, nil
}

func checkAfterArray(text []byte) error {
	if !isBlank(text) {
		return ErrAfterArray
	}
	return nil
}
