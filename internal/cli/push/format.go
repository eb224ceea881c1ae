package push

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"queen/internal/config"
)

// This file recognizes the format of an input, and cuts the input into the texts of records.

const whiteSpace = " \t\r\n"

var (
	errOpenArray  = errors.New("the input ends before the array's closing ]")
	errAfterArray = errors.New(`text follows the array: to push several arrays, pipe them through jq -c '.[]'`)
)

func isBlank(text []byte) bool { return len(bytes.TrimLeft(text, whiteSpace)) == 0 }

// extension returns the extension of the file's name, such as .csv for a.csv.gz.
func (o *options) extension() string {
	return strings.ToLower(path.Ext(strings.TrimSuffix(strings.TrimSuffix(o.File, ".gz"), ".zst")))
}

// newScanner returns a scanner of the lines of an input, or of its elements if it is one array.
func (o *options) newScanner(in io.Reader) (_ *bufio.Scanner, isArray bool, _ error) {
	rest := bufio.NewReader(in)
	first, _, err := rest.ReadRune()
	if err == nil && first != '\ufeff' {
		err = rest.UnreadRune()
	}

	var head bytes.Buffer
	mayBeArray := !o.OneRecord && !o.JSONL && o.extension() != ".jsonl" && o.extension() != ".ndjson"
	if err == nil && mayBeArray {
		isArray, err = detectArray(rest, &head)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, false, err
	}

	scanner := bufio.NewScanner(io.MultiReader(&head, rest))
	scanner.Buffer(make([]byte, chunkSize), config.MaxBodyLimit)
	switch {
	case o.OneRecord:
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
func detectArray(in *bufio.Reader, head *bytes.Buffer) (isArray bool, _ error) {
	var n nesting
	for head.Len() < config.MaxBodyLimit {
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
		return errAfterArray
	}
	return nil
}

// explainFormat returns an error that names the input's format and a command that converts it, or
// nil if the format is unknown. line is the first line, which is not JSON.
func (o *options) explainFormat(line string) error {
	file := o.File
	if file == "" || strings.ContainsAny(file, "'\"`$\\!*?[") { // a shell or DuckDB would interpret these
		file = "FILE"
	}

	// By default, DuckDB takes the types from the first rows, and rounds a later 1.5 to an integer.
	format, command := "CSV", `duckdb -c "COPY (FROM read_csv('%s', sample_size = -1)) TO '%[1]s.jsonl'"`
	switch line = strings.Trim(line, whiteSpace); {
	case strings.HasPrefix(line, "\xff\xfe") || strings.HasPrefix(line, "\xfe\xff"):
		format = "UTF-16"
		command = "iconv -f UTF-16 -t UTF-8 < '%s' > '%[1]s.utf8'"
	case strings.HasPrefix(line, "PAR1"):
		format = "Parquet"
		command = `duckdb -c "COPY (FROM read_parquet('%s')) TO '%[1]s.jsonl'"`
	case json.Valid([]byte(strings.TrimSuffix(line, ","))): // jq would fail at the comma too
		return nil
	case strings.HasPrefix(line, "{") && strings.LastIndexAny(line, "{[,") == len(line)-1:
		format = "JSON over several lines"
		command = "jq -c . < '%s' > '%[1]s.jsonl'\n" +
			"If the records are in a field such as data, use jq -c '.data[]' instead"
	case line == "[": // the file's name or --jsonl has promised lines
		format = "an indented array"
		command = "jq -c '.[]' < '%s' > '%[1]s.jsonl'"
	case strings.IndexAny(line, "{[") == 0 || strings.Contains(line, "\x00"):
		return nil
	case o.extension() == ".tsv" || strings.Contains(line, "\t"):
		format = "TSV"
	case o.extension() != ".csv" && !strings.ContainsAny(line, ",;|"):
		return nil
	}

	return fmt.Errorf("the input looks like %s. Convert it, and push the result:\n  %s",
		format, fmt.Sprintf(command, file))
}
