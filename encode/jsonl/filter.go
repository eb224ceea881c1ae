package jsonl

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"strconv"

	"queen/encode/codec"
	"queen/stages/record"
)

// headBytes must fit the part of a line before the payload.
const headBytes = 64 << 10

var errNotRecord = errors.New("a line is not a record")

// Filter reads an object with the named compression to its end. It copies the lines for which keep returns true to
// w, uncompressed and byte for byte. Filter parses only the beginning of each line, and needs a few MiB of memory,
// whatever the object contains. An error of keep ends the reading, and is returned.
func Filter(
	ctx context.Context, w io.Writer, object io.Reader, compression string,
	keep func(partition string, ts record.Micros, offset int64) (bool, error),
) error {
	plain, err := codec.NewReader(compression, object)
	if err != nil {
		return err
	}
	defer plain.Close()

	in := bufio.NewReaderSize(plain, headBytes)
	var head lineHead
	var inPayload, isKept bool
	for ctx.Err() == nil {
		part, readErr := in.ReadSlice('\n')
		if errors.Is(readErr, io.EOF) && len(part) == 0 && !inPayload {
			return nil
		}
		if readErr != nil && !errors.Is(readErr, bufio.ErrBufferFull) {
			return readErr
		}

		if !inPayload {
			if err := head.parse(part); err != nil {
				return err
			}
			if isKept, err = keep(head.partition, head.ts, head.offset); err != nil {
				return err
			}
		}
		if isKept {
			if _, err := w.Write(part); err != nil {
				return err
			}
		}
		inPayload = readErr != nil
	}
	return context.Cause(ctx)
}

// lineHead is the fields before a payload. Consecutive lines usually share their partition and their timestamp, so
// it remembers the text of both.
type lineHead struct {
	partition, quotedPartition string
	ts                         record.Micros
	quotedTS                   string
	offset                     int64
}

// parse reads the beginning of a line. The first match of a field's name is the real field: a string cannot
// contain that text, because quotes inside a string are escaped.
func (h *lineHead) parse(line []byte) (err error) {
	rest, isValid := bytes.CutPrefix(line, []byte(`{"partition":`))
	until := func(nextField string) (value []byte) {
		var found bool
		value, rest, found = bytes.Cut(rest, []byte(nextField))
		isValid = isValid && found && len(value) > 0
		return value
	}
	partition, offset := until(`,"offset":`), until(`,"transactionId":`)
	_, ts := until(`,"ts":`), until(`,"payload":`)
	if h.offset, err = strconv.ParseInt(string(offset), 10, 64); err != nil || !isValid {
		return errNotRecord
	}

	if string(partition) != h.quotedPartition {
		if json.Unmarshal(partition, &h.partition) != nil {
			return errNotRecord
		}
		h.quotedPartition = string(partition)
	}
	if string(ts) != h.quotedTS {
		if h.ts, err = record.ParseISO(string(bytes.Trim(ts, `"`))); err != nil {
			return errors.New("a line has no valid timestamp")
		}
		h.quotedTS = string(ts)
	}
	return nil
}
