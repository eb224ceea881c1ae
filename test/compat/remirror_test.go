package compat

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestSavedViewsStayRightAfterARemirror reads two queues through the views from before a remirror, and then
// through new views, as the command advises. In the new lake, the columns of orders have other field ids.
// The queue late got its first column on its second day, and now has one window for both days.
func TestSavedViewsStayRightAfterARemirror(t *testing.T) {
	l, today := newTypedLake(t), time.Now()
	l.env = l.env.With("QUEEN_S3_AUTO_COLUMNS", "true", "QUEEN_S3_ALIGN", "none",
		"QUEEN_S3_ICEBERG", "false", "QUEEN_S3_ICEBERG_COMPACT", "false")
	push := func(queue, payload string) {
		l.send(t, queue, []sample{{payload: payload}})
		l.broker.WaitWindows(t, queue, int64(l.queues[queue].sent), time.Minute)
	}

	l.restart(t, daysAgo(today, 2, "12:00:00"))
	l.queen(t, "queue", "create", "late", "sinkAutoColumns=false", "--broker", l.broker.URL)
	push("late", `{"n":1}`)
	push("orders", `{"qty":2,"total":100,"shop":7}`)

	l.restart(t, daysAgo(today, 1, "12:00:00"))
	push("late", `{"n":2}`)
	l.addColumns(t, "late", column{name: "n", kind: "long", path: "n"})
	push("late", `{"n":4}`)
	l.addColumns(t, "orders", column{name: "shop_no", kind: "long", path: "shop"})
	push("orders", `{"qty":3,"total":250,"shop":9}`)

	saved := map[string]string{"trino": l.ddl(t, "trino", "s3://tables")}
	for _, engine := range []string{"duckdb", "clickhouse", "spark"} {
		saved[engine] = l.ddl(t, engine, l.lake)
	}

	l.remirror(t, "late")
	l.remirror(t, "orders")
	l.broker.WaitWindows(t, "late", 4, 5*time.Minute) // no step of the clock shortens the pause
	l.broker.WaitWindows(t, "orders", 3, time.Minute)
	if objects := l.objects(t, "queue=late", "dt=*"); len(objects) != 1 {
		t.Fatalf("want one window for both days, got %q", objects)
	}

	for _, r := range []*typedReader{
		{name: "duckdb"}, {name: "duckdb", version: oldest},
		{name: "clickhouse"}, {name: "clickhouse", version: oldest},
		{name: "spark"}, trinoReader(),
	} {
		t.Run(r.name+r.version, func(t *testing.T) {
			target := r.start(t, l)
			for _, statements := range []string{saved[r.name], l.ddl(t, r.name, target)} {
				r.execute(t, statements, "")
				r.check(t, wantCells("SELECT n FROM late", [][]string{{"1"}, {"2"}, {"4"}}),
					wantCells("SELECT qty, total, shop_no FROM orders",
						[][]string{{"2.0", "100.0", "7"}, {"3.0", "250.0", "9"}}))
			}
		})
	}
}

// remirror pauses a queue, and empties the directories that the command lists.
func (l *typedLake) remirror(t *testing.T, queue string) {
	out := string(l.queen(t, "sink", "remirror", queue, "--yes", "--broker", l.broker.URL))
	if !strings.Contains(out, `views again with "queen lake ddl"`) {
		t.Errorf("no advice about the views:\n%s", out)
	}

	for _, dir := range regexp.MustCompile(`s3://tables/(\S+)`).FindAllStringSubmatch(out, -1) {
		if err := os.RemoveAll(filepath.Join(l.lake, dir[1])); err != nil {
			t.Fatal(err)
		}
	}
}
