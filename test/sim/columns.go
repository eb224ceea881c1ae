package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"queen/encode/extract"
	"queen/internal/base/jsontext"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file has the clients that add typed columns, and the checks that need to know what those
// clients did. audit.Verify compares each cell and each count of mismatches with the payloads.

var (
	columnPaths = [][]string{{"a"}, {"o", "b"}}

	// fieldValues has values of every column type, and values that no column accepts.
	fieldValues = []string{
		`7`, `"x"`, `-2.5`, `true`, `"2000-01-01T01:00:00+02:00"`, `null`, `[1]`,
		`"12"`, `7.0`, `18446744073709551615`, `{"17":[2],"b":{"c":{"d":3}}}`,
	}
)

// columnTypes returns the types of the columns that clients add.
func (sim *simulation) columnTypes() []typed.ColumnType {
	if sim.hasDecimalsAndDates {
		return []typed.ColumnType{typed.Date, typed.Decimal(9, 2), typed.Decimal(18, 0), typed.String, typed.Double}
	}
	return []typed.ColumnType{typed.String, typed.Long, typed.Double, typed.Boolean, typed.Timestamp}
}

// fieldValue returns the nth of the fieldValues, which repeat.
func (sim *simulation) fieldValue(n int) string {
	value := fieldValues[n%len(fieldValues)]
	if sim.hasDecimalsAndDates && value == `"x"` {
		return fmt.Sprintf(`"%d-03-01"`, 1965+n%10)
	}
	return value
}

// typedFields returns the fields that the columns select, for the nth payload of a client.
func (sim *simulation) typedFields(n int) string {
	a := sim.fieldValue(n)
	if n%5 == 0 {
		return fmt.Sprintf(`"o":%s`, a) // neither path exists
	}
	return fmt.Sprintf(`"a":%s,"o":{"b":%s}`, a, sim.fieldValue(n/2))
}

// driftingField returns a field whose name and type seem random. Most payloads have the same few, and
// about one in 50 has another, so automatic columns are added throughout a run. In the first
// queue, nested fields come with it, until the list of columns is full.
func driftingField(client, n, i int) string {
	r := rand.New(rand.NewPCG(uint64(client), uint64(n*10+i)))
	if r.IntN(50) > 0 {
		return `"extra_a":1`
	}

	value := func() string { return fieldValues[r.IntN(len(fieldValues))] }
	text := fmt.Sprintf(`"extra_%c":%s`, 'a'+r.IntN(8), value())
	if n%queues == 0 {
		for group := range 12 {
			text += fmt.Sprintf(`,"Größe%d":{"in%d":{"x":%s,"X":%s,"цена":%s,"id":%s}}`,
				group, r.IntN(7), value(), value(), value(), value())
		}
	}
	return text
}

// hasAutomaticColumns reports whether the sinks add columns to the windows that they write as Parquet.
func (sim *simulation) hasAutomaticColumns() bool { return sim.seed%4 < 2 }

// checkAutomaticColumns fails unless a window has a column for each value at the top of its payloads
// and Kafka values, or has no room for one.
func (sim *simulation) checkAutomaticColumns(queue string, w countedWindow) {
	if !sim.hasAutomaticColumns() || w.Format != "parquet" {
		return
	}
	if len(w.Columns) == typed.MaxColumns {
		sim.count(columnsFull)
		return
	}

	for _, row := range w.rows {
		var fields map[string]json.RawMessage
		_ = json.Unmarshal(row.Payload, &fields) // some payloads are no objects
		isEnvelope := record.IsEnvelope(row.Payload)
		var root []string
		if isEnvelope {
			root = []string{record.EnvelopeValue}
			value := fields[record.EnvelopeValue]
			clear(fields)
			_ = json.Unmarshal(value, &fields)
		}

		for name, text := range fields {
			value, _ := jsontext.Scan(text)
			path := slices.Concat(root, []string{name})
			holds := func(c lake.Column) bool {
				converter := extract.NewConverter(c.LakeColumn)
				return slices.Equal(c.PathIn(isEnvelope), path) && converter.Accepts(text)
			}
			needsColumn := !value.Absent() && value.Kind() != jsontext.Object && string(text) != "[]"
			if needsColumn && !slices.ContainsFunc(w.Columns, holds) {
				sim.fail("window %d of %s has no column for %q: %s", w.K, queue, path, text)
			}
		}
	}

	for _, c := range w.Columns {
		if c.Automatic && c.Since == w.Start && w.K > 1 && strings.HasSuffix(c.Name, "_"+string(c.Type)) {
			sim.count(secondColumnAdded)
		}
	}
}

// addedColumn is a column that was acknowledged.
type addedColumn struct {
	typed.Column
	at record.Micros // every window with a later record must have the column
}

// runColumnClient adds columns to the queues of the clients until ctx ends.
func (h *history) runColumnClient(ctx context.Context) {
	g := h.sim.newGenerator(columnStream, 0)
	for {
		sleep(ctx, g.duration(0, 40*time.Second))
		if ctx.Err() != nil {
			return
		}
		h.addColumn(g.split(), fmt.Sprint("q", g.IntN(queues)))
	}
}

// addColumn tries for a few seconds to add a column to a queue that is never deleted. It reports
// whether the column was acknowledged.
func (h *history) addColumn(g generator, queue string) (added bool) {
	var unused []typed.Column
	h.update(queue, func(q *queueHistory) {
		for _, path := range columnPaths {
			for _, t := range h.sim.columnTypes() {
				suffix := strings.NewReplacer("(", "_", ",", "_", ")", "").Replace(string(t))
				c := typed.Column{Name: strings.Join(path, "_") + "_" + suffix, Type: t, Path: path}
				if !slices.ContainsFunc(q.columns, c.Equal) {
					unused = append(unused, c)
				}
			}
		}
	})
	if len(unused) == 0 {
		return false
	}

	column := pick(g, unused...)
	var columns []typed.Column
	h.update(queue, func(q *queueHistory) {
		if slices.ContainsFunc(q.columns, column.Equal) {
			return // another client was faster
		}
		q.columns = append(q.columns, column)
		columns = slices.Clone(q.columns)
	})
	if columns == nil {
		return false
	}

	at, added := h.sim.setColumns(queue, columns)
	if added {
		h.update(queue, func(q *queueHistory) { q.added = append(q.added, addedColumn{Column: column, at: at}) })
		h.sim.count("column added")
	}
	return added
}

// setFirstColumn gives a queue that was created for the nth time the column "a", each time with
// another type.
func (h *history) setFirstColumn(queue string, n int) {
	types := h.sim.columnTypes()
	column := typed.Column{Name: "a", Type: types[n%len(types)], Path: columnPaths[0]}
	h.update(queue, func(q *queueHistory) { q.columns = append(q.columns, column) })
	h.sim.setColumns(queue, []typed.Column{column})
}

// setColumns tries for a few seconds to set a queue's option `columns`. If that succeeds, it
// returns a time of the log at which the option was set.
func (sim *simulation) setColumns(queue string, columns []typed.Column) (at record.Micros, ok bool) {
	body, err := json.Marshal(map[string]any{"queue": queue, "options": map[string]any{"columns": columns}})
	if err != nil {
		panic(err)
	}

	for range 20 {
		time.Sleep(100 * time.Millisecond)
		proc := sim.anyNode()
		if proc == nil {
			continue
		}

		status, text := proc.request(proc.ctx, "POST", "/api/v1/configure", body)
		switch {
		case status == http.StatusOK && !proc.poweredOff.Load():
			return proc.broker.Log(record.DefaultTenant).SafeTime(), true
		case status == http.StatusBadRequest:
			// Another request has set a column that this list lacks.
			sim.faultLog.printf("  (the columns of %s were rejected: %s)", queue, text)
			return 0, false
		}
	}
	return 0, false
}

// checkColumns compares the columns in a queue's manifests with the intents, and with what the
// clients have asked for.
func (sim *simulation) checkColumns(queue string) {
	q := sim.history.queues[queue]
	byID := map[int]typed.LakeColumn{}
	typeOf := map[string]typed.ColumnType{}
	rewinds := 0

	for _, m := range sim.lakes.windowsOf(queue) {
		if m.rewinds != rewinds { // an emptied lake gets new field ids
			rewinds = m.rewinds
			clear(byID)
		}

		sim.checkAutomaticColumns(queue, m)
		columns := m.LakeColumns()
		pinned, known := sim.intents.columnsOf(queue, m.K)
		if known && !reflect.DeepEqual(columns, pinned) {
			sim.fail("window %d of %s has the columns %v, but its intent has %v", m.K, queue, columns, pinned)
		}

		for _, c := range m.Columns {
			if !c.Automatic && !slices.ContainsFunc(q.columns, c.Equal) {
				sim.fail("window %d of %s has the column %v, which no client has added", m.K, queue, c)
			}
			old, seen := byID[c.ID]
			if seen && !reflect.DeepEqual(old, c.LakeColumn) {
				sim.fail("the field id %d of %s has two definitions: %v and %v", c.ID, queue, old, c.LakeColumn)
			}
			if typeOf[c.Name] != "" && typeOf[c.Name] != c.Type {
				sim.count(columnRetyped)
			}
			byID[c.ID] = c.LakeColumn
			typeOf[c.Name] = c.Type
			sim.add(mismatchCounted, int(c.Mismatches))
			if c.Type.IsDecimalOrDate() && c.Stats != nil && c.Stats.Min != nil {
				sim.count("window with values of the type " + string(c.Type))
			}
		}

		for _, added := range q.added {
			has := slices.ContainsFunc(m.Columns, func(c lake.Column) bool { return c.Equal(added.Column) })
			if !has && m.MaxTS != nil && *m.MaxTS > added.at {
				sim.fail("window %d of %s lacks the column %s, which is older than a record", m.K, queue, added.Name)
			}
		}
	}
}
