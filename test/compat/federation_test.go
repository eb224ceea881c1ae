package compat

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/answers"
	"queen/test/harness"
)

// Iceberg's REST fixture stands in for a catalog that federates, such as Polaris. The readers know only
// the fixture's address.
func TestAnotherCatalogServesOurTables(t *testing.T) {
	l := answers.Start(t)
	bins, _ := harness.Build() // the lake has built them
	l.Push("orders", `{"total":1.5}`)
	l.Flush()

	port := fmt.Sprint(freeport.Reserve(t))
	fixture := harness.Start(t, exec.Command("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
		"-cp", filepath.Join(bins.Root, "bin", "iceberg", "fixture", "*"),
		filepath.Join(bins.Root, "test", "compat", "Fixture.java"), port, l.URL+"/iceberg"))
	if _, err := fixture.WaitLine("the fixture is ready", 5*time.Minute); err != nil {
		t.Fatalf("start the fixture: %v", err)
	}

	connect := func(reader string) *session {
		statements := l.Run("queen lake ddl queen-dev/lake --iceberg --broker " + l.URL + " --for " + reader)
		s := startSession(t, bins, reader)
		s.must(t, "execute", strings.ReplaceAll(statements, l.URL+"/iceberg", "http://127.0.0.1:"+port))
		return s
	}
	const table = `lake.load_table("queen.orders")`
	python := connect("pyiceberg")
	python.check(t,
		wantCells(table+`.scan(selected_fields=["total"])`, [][]string{{"1.5"}}),
		check{query: `lake.purge_table("queen.orders")`, fails: true})

	// The fixture follows a new version with a new column. Keys for write.data.path would cover its objects.
	l.Push("orders", `{"total":2,"city":"Lima"}`)
	l.Flush()
	want := [][]string{{"1.5", null}, {"2.0", "Lima"}}
	covered := `[[task.file.file_path.startswith(table.properties["write.data.path"] + "/")] ` +
		`for table in [` + table + `] for task in table.scan().plan_files()]`
	python.check(t,
		wantCells(table+`.scan(selected_fields=["total", "city"])`, want),
		wantCells(covered, [][]string{{"True"}, {"True"}}))
	connect("duckdb").check(t, wantCells("SELECT total, city FROM lake.queen.orders", want))
	l.Run("queen lake verify queen-dev/lake")
}
