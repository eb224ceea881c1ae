// Package jsonlines reads a user's file of JSON values, for "queen push" and "queen bench". The input
// has one value per line, or is one array, whose elements then count as lines. It may be compressed
// with gzip or zstd, and begin with a byte order mark.
package jsonlines

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"

	"queen/internal/base/jsontext"
)

// Options say how an input is cut into lines.
type Options struct {
	File     string // the name of the input, if it is a file
	MaxLine  int    // the size limit of a line, in bytes
	Skip     int64  // lines to leave out at the start
	JSONL    bool   // the input is lines, even if its only line is an array
	OneValue bool   // the input counts as one line, even if it has line breaks
	Wrapped  bool   // each line is an object around a payload, so it may be nested one level deeper
}

// Position is the place of a line in the input.
type Position struct {
	Number  int64 // counted from 1
	InArray bool  // the line is an element of an array
}

// Line is one JSON value of the input.
type Line struct {
	Position
	Value jsontext.Value
	// Hash covers this line and all earlier lines, including those that are skipped. It does not depend
	// on the compression, the encoding, or the white space around a line. It is part of the transaction
	// IDs of "queen push", so a change would make a repeated push store its records again.
	Hash uint64
}

// LineError reports a line that cannot be used.
type LineError struct {
	Position
	Err error
}

func (e *LineError) Error() string {
	if e.InArray {
		return fmt.Sprintf("element %d: %v", e.Number, e.Err)
	}
	return fmt.Sprintf("line %d: %v", e.Number, e.Err)
}

// Wrap returns err as the error of the line at p.
func (p Position) Wrap(err error) error { return &LineError{Position: p, Err: err} }

// ScanFile is like Scan, for an input that may be compressed and that never blocks.
func (o Options) ScanFile(in io.Reader, each func(Line) error) error {
	plain := newDecompressor(in, o.File)
	err := o.Scan(plain, each)

	// Damaged data can look like a bad line. Only the checksum at the end tells them apart.
	if plain.codec != "" && errors.As(err, new(*LineError)) {
		_, damage := io.Copy(io.Discard, plain)
		err = cmp.Or(damage, err)
	}
	return err
}

// Scan passes every line that is neither skipped nor blank to the function each. The value is only
// valid during the call. The input must not be compressed; see Decompress.
func (o Options) Scan(in io.Reader, each func(Line) error) error {
	lines, isArray, err := o.newScanner(in)
	if err != nil {
		return err
	}

	l := Line{Position: Position{Number: 1, InArray: isArray}}
	hash := xxhash.New()
	isFirst := !isArray && !o.OneValue
	// After a read error, Scan still returns the incomplete last line, which must not be used.
	for ; lines.Scan() && lines.Err() == nil; l.Number++ {
		text := lines.Bytes()
		_, _ = hash.Write(bytes.Trim(text, whiteSpace)) // a hash cannot fail
		_, _ = hash.WriteString("\n")
		if l.Number <= o.Skip || (!isArray && isBlank(text)) {
			continue
		}

		l.Value, err = o.scanValue(text)
		switch {
		case err != nil && isFirst:
			return l.Wrap(o.explainFirst(string(text), l.Position, err))
		case err != nil:
			return l.Wrap(explain(string(text), err))
		}
		isFirst = false
		l.Hash = hash.Sum64()
		if err := each(l); err != nil {
			return err
		}
	}

	switch err = lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return l.Wrap(fmt.Errorf("it is longer than %d bytes", o.MaxLine))
	case errors.Is(err, errOpenArray) || errors.Is(err, ErrAfterArray):
		return l.Wrap(err)
	}
	return err
}

func (o Options) scanValue(text []byte) (jsontext.Value, error) {
	value, err := jsontext.Scan(text)
	if err == nil || !o.Wrapped {
		return value, err
	}

	c := jsontext.NewCursor(text) // a level that Object enters does not count
	fieldErr := c.Object(func(jsontext.Name) error {
		_, err := c.Value()
		return err
	})
	if fieldErr != nil || c.End() != nil {
		return value, err
	}
	return jsontext.Value{Text: bytes.Trim(text, whiteSpace)}, nil
}
