package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// difficultNames are in other scripts, or have a meaning for some engine or inside the views.
const difficultNames = `orderTotal Цена país 価格 मूल्य İl ΟΔΟΣ Größe 2fa 404 1e5 _ _id _6 _7 __deleted a__b _x _col0
	_time _size _etag _tags _headers _table _database _row_number _part _partition_id _data_lake_snapshot_version
	_corrupt_record _change_type filename file_row_number file_index rowid line head r _head _text _json null`

// TestReadersAgreeOnAWideQueue has the highest number of columns and of periods, and difficultNames.
func TestReadersAgreeOnAWideQueue(t *testing.T) {
	names := strings.Fields(difficultNames)
	for len(names) < 256 {
		names = append(names, fmt.Sprint("data__object__field_", len(names)))
	}

	var columns []column
	var fields []string
	stored := cells{}
	for i, name := range names {
		c := column{name: name, kind: []string{"string", "long"}[i%2], path: name}
		stored[name] = fmt.Sprint(i)
		if i%16 == 15 {
			c.kind = "timestamptz"
			stored[name] = fmt.Sprintf("2026-01-12T09:00:00.%06dZ", i)
		}
		columns = append(columns, c)
		fields = append(fields, fmt.Sprintf(`"%s":"%s"`, name, stored[name]))
	}
	samples := []sample{{payload: "{" + strings.Join(fields, ",") + "}", stored: stored}}

	l := newTypedLake(t)
	l.restart(t, daysAgo(time.Now(), 1, "12:00:00"))
	l.push(t, "wide", samples)
	for added := range slices.Chunk(columns, 52) {
		l.addColumns(t, "wide", added...)
		l.push(t, "wide", samples)
	}
	l.queen(t, "lake", "verify", "s3://tables")

	q := l.queues["wide"]
	t.Run("duckdb"+oldest, func(t *testing.T) {
		r := l.startOldest(t, "duckdb")
		r.execute(t, l.ddl(t, r.name, l.lake), "")
		r.check(t, r.all(q.name, q, 0, r.inView))
	})
	for _, r := range append(typedReaders(), trinoReader()) {
		t.Run(r.name, func(t *testing.T) {
			target := r.start(t, l)
			if r.name != "pyiceberg" {
				r.execute(t, l.ddl(t, r.name, target), "")
				r.check(t, r.all(q.name, q, 0, r.inView))
			}

			r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
			r.checkTables(t, r.inCatalog, q)
		})
	}
}
