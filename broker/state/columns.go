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

// Only a drop removes a column from the option `columns` (columns_dropped.go), because queries rely on
// each column. Two clients may read the same list and each add a column. So the rule is enforced in
// apply, where the second command is rejected instead of removing the first client's column.
//
// Apply does not check names, types and limits. ColumnsOption does that before the command is
// proposed, so a later build can change those rules and still replay the log with the same result.

// ColumnsOption checks a list of columns as a user wrote it, and returns the option for a configure
// command. The error names the invalid entry.
func ColumnsOption(text []byte) (command.Option, error) {
	columns, err := typed.ParseColumns(text)
	return listOption(command.OptColumns, columns), err
}

func isColumns(o command.Option) bool { return o.Number == command.OptColumns }

func isList(o command.Option) bool { return isColumns(o) || o.Number == command.OptDroppedColumns }

// decodeColumns returns the declared and the dropped columns in a list of options.
func decodeColumns(options []command.Option) (columns, dropped []typed.Column, _ error) {
	for _, o := range options {
		if !isList(o) || o.Type == command.TypeDefault {
			continue
		}

		list := &dropped
		if isColumns(o) {
			list = &columns
		}
		if err := json.Unmarshal([]byte(o.Str), list); err != nil {
			return nil, nil, fmt.Errorf("option %s: %w", specs[o.Number-1].Name, err)
		}
	}
	return columns, dropped, nil
}

// checkColumnTypes returns a *VersionError if a command would store a decimal or a date column below cluster
// version 10, a column with the unit utc below version 11, or a drop or the latest rules below version 12. An older
// member could then not mirror the queue. Columns enter the log with a queue's options, or with a commit pointer
// that was read from a lake.
func checkColumnTypes(kind command.Kind, body []byte, version int) error {
	if version >= command.Version12 {
		return nil
	}

	columns, drops := columnsIn(kind, body)
	if drops {
		return &VersionError{Subject: "dropping a column", Needed: command.Version12, Version: version}
	}
	for _, c := range columns {
		switch {
		case c.Version > typed.HoldsJSON:
			subject := fmt.Sprintf("the lake's column %q has newer rules, and", c.Name)
			return &VersionError{Subject: subject, Needed: command.Version12, Version: version}
		case c.Unit == typed.UTC && version < command.Version11:
			subject := fmt.Sprintf("the column %q has the unit %s, which", c.Name, c.Unit)
			return &VersionError{Subject: subject, Needed: command.Version11, Version: version}
		case c.Type.IsDecimalOrDate() && version < command.Version10:
			subject := fmt.Sprintf("the column %q has the type %s, which", c.Name, c.Type)
			return &VersionError{Subject: subject, Needed: command.Version10, Version: version}
		}
	}
	return nil
}

// columnsIn returns the columns that a command would store, and whether it has anything about dropped columns. It
// leaves invalid commands to State.Check.
func columnsIn(kind command.Kind, body []byte) (columns []typed.LakeColumn, drops bool) {
	if kind != command.KindConfigure && kind != command.KindContinue && kind != command.KindKV {
		return nil, false
	}
	addOptions := func(options []command.Option, declared []typed.Column) {
		for _, c := range declared {
			columns = append(columns, typed.LakeColumn{Column: c})
		}
		drops = slices.ContainsFunc(options, func(o command.Option) bool {
			return o.Number == command.OptDroppedColumns
		})
	}
	addPointer := func(p sinkapi.Pointer) {
		columns = append(columns, p.Columns...)
		drops = drops || p.LastID != 0 || len(p.Dropped) > 0
	}

	decoded, _ := decodeEffect(command.Command{Kind: kind, Body: body})
	switch e := decoded.(type) {
	case configureEffect:
		addOptions(e.Options, e.columns)
	case continueEffect:
		addOptions(e.Options, e.columns)
		addPointer(e.pointer)
	case kvEffect:
		for _, op := range e.Ops {
			if op.NS == SinkNamespace && strings.HasSuffix(op.Key, ":committed") {
				pointer, _ := sinkapi.ParsePointer(op.Value)
				addPointer(pointer)
			}
		}
	}
	return columns, drops
}

// ColumnConflict is the result of a configure command that would remove or change a column. Such a
// command changes nothing.
type ColumnConflict struct {
	Column typed.Column // as the queue has it
	Entry  int          // the index of the command's entry with that name, or -1
}

// findColumnConflict returns the first column of before that after lacks and that the command does not drop, or nil.
func (c configureEffect) findColumnConflict(before, after []typed.Column) *ColumnConflict {
	for _, old := range before {
		if !slices.ContainsFunc(after, old.Equal) && !c.drops(old) {
			entry := slices.IndexFunc(after, func(other typed.Column) bool { return other.Name == old.Name })
			return &ColumnConflict{Column: old, Entry: entry}
		}
	}
	return nil
}

// Message says what is wrong and what to do.
func (c *ColumnConflict) Message() string {
	existing, _ := sinkapi.MarshalEntry(c.Column) // encoding strings cannot fail
	if c.Entry < 0 {
		return fmt.Sprintf("columns: the list lacks the queue's column %s: send all existing columns along "+
			"with the new ones, or remove it with `queen queue columns drop`", existing)
	}
	return fmt.Sprintf("columns[%d] (%q): the queue has this column as %s, and a column cannot be changed: "+
		"add a column with a new name, or first remove this one with `queen queue columns drop`",
		c.Entry, c.Column.Name, existing)
}
