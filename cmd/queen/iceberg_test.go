package main

import (
	"encoding/json"
	"slices"
	"strings"
	"syscall"
	"testing"

	"queen/internal/testutil/fakes3"
)

func TestChangeFromJSONLToIcebergHidesNoRecords(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.run(exitOK, "1\n2\n", "push orders")
	l.wait(2)
	_ = l.broker.Process.Signal(syscall.SIGTERM)
	l.broker.wait(t)
	sh, _ := startBroker(t, slices.Concat(l.bucket,
		[]string{"QUEEN_RAFT_DIR=" + dataDir(l.broker), "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true"})...)
	l.shell = sh.with(l.bucket...)
	l.run(exitOK, "3", "push orders")
	l.run(exitOK, "1", "push other")
	l.wait(4)
	l.waitFor("status", "WARNING: The Iceberg table leaves out records of the lake")

	l.expect(exitOK, "lake ddl s3://lake --iceberg --for duckdb",
		"-- The table leaves out 2 records", "queue=orders: the table leaves out 2 records")
	l.expect(exitOK, "lake ddl s3://lake --iceberg --for duckdb --json", `"what": "the table leaves out 2 records`)
	l.expect(exitOK, "lake ddl s3://lake --for duckdb --queue orders", "read_csv", "read_parquet")
	l.expect(exitFailed, "lake ddl s3://lake --for athena",
		"CREATE EXTERNAL TABLE `_other_parquet`", "queue=orders: gets no table", "no table for 1 queue")
	l.expect(exitFailed, "lake ddl s3://lake --for athena --json", `"ok": false`, `"what": "gets no table`)
}

func TestEndpointThatIsAnIPAddressMeansPathStyleInSQL(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.run(exitOK, "1", "push orders")
	l.run(exitOK, "", "sink flush")

	var out, stderr strings.Builder
	environ := append([]string{"QUEEN_S3_PATH_STYLE=false"}, l.bucket...)
	run(strings.Fields("lake ddl s3://lake --iceberg --for duckdb"), environ, &out, &stderr)
	if !strings.Contains(out.String(), "URL_STYLE 'path'") || !strings.Contains(out.String(), "'<SECRET_KEY>'") {
		t.Errorf("want path style, and no key:\n%s%s", &out, &stderr)
	}
}

func TestLifecycleRulesMatchTheOption(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.expect(exitOK, "lake lifecycle s3://lake --margin-days 1", "DaysAfterInitiation") // no margin is needed yet
	l.expect(exitFailed, "queue create a/b sinkTableDays=0", "sinkTableDays")
	l.expect(exitOK, "queue create a/b sinkTableDays=30")
	l.run(exitOK, "1", "push a/b")
	l.run(exitOK, "1", "push a/b2")
	l.expect(exitOK, "lake wait --through 0s")
	l.expect(exitOK, "queue describe a/b2", "sinkTableDays all days")
	l.expect(exitFailed, "lake lifecycle s3://other", `no sink writes to bucket "other"`)
	l.expect(exitUsage, "lake lifecycle s3://lake/queen", "is not s3://BUCKET")
	l.expect(exitUsage, "lake lifecycle s3://lake --margin-days 0", "--margin-days is 0")
	l.expect(exitUsage, "lake lifecycle s3://lake --margin-days 1", "snapshots for 24 hours", "at least 2")
	l.expect(exitUsage, "lake lifecycle s3://lake --merge "+writeFile(t, ""), "leave out --merge")

	text, warning := l.run(exitOK, "", "lake lifecycle s3://lake --upload-days 0")
	var printed struct{ Rules []lifecycleRule }
	if err := json.Unmarshal([]byte(text), &printed); err != nil || !strings.Contains(warning, "removes all other") {
		t.Fatal(err, text, warning)
	}
	var expiring []string
	for _, rule := range printed.Rules {
		if rule.Expiration.Days != 36 || rule.Status != "Enabled" {
			t.Errorf("%+v", rule)
		}
		expiring = append(expiring, slices.DeleteFunc(l.store.Keys(), func(key string) bool {
			return !strings.HasPrefix(key, rule.Filter.Prefix)
		})...)
	}
	if len(expiring) != 1 || !strings.Contains(expiring[0], "/queue=a%2Fb/dt=") {
		t.Errorf("the rules expire %q", expiring)
	}

	const uploads = `{"ID":"uploads","AbortIncompleteMultipartUpload":{"DaysAfterInitiation":3}},`
	merge := "lake lifecycle s3://lake --merge " + writeFile(t, strings.Replace(text, "[", "["+uploads, 1))
	l.expect(exitOK, "queue configure a/b sinkTableDays=90", "sinkTableDays was 30", "replace the rule")
	text, _ = l.run(exitOK, "", merge)
	if strings.Count(text, `"Days"`) != 2 || strings.Count(text, `"Days": 96`) != 2 ||
		!strings.Contains(text, `"DaysAfterInitiation": 3`) {
		t.Errorf("after raising the option: %s", text)
	}
	l.expect(exitOK, "queue configure a/b sinkTableDays=", "sinkTableDays was 90")
	if text, _ = l.run(exitOK, "", merge); strings.Count(text, `"ID"`) != 2 {
		t.Errorf("after removing the option: %s", text)
	}

	// A table cannot drop days while it cannot read its files.
	l.store.Script(fakes3.Rule{Op: "get", Key: "version-hint.text", Status: 403, Code: "AccessDenied"})
	l.expect(exitOK, "queue configure a/b2 sinkTableDays=1")
	l.expect(exitFailed, merge, `the table of queue "a/b2" has not dropped its old days yet`)
}

func TestLifecycleRemovesIncompleteUploadsOfEveryLake(t *testing.T) {
	t.Parallel()
	l := startLake(t)
	l.expect(exitOK, "lake lifecycle", "removes all other rules", `"Filter": { "Prefix": "queen/" }, `+
		`"AbortIncompleteMultipartUpload": { "DaysAfterInitiation": 7 } } ]`)
	l.expect(exitFailed, "lake lifecycle --upload-days 0", "no rule is needed")
	text, _ := l.run(exitOK, "", "lake lifecycle --merge "+writeFile(t, `{"Rules":[{"ID":"mine"}]}`))
	text, _ = l.run(exitOK, "", "lake lifecycle --upload-days 2 --merge "+writeFile(t, text))
	if strings.Count(text, `"ID"`) != 2 || !strings.Contains(text, `"mine"`) || !strings.Contains(text, `": 2`) {
		t.Errorf("after two merges: %s", text)
	}
}

func TestRemovingATableSaysThatItStaysInGlue(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true",
		"QUEEN_S3_GLUE_DATABASE=db", "QUEEN_S3_GLUE_ENDPOINT=http://127.0.0.1:1")
	l.expect(exitUsage, "lake drop --remove-table --queue orders", "delete-table --database-name db --name orders")
}

func TestTableOfADeletedQueueIsRemoved(t *testing.T) {
	t.Parallel()
	l := startLake(t, "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true")
	l.run(exitOK, "1", "push orders")
	l.expect(exitOK, "lake wait --through 0s")
	const remove = "lake drop --remove-table --queue orders"
	l.expect(exitUsage, "lake drop --remove-table --yes", "needs --queue")
	l.expect(exitUsage, remove, "add --yes")
	l.expect(exitFailed, remove+" --yes", "delete the queue first")
	l.expect(exitOK, "queue delete orders --yes")
	l.expect(exitOK, remove+" --dry-run", "would remove")
	l.expect(exitOK, remove+" --yes", `removed the table of queue "orders"`)
	l.expect(exitFailed, remove+" --yes", "no such table")
	l.expect(exitOK, "lake wait --through 0s --queue orders")
}
