// Package columns proposes typed columns for a queue and adds them, for queen queue columns.
package columns

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"queen/broker/api"
	"queen/internal/cli/client"
	"queen/internal/console"
	"queen/stages/sinkapi"
)

const noArrays = "a path names fields of objects, and cannot select an element of an array: " +
	"add a string column for the array, and use your engine's JSON functions"

// Parse parses an argument of the form NAME:TYPE or NAME:TYPE:PATH. TYPE and PATH are as
// console.FormatType and sinkapi.FormatPath return them.
func Parse(arg string) (sinkapi.Column, error) {
	name, rest, hasType := strings.Cut(arg, ":")
	columnType, path, hasPath := strings.Cut(rest, ":")
	if !hasPath {
		path = name
	}
	columnType, unit, hasUnit := strings.Cut(columnType, "/")

	c := sinkapi.Column{
		Name: name, Type: sinkapi.ColumnType(columnType), Unit: sinkapi.TimeUnit(unit), Path: strings.Split(path, "."),
	}
	if !hasType {
		return c, errors.New("use NAME:TYPE or NAME:TYPE:PATH, as in total:double:order.total")
	}

	const asList = `write the path as a JSON list, as in 'total:double:["order","total [EUR]"]'`
	switch {
	case hasUnit && unit == "":
		return c, errors.New("the unit is empty: use s, ms, us or ns, as in timestamptz/ms")
	case strings.HasPrefix(path, `["`):
		c.Path = nil
		if err := json.Unmarshal([]byte(path), &c.Path); err != nil {
			return c, fmt.Errorf("%w: %s", err, asList)
		}
	case strings.Contains(path, "["):
		return c, errors.New(noArrays + ". If the field has [ in its name, " + asList)
	case hasPath && slices.Contains(c.Path, ""):
		return c, errors.New("the path has an empty name: if that is intended, " + asList)
	}
	return c, c.Check()
}

// FormatSource returns the path of a column with its root, if it has one: key (from envelope).
func FormatSource(c sinkapi.Column) string {
	if c.From == "" {
		return sinkapi.FormatPath(c.Path)
	}
	return fmt.Sprintf("%s (from %s)", sinkapi.FormatPath(c.Path), c.From)
}

// Read returns the columns of a queue, and whether the queue exists.
func Read(ctx context.Context, broker *client.Client, queue string) (_ []sinkapi.Column, exists bool, err error) {
	q, err := broker.Queue(ctx, queue)
	if q == nil {
		return nil, false, err
	}
	var options struct{ Columns []sinkapi.Column }
	err = json.Unmarshal(q.Options, &options)
	return options.Columns, true, cmp.Or(err, sinkapi.CheckColumns(options.Columns)) // the names may go into SQL
}

// AddResult is what Add has done.
type AddResult struct {
	Queue        string           `json:"queue"`
	QueueCreated bool             `json:"queueCreated"`
	Added        []sinkapi.Column `json:"added"`
	Columns      []sinkapi.Column `json:"columns"` // all columns of the queue
	Warnings     []api.Text       `json:"warnings,omitempty"`
}

// addAttempts is enough for any number of concurrent clients. An attempt is repeated only if
// another client has added a column, which can happen 256 times.
const addAttempts = sinkapi.MaxColumns + 1

// Add adds the columns that a queue lacks. If there are any, it creates the queue if necessary.
// Before the change, it calls approve once with the new columns, and stops if that fails.
func Add(
	ctx context.Context, broker *client.Client, queue string, wanted []sinkapi.Column,
	approve func(added []sinkapi.Column, queueExists bool) error,
) (AddResult, error) {
	var rejection error
	var previous []sinkapi.Column
	for range addAttempts {
		existing, exists, err := Read(ctx, broker, queue)
		if err != nil {
			return AddResult{}, err
		}
		if rejection != nil && len(existing) == len(previous) { // no other client caused the rejection
			break
		}

		all, err := merge(existing, wanted)
		if err != nil {
			return AddResult{}, fmt.Errorf("%w. Nothing was changed", err)
		}
		result := AddResult{Queue: queue, Added: all[len(existing):], Columns: all}
		if len(result.Added) == 0 {
			return result, nil
		}

		if rejection == nil {
			if err := approve(result.Added, exists); err != nil {
				return AddResult{}, err
			}
		}

		resp, err := broker.Configure(ctx, queue, map[string]any{"columns": all})
		if !client.HasStatus(err, http.StatusBadRequest) {
			result.QueueCreated = !exists
			result.Warnings = resp.Warnings
			return result, err
		}

		rejection = err
		previous = existing
	}
	return AddResult{}, rejection
}

// merge returns the existing columns, followed by the wanted columns that are new.
func merge(existing, wanted []sinkapi.Column) ([]sinkapi.Column, error) {
	all := append([]sinkapi.Column{}, existing...)
	for _, c := range wanted {
		if slices.ContainsFunc(all, c.Equal) {
			continue
		}

		for _, old := range existing {
			if sinkapi.IsSameName(old.Name, c.Name) {
				return nil, fmt.Errorf("the queue has the column %s:%s:%s, and a column cannot be changed: "+
					"choose another name for the new column", old.Name, console.FormatType(old.Type, old.Unit),
					FormatSource(old))
			}
			if old.Duplicates(c) {
				return nil, fmt.Errorf("the queue's column %s already has the path and type of %s: leave %[2]s out",
					old.Name, c.Name)
			}
		}
		all = append(all, c)
	}
	return all, sinkapi.CheckColumns(all)
}
