package state

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// The option `columns` only grows, because the lake's objects and the queries on them rely on each
// column. Two clients may read the same list and each add a column. So the rule is enforced in
// apply, where the second command is rejected instead of dropping the first client's column.
//
// Apply does not check names, types and limits. ColumnsOption does that before the command is
// proposed, so a later build can change those rules and still replay the log with the same result.

// ColumnsOption checks a list of columns as a user wrote it, and returns the option for a configure
// command. The error names the invalid entry.
func ColumnsOption(text []byte) (command.Option, error) {
	o := command.Option{Number: command.OptColumns}
	columns, err := typed.ParseColumns(text)
	if err != nil || len(columns) == 0 {
		return o, err
	}
	text, err = sinkapi.MarshalEntry(columns)
	o.Type = command.TypeString
	o.Str = string(text)
	return o, err
}

func isColumns(o command.Option) bool { return o.Number == command.OptColumns }

// decodeColumns returns the columns in a list of options, or nil if there are none.
func decodeColumns(options []command.Option) (columns []typed.Column, err error) {
	i := slices.IndexFunc(options, isColumns)
	if i < 0 || options[i].Type == command.TypeDefault {
		return nil, nil
	}
	if err := json.Unmarshal([]byte(options[i].Str), &columns); err != nil {
		return nil, fmt.Errorf("option columns: %w", err)
	}
	return columns, nil
}

// checkColumnTypes returns a *VersionError if a command would store a decimal or a date column below cluster
// version 10, or a column with the unit utc below version 11. An older member could then not mirror the queue.
// Columns enter the log with a queue's options, or with a commit pointer that was read from a lake.
func checkColumnTypes(kind command.Kind, body []byte, version int) error {
	if version >= command.Version11 {
		return nil
	}

	for _, c := range columnsIn(kind, body) {
		switch {
		case c.Unit == typed.UTC:
			subject := fmt.Sprintf("the column %q has the unit %s, which", c.Name, c.Unit)
			return &VersionError{Subject: subject, Needed: command.Version11, Version: version}
		case c.Type.IsDecimalOrDate() && version < command.Version10:
			subject := fmt.Sprintf("the column %q has the type %s, which", c.Name, c.Type)
			return &VersionError{Subject: subject, Needed: command.Version10, Version: version}
		}
	}
	return nil
}

// columnsIn returns the columns that a command would store. It leaves invalid commands to State.Check.
func columnsIn(kind command.Kind, body []byte) (columns []typed.Column) {
	if kind != command.KindConfigure && kind != command.KindContinue && kind != command.KindKV {
		return nil
	}
	addPointer := func(p sinkapi.Pointer) {
		for _, c := range p.Columns {
			columns = append(columns, c.Column)
		}
	}

	decoded, _ := decodeEffect(command.Command{Kind: kind, Body: body})
	switch e := decoded.(type) {
	case configureEffect:
		columns = e.columns
	case continueEffect:
		columns = e.columns
		addPointer(e.pointer)
	case kvEffect:
		for _, op := range e.Ops {
			if op.NS == SinkNamespace && strings.HasSuffix(op.Key, ":committed") {
				pointer, _ := sinkapi.ParsePointer(op.Value)
				addPointer(pointer)
			}
		}
	}
	return columns
}

// ColumnConflict is the result of a configure command that would remove or change a column. Such a
// command changes nothing.
type ColumnConflict struct {
	Column typed.Column // as the queue has it
	Entry  int          // the index of the command's entry with that name, or -1
}

// findColumnConflict returns the first column of before that after lacks, or nil.
func findColumnConflict(before, after []typed.Column) *ColumnConflict {
	for _, c := range before {
		if !slices.ContainsFunc(after, c.Equal) {
			entry := slices.IndexFunc(after, func(other typed.Column) bool { return other.Name == c.Name })
			return &ColumnConflict{Column: c, Entry: entry}
		}
	}
	return nil
}

// Message says what is wrong and what to do.
func (c *ColumnConflict) Message() string {
	existing, _ := sinkapi.MarshalEntry(c.Column) // encoding strings cannot fail
	if c.Entry < 0 {
		return fmt.Sprintf("columns: the list lacks the queue's column %s, and a column cannot be removed: "+
			"send all existing columns along with the new ones", existing)
	}
	return fmt.Sprintf("columns[%d] (%q): the queue has this column as %s, and a column cannot be changed: "+
		"keep it, and add a column with a new name", c.Entry, c.Column.Name, existing)
}
