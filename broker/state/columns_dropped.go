package state

import (
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// A configure command drops columns by listing them in the option `droppedColumns`. Apply adds the entries to the
// queue's list instead of replacing that list, and removes them from `columns`. So a drop never undoes what another
// client has added or dropped meanwhile. A column leaves the list when it is declared again.

// droppedOption is like ColumnsOption, for the option `droppedColumns`.
func droppedOption(text []byte) (command.Option, error) {
	dropped, err := typed.ParseDropped(text)
	o := listOption(command.OptDroppedColumns, dropped)
	if len(dropped) == 0 { // an empty list adds nothing, whereas the default would forget the earlier drops
		o.Type = command.TypeString
		o.Str = "[]"
	}
	return o, err
}

// listOption returns the option with a list of columns. An empty list is the default.
func listOption(number uint64, columns []typed.Column) command.Option {
	if len(columns) == 0 {
		return command.Option{Number: number}
	}
	text, _ := sinkapi.MarshalEntry(columns) // encoding strings cannot fail
	return command.Option{Number: number, Type: command.TypeString, Str: string(text)}
}

// ColumnOptions returns the options `columns` and `droppedColumns`.
func (q *QueueConfig) ColumnOptions() typed.Options {
	return typed.Options{Columns: q.Columns, Dropped: q.Dropped}
}

// applyDrops updates both lists of a config that has the command's other options already.
func (c configureEffect) applyDrops(config *QueueConfig) {
	if len(config.Dropped) == 0 && !config.IsSet(command.OptDroppedColumns) {
		return
	}

	if !slices.ContainsFunc(c.Options, isColumns) {
		config.Columns = slices.DeleteFunc(slices.Clone(config.Columns), c.drops)
	}
	if slices.Contains(c.Options, command.Option{Number: command.OptDroppedColumns}) {
		config.Dropped = nil
	}
	config.Dropped = typed.MergeDropped(config.Dropped, c.dropped, config.Columns)

	config.setOption(listOption(command.OptColumns, config.Columns))
	config.setOption(listOption(command.OptDroppedColumns, config.Dropped))
}

func (c configureEffect) drops(column typed.Column) bool {
	return slices.ContainsFunc(c.dropped, column.Equal)
}

// findDroppedConflict returns a conflict if the list of dropped columns is too long. Forgetting the oldest entry
// instead could bring back a column with card numbers.
func (q *QueueConfig) findDroppedConflict() *OptionConflict {
	if typed.SizeOfDropped(q.Dropped...) <= typed.MaxDroppedBytes {
		return nil
	}
	return &OptionConflict{Message: fmt.Sprintf("droppedColumns: the queue cannot remember %d dropped columns, "+
		"because they exceed %d bytes. Reset the option, and try again. The fields of the earlier drops may then "+
		"get automatic columns again, unless you set sinkAutoColumns=false", len(q.Dropped), typed.MaxDroppedBytes)}
}
