package queue

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"unique"

	"github.com/spf13/cobra"

	"queen/broker/command"
	"queen/internal/base/jsonlines"
	"queen/internal/base/jsontext"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file reads the records that "queue erase" is given. The lines may contain the very data that has to go, so no
// error quotes a value, except for the name of a queue.

// maxEraseLine leaves room for the largest payload, even if DuckDB prints it as a string with escaped quotes.
const maxEraseLine = 2 * config.MaxBodyLimit

var (
	errNoRecords      = errors.New("the input names no record")
	errTooManyRecords = fmt.Errorf("the input names more than %d records: erase them in several parts",
		sinkstate.MaxErasedRecords)
)

// recordName identifies a record within a queue.
type recordName struct {
	partition unique.Handle[string]
	ts        record.Micros
	offset    int64
}

// eraseInput has the named records.
type eraseInput struct {
	firstLines map[recordName]int64 // the number of the first line that names each record
	isArray    bool
}

func (in eraseInput) runs() record.Runs {
	list := make([]record.Run, 0, len(in.firstLines))
	for name := range in.firstLines {
		list = append(list, record.Run{
			Partition: name.partition.Value(), TS: name.ts, From: name.offset, To: name.offset,
		})
	}
	return record.NewRuns(list)
}

// find returns the line that names the first record of a run.
func (in eraseInput) find(r record.Run) (_ jsonlines.Position, found bool) {
	number, found := in.firstLines[recordName{partition: unique.Make(r.Partition), ts: r.TS, offset: r.From}]
	return jsonlines.Position{Number: number, InArray: in.isArray}, found
}

// readEraseInput reads a file, or standard input.
func readEraseInput(ctx context.Context, cmd *cobra.Command, queue, file string) (eraseInput, error) {
	text, _, err := cli.OpenInput(cmd, file)
	if err != nil {
		return eraseInput{}, err
	}
	defer text.Close()
	if isStandardInput(file) {
		file = ""
		if terminal.Is(cmd.InOrStdin()) {
			fmt.Fprintln(cmd.ErrOrStderr(), "Type one record per line, and Ctrl-D to end.")
		}
	}

	// A read of a pipe cannot be cancelled, so this goroutine may run until the process exits.
	var input eraseInput
	done := make(chan error, 1)
	go func() { done <- input.parse(text, queue, file) }()
	select {
	case err = <-done:
	case <-ctx.Done():
		return eraseInput{}, ctx.Err()
	}

	isBadData := errors.As(err, new(*jsonlines.LineError)) || errors.Is(err, jsonlines.ErrCompression) ||
		errors.Is(err, errNoRecords) || errors.Is(err, errTooManyRecords)
	if isBadData {
		return eraseInput{}, cli.ExitError{Code: cli.ExitData, Err: fmt.Errorf("%w\nNothing was changed", err)}
	}
	return input, err
}

// parse reads the records of a queue. file is the name of the input, or "".
func (in *eraseInput) parse(text io.Reader, queue, file string) error {
	in.firstLines = map[recordName]int64{}
	options := jsonlines.Options{File: file, MaxLine: maxEraseLine, Wrapped: true}
	err := options.ScanFile(text, func(l jsonlines.Line) error {
		name, err := parseRecordName(l.Value, queue)
		if err != nil {
			return l.Wrap(err)
		}

		in.isArray = l.InArray
		if _, isRepeated := in.firstLines[name]; !isRepeated {
			in.firstLines[name] = l.Number
		}
		if len(in.firstLines) > sinkstate.MaxErasedRecords {
			return errTooManyRecords
		}
		return nil
	})
	if err == nil && len(in.firstLines) == 0 {
		return errNoRecords
	}
	return err
}

// nameFields has the texts of the fields of a line that count. A field that is missing or null is nil.
type nameFields struct{ partition, offset, ts, queue []byte }

func readNameFields(line jsontext.Value) (f nameFields, _ error) {
	if line.Kind() != jsontext.Object {
		return f, errors.New("it is not an object with the fields partition, offset and ts")
	}

	c := jsontext.NewCursor(line.Text)
	err := c.Object(func(name jsontext.Name) error {
		value, err := c.Value()
		var field *[]byte
		switch {
		case err != nil || value.Absent():
			return err
		case name.Is("partition"):
			field = &f.partition
		case name.Is("offset"):
			field = &f.offset
		case name.Is("ts"):
			field = &f.ts
		case name.Is("queue"):
			field = &f.queue
		default:
			return nil
		}

		if *field != nil {
			return fmt.Errorf("the field %s is given twice", name.Raw)
		}
		var ok bool
		if *field, ok = scalarText(value); !ok {
			return fmt.Errorf("the field %s is neither text nor a number", name.Raw)
		}
		return nil
	})
	return f, err
}

// scalarText returns the text of a string or a number. Both are accepted everywhere, because DuckDB may print a
// partition as a number, and ClickHouse an offset as a string.
func scalarText(value jsontext.Value) (_ []byte, ok bool) {
	if value.Kind() != jsontext.String {
		return value.Text, value.Kind() == jsontext.Number
	}
	text, err := value.Unquote()
	return text, err == nil
}

// parseRecordName returns the record of a queue that a line names.
func parseRecordName(line jsontext.Value, queue string) (none recordName, _ error) {
	f, err := readNameFields(line)
	if err != nil {
		return none, err
	}
	offset, offsetErr := strconv.ParseInt(string(f.offset), 10, 64)
	ts, isTime := typed.UTC.ParseTime(f.ts, typed.LatestRules)

	switch {
	case f.queue != nil && string(f.queue) != queue:
		return none, fmt.Errorf("it is a record of queue %.64q, not of %q: select only that queue", f.queue, queue)
	case f.partition == nil || f.offset == nil || f.ts == nil:
		return none, errors.New(`it must have the fields partition, offset and ts. ` +
			`In SQL, write SELECT partition, "offset", ts`)
	case len(f.partition) == 0 || len(f.partition) > command.MaxNameBytes:
		return none, errors.New("the partition is empty, or too long for the name of a partition")
	case offsetErr != nil || offset < 0:
		return none, errors.New("the offset is not an integer of 0 or more")
	case !isTime || ts <= 0:
		return none, errors.New("ts is not the time of a record, such as 2026-01-31T10:00:00.123456Z")
	}
	return recordName{partition: unique.Make(string(f.partition)), ts: record.Micros(ts), offset: offset}, nil
}
