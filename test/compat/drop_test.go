package compat

import (
	"fmt"
	"testing"

	"queen/test/harness"
)

// TestEveryReaderSumsACorrectedColumn adds a decimal with the wrong scale, drops it, and adds it again.
func TestEveryReaderSumsACorrectedColumn(t *testing.T) {
	l := &salesLake{typedLake: newTypedLake(t)}
	l.restart(t, "2026-01-10 12:00:00", "QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "240")
	run := func(args ...string) {
		t.Helper()
		l.queen(t, append(append([]string{"queue", "columns"}, args...), "--yes", "--broker", l.broker.URL)...)
	}

	run("add", "orders", "price:decimal(18,0)", "refund:decimal(18,2)")
	l.pushSales(t, 1, 20)
	l.pushSales(t, 1, 7)
	past, pastCents := l.queues["orders"].snapshot, l.cents

	readers := append(typedReaders(), trinoReader())
	for _, r := range readers {
		r.start(t, l.typedLake)
	}
	checkAll := func(step, column string, cents int64) {
		for _, r := range readers {
			t.Run(step+"/"+r.name, func(t *testing.T) { l.checkSums(t, r, column, cents) })
		}
	}

	run("drop", "orders", "price")
	l.pushSales(t, 1, 3)
	checkAll("dropped", "refund", -l.cents)

	run("add", "orders", "price:decimal(18,2)")
	run("fill", "orders")
	status, err := l.broker.QueueStatus("orders")
	if err != nil {
		t.Fatal(err)
	}
	l.queues["orders"].compactions = status.Iceberg.Compactions
	l.pushSales(t, 1, 5)
	checkAll("filled", "price", l.cents)

	for _, r := range readers {
		t.Run("past/"+r.name, func(t *testing.T) {
			query := "SELECT sum(refund) FROM " + r.inCatalog("orders") + fmt.Sprintf(r.timeTravel, past)
			if r.name == "pyiceberg" {
				query = fmt.Sprintf(`[[sum(%s.scan(snapshot_id=%d).to_arrow()["refund"].to_pylist())]]`,
					r.inCatalog("orders"), past)
			}
			r.check(t, wantCells(query, [][]string{{formatCents(-pastCents)}}))
		})
	}

	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")
}

// checkSums checks the sum of a column in the table, and in new views over the table and over the objects.
func (l *salesLake) checkSums(t *testing.T, r *typedReader, column string, cents int64) {
	r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "none")
	r.check(t, r.sumOfSales(column, cents))
	if r.name == "pyiceberg" {
		return
	}

	inView := wantCells(fmt.Sprintf("SELECT sum(%s) FROM orders", column), [][]string{{formatCents(cents)}})
	r.check(t, inView)
	if r.name != "trino" {
		r.execute(t, l.ddl(t, r.name, l.lake), "")
		r.check(t, inView)
	}
}
