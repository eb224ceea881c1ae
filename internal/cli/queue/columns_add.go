package queue

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"queen/broker/protocol"
	"queen/encode/extract"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/console"
	"queen/internal/hints"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

const noArrays = "a path names fields of objects, and cannot select an element of an array: " +
	"add a string column for the array, and use your engine's JSON functions"

// parseColumn parses an argument of the form NAME:TYPE or NAME:TYPE:PATH, as console.FormatColumn returns it.
func parseColumn(arg string) (typed.Column, error) {
	name, rest, hasType := strings.Cut(arg, ":")
	columnType, path, hasPath := strings.Cut(rest, ":")
	if !hasPath {
		path = name
	}
	columnType, unit, hasUnit := strings.Cut(columnType, "/")

	c := typed.Column{
		Name: name, Type: typed.ColumnType(columnType).Canonical(), Unit: typed.TimeUnit(unit),
		Path: strings.Split(path, "."),
	}
	if !hasType {
		return c, errors.New("use NAME:TYPE or NAME:TYPE:PATH, as in total:double:order.total")
	}

	const asList = `write the path as a JSON list, as in 'total:double:["order","total [EUR]"]'`
	switch {
	case hasUnit && unit == "":
		return c, errors.New("the unit is empty: use s, ms, us, ns or utc, as in timestamptz/ms")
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

// formatSource returns the path of a column with its root, if it has one: key (from envelope).
func formatSource(c typed.Column) string {
	if c.From == "" {
		return hints.FormatPath(c.Path)
	}
	return fmt.Sprintf("%s (from %s)", hints.FormatPath(c.Path), c.From)
}

// addResult is what storeColumns has done.
type addResult struct {
	Queue        string          `json:"queue"`
	QueueCreated bool            `json:"queueCreated"`
	Added        []typed.Column  `json:"added"`
	Columns      []typed.Column  `json:"columns"` // all columns of the queue
	Warnings     []protocol.Text `json:"warnings,omitempty"`
	// Fill is set if the command has requested one.
	Fill *sinkstate.FillProgress `json:"fill,omitempty"`
}

// addAttempts is enough for any number of clients that add columns. An attempt is repeated only if
// another client has changed the list.
const addAttempts = typed.MaxColumns + 1

// storeColumns adds the columns that a queue lacks. If there are any, it creates the queue if
// necessary. Before the change, it calls approve once with the new columns, and stops if that
// fails.
func storeColumns(
	ctx context.Context, broker *adminclient.Client, queue string, wanted []typed.Column,
	approve func(added []typed.Column, queueExists bool) error,
) (addResult, error) {
	var rejection error
	var previous []typed.Column
	for range addAttempts {
		options, exists, err := cli.QueueColumns(ctx, broker, queue)
		if err != nil {
			return addResult{}, err
		}
		existing := options.Columns
		if rejection != nil && slices.EqualFunc(existing, previous, typed.Column.Equal) {
			break // no other client caused the rejection
		}

		all, err := mergeColumns(existing, wanted)
		if err != nil {
			return addResult{}, fmt.Errorf("%w. Nothing was changed", err)
		}
		result := addResult{Queue: queue, Added: all[len(existing):], Columns: all}
		if len(result.Added) == 0 {
			return result, nil
		}

		if rejection == nil {
			if err := approve(result.Added, exists); err != nil {
				return addResult{}, err
			}
		}

		resp, err := broker.Configure(ctx, queue, map[string]any{"columns": all})
		if !brokerhttp.HasStatus(err, http.StatusBadRequest) {
			result.QueueCreated = !exists
			result.Warnings = resp.Warnings
			return result, err
		}

		rejection = err
		previous = existing
	}
	return addResult{}, rejection
}

// mergeColumns returns the existing columns, followed by the wanted columns that are new.
func mergeColumns(existing, wanted []typed.Column) ([]typed.Column, error) {
	all := append([]typed.Column{}, existing...)
	for _, c := range wanted {
		if slices.ContainsFunc(all, c.Equal) {
			continue
		}

		for _, old := range existing {
			if typed.IsSameName(old.Name, c.Name) {
				return nil, fmt.Errorf("the queue has the column %s:%s:%s: choose another name, or first remove "+
					`that column with "queen queue columns drop"`, old.Name, console.FormatType(old.Type, old.Unit),
					formatSource(old))
			}
			if old.Duplicates(c) {
				return nil, fmt.Errorf("the queue's column %s already has the path and type of %s: leave %[2]s out",
					old.Name, c.Name)
			}
		}
		all = append(all, c)
	}
	return all, typed.CheckColumns(all)
}

// columnTrial is what a column would hold for a sample of payloads.
type columnTrial struct {
	typed.Column
	Filled, Mismatches int
	Warnings           []string // empty if the column seems right
}

// tryColumns extracts columns from payloads, as the sink would. The columns must be valid. exact has the
// trials of those columns that were tried on further records, by name. It may be nil.
func tryColumns(payloads [][]byte, columns []typed.Column, exact map[string]*exactTrial) []columnTrial {
	fromValue := slices.Clone(columns)
	for i := range fromValue {
		fromValue[i].From = typed.FromValue
	}
	inValue := count(payloads, fromValue)

	trials := count(payloads, columns)
	for i, t := range trials {
		warn := func(format string, args ...any) {
			trials[i].Warnings = append(trials[i].Warnings, fmt.Sprintf(format, args...))
		}

		var example, rounding string
		if t.Type.IsDecimalOrDate() {
			e := exact[t.Name]
			if e == nil {
				e = newExactTrial(t.Column, payloads...)
			}
			t.Filled = e.filled
			t.Mismatches = e.mismatches
			trials[i] = t
			example = ", such as " + e.rejected
			rounding = e.roundingWarning()
		} else if t.Mismatches > 0 || t.Filled == 0 {
			// A value that another column holds is no mismatch, but is NULL in this column all the same.
			t = count(payloads, columns[i:i+1])[0]
		}

		path := formatSource(t.Column)
		switch {
		case t.Mismatches > 0:
			warn("%d of %d values are not a %s, and would be NULL%s",
				t.Mismatches, t.Mismatches+t.Filled, console.FormatType(t.Type, t.Unit), example)
		case t.Filled > 0 || len(payloads) == 0:
		case strings.ContainsAny(path, ".["):
			warn("no sampled record has a value at %s; %s", path, noArrays)
		default:
			warn("no sampled record has a value at %s", path)
		}

		if rounding != "" {
			warn("%s", rounding)
		}

		mayMeanValue := t.Filled == 0 || inValue[i].Filled+inValue[i].Mismatches > 0
		if t.From == "" && record.IsEnvelopeField(t.Path[0]) && mayMeanValue {
			warn("in a Kafka record, the path %s begins at the envelope. For the field %[1]s of the record's value, "+
				"add --from value", path)
		}
	}
	return trials
}

func count(payloads [][]byte, columns []typed.Column) []columnTrial {
	lake := make([]typed.LakeColumn, len(columns))
	trials := make([]columnTrial, len(columns))
	for i, c := range columns {
		trials[i].Column = c
		lake[i] = typed.NewLakeColumn(typed.FirstColumnID+i, c, 0)
	}

	extractor := extract.New(lake)
	for _, payload := range payloads {
		for _, v := range extractor.Extract(payload) {
			switch v.State {
			case extract.Present:
				trials[v.Column].Filled++
			case extract.Mismatch:
				trials[v.Column].Mismatches++
			}
		}
	}
	return trials
}
