package iceberg

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/hints"
	"queen/stages/typed"
)

// If the texts change, increment the constant writer.
func TestDocsNameSplitAndHiddenFields(t *testing.T) {
	f := newFixture(t)
	f.addColumn("wei", typed.Long, "wei")
	f.addColumn("payload_ts", typed.String, "ts")
	f.addDays(1)
	f.addColumn("wei_double", typed.Double, "wei")
	f.addDays(1)

	const hidden = "The field ts is hidden by another column with its name. Query payload_ts instead."
	const split = `The field wei is split over the columns wei, wei_double. ` +
		`For numbers, use coalesce("wei_double", "wei").`
	file := f.objects[f.table.MetadataKey(2)]
	columns, err := f.table.Columns(file, 2)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"ts": hidden, "payload_ts": hidden, "wei": split, "wei_double": split}
	for _, c := range columns {
		if c.Hints != want[c.Name] || !bytes.Contains(file, mustMarshal(c.Hints)[1:]) {
			t.Errorf("%s has the hints %q in %s", c.Name, c.Hints, file)
		}
	}

	for i := range f.columns { // as an earlier build has added them
		f.columns[i].Version = 0
		f.columns[i].ConvertsFlag = true
	}
	if text := (schema{columns: f.columns}).encode(hints.StandardSQL()); bytes.Contains(text, []byte("The field")) {
		t.Errorf("an existing schema has changed: %s", text)
	}
}

func TestOnlySchemasFromVersion11OnHaveTheSecondEditionOfHints(t *testing.T) {
	const first = `The field due is split over the columns due, day. For all values, use "due".`
	f := newFixture(t)
	expect := func(isFirst bool) {
		t.Helper()
		version := f.entry().Published.Version
		file := f.objects[f.table.MetadataKey(version)]
		columns, err := f.table.Columns(file, version)
		if err != nil {
			t.Fatal(err)
		}

		got := columns[len(fixedFields())].Hints
		if (got == first) != isFirst || strings.Contains(got, "For dates") == isFirst {
			t.Errorf("version %d has the hints %s", version, got)
		}

		h := f.history()
		text := h.schemas[h.schema.id()]
		manifest := f.objects[f.table.avroKey(fmt.Sprintf("m-%d-0", version), h.uuid)]
		if !bytes.Contains(text, mustMarshal(got)[1:]) || !bytes.Contains(manifest, text) {
			t.Errorf("version %d has different texts for its schema: %s\n%q", version, text, manifest)
		}
	}

	// The version rises while an intent is open.
	f.clusterVersion = 10
	f.addColumn("due", typed.String, "due")
	f.addColumn("day", typed.Date, "due")
	f.commit("parquet", 24*time.Hour, 1)
	f.intercept = func(request func()) error {
		request()
		if f.entry().Intent != nil {
			return errCrash
		}
		return nil
	}
	if _, err := f.publisher().Step(t.Context()); !errors.Is(err, errCrash) {
		t.Fatal(err)
	}
	f.intercept = nil
	f.clusterVersion = 11
	f.publish()
	expect(true)

	f.addDays(1)
	expect(true)

	f.addColumn("total", typed.Double, "total")
	f.addDays(1)
	expect(false)

	f.clusterVersion = 10 // as after the restore of an older backup
	f.addDays(1)
	expect(false)
}

func TestHintsKeepASchemaReadable(t *testing.T) {
	for _, padding := range []string{"", strings.Repeat(`"`, 30), strings.Repeat("'", 60)} {
		f := newFixture(t)
		for i := range typed.MaxColumns / 2 {
			f.addColumn(fmt.Sprint("long", i), typed.Long, fmt.Sprint(i, padding))
			f.addColumn(fmt.Sprint("text", i), typed.String, fmt.Sprint(i, padding))
		}
		f.addDays(2) // the second version reads the first

		columns, err := f.table.Columns(f.objects[f.table.MetadataKey(2)], 2)
		if err != nil || columns[5].Hints == "" || (padding == "" && columns[len(columns)-2].Hints == "") {
			t.Errorf("with the padding %s: %v, %v", padding, err, columns)
		}
	}
}
