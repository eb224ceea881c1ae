package kafka

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// startRegistry starts Apicurio's registry, and returns the address of its version of Confluent's API.
func startRegistry(t *testing.T) string {
	port := freeport.Reserve(t)
	cmd := exec.Command("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m",
		"-Dquarkus.http.host=127.0.0.1", fmt.Sprint("-Dquarkus.http.port=", port), "-jar", bin+"registry/runner.jar")
	if _, err := harness.Start(t, cmd).WaitLine("Listening on", 5*time.Minute); err != nil {
		t.Fatalf("start the registry: %v", err)
	}
	return fmt.Sprintf("http://127.0.0.1:%d/apis/ccompat/v6", port)
}

// declareColumns creates a queue with columns in the syntax of `queen queue columns add`.
func declareColumns(t *testing.T, b *harness.Broker, queue string, columns ...string) {
	t.Helper()
	queen(t, "queue", "create", queue, "--broker", b.URL)
	queen(t, with([]string{"queue", "columns", "add", queue, "--yes", "--broker", b.URL}, columns...)...)
}

func TestValuesWithASchemaIDBecomeColumns(t *testing.T) {
	registry := startRegistry(t)
	lake, env := startLake(t)
	addr, env := listener(t, env.With("QUEEN_S3_AUTO_COLUMNS", "true",
		"QUEEN_KAFKA_SCHEMA_REGISTRY_URL", registry, "QUEEN_KAFKA_DECODE_TOPICS", "*"))
	b := harness.StartBroker(t, t.TempDir(), env)
	topics := []string{"avro", "protobuf", "json"}
	for _, topic := range topics {
		declareColumns(t, b, topic, "balance:decimal(18,2)", "born:date")
	}
	sent := client{name: "serializers", command: []string{python[0], "registry.py"}}.run(t, nil, addr, registry)

	queen(t, "sink", "flush", "--broker", b.URL)
	_, views := harness.RunCommand(t, "lake", "ddl", lake, "--for", "duckdb")
	views = views[:strings.LastIndex(views, ";")+1]

	var original []string
	for _, topic := range topics {
		got := duckDB(t).run(t, nil, "-c", `SELECT order_id, total, epoch_us("at"), '<' || address__city || '>', coupon,
			kafka_timestamp > now() - INTERVAL 1 HOUR
			FROM read_parquet('`+lake+`/queen/*/queue=`+topic+`/**/*.parquet', union_by_name = true) ORDER BY "offset"`)
		mustMatch(t, topic, got, []string{
			"9007199254740993 42.0 1768208400500000 <Köln> None True",
			"2 0.0 1768208400500000 <> None True",
			"3 17.5 1768208400500000 <Lyon> SPRING True",
		})
		got = duckDB(t).run(t, nil, "-c", `SELECT DISTINCT typeof(balance), balance, typeof(born), born
			FROM read_parquet('`+lake+`/queen/*/queue=`+topic+`/**/*.parquet', union_by_name = true)`)
		mustEqual(t, topic, got, "DECIMAL(18,2) -9999999999999999.99 DATE 1965-03-01")

		query := fmt.Sprintf(`SELECT '%s', hex(_kafka_value) FROM %[1]q ORDER BY "offset"`, topic)
		original = append(original, duckDB(t).run(t, nil, "-c", views+query)...)
	}

	mustMatch(t, "_kafka_value", original, sent)
	harness.MustBeClean(t, lake, b.URL)
}

func TestRegistryThatHangsRejectsNothing(t *testing.T) {
	hanging, err := net.Listen("tcp", "127.0.0.1:0") // the system accepts connections, and nobody reads them
	check(t, err)
	defer hanging.Close()
	addr, env := listener(t, harness.Env{
		"QUEEN_KAFKA_SCHEMA_REGISTRY_URL": "http://" + hanging.Addr().String(), "QUEEN_KAFKA_DECODE_TOPICS": "orders",
	})
	b := harness.StartBroker(t, t.TempDir(), env)
	var records []string
	for n := range 100 {
		records = append(records, record(0, n, nil, slices.Concat([]byte{0, 0, 0, 0, 1}, []byte(order(n)))))
	}
	java.produce(t, addr, "orders", records, "batch.size=100")
	librdkafka.consume(t, addr, "orders", 1, records)
	_, status := harness.RunCommand(t, "status", "--broker", b.URL)
	if !strings.Contains(strings.Join(strings.Fields(status), " "), `could not decode 100 of the values of "orders"`) {
		t.Errorf("the status is:\n%s", status)
	}
}
