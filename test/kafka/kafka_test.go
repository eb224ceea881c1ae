package kafka

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// listener returns the address of a new Kafka port, and env with that port.
func listener(t *testing.T, env harness.Env) (string, harness.Env) {
	port := fmt.Sprint(freeport.Reserve(t))
	return "127.0.0.1:" + port, env.With("QUEEN_KAFKA_PORT", port)
}

// startLake returns the directory of a bucket, and the settings that mirror every queue into it.
func startLake(t *testing.T) (string, harness.Env) {
	g := harness.StartGateway(t, t.TempDir(), "lake")
	return g.Lake("lake"), harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_FORMAT", "parquet",
		"QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "0", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "200",
		"QUEEN_S3_LEASE_TTL_MS", "3000")
}

func queen(t *testing.T, args ...string) {
	t.Helper()
	code, out := harness.RunCommand(t, args...)
	if code != 0 {
		t.Fatalf("queen %v: %s", args, out)
	}
}

func waitForLake(t *testing.T, lake, queue string, records int) {
	t.Helper()
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, out := harness.RunCommand(t, "lake", "stats", lake, "--queue", queue)
		return strings.Contains(out, fmt.Sprintf(" %d records", records)), out
	})
}

// checkLake checks that each queue has the totals 0 to count-1 in the lake, and audits the lake.
func checkLake(t *testing.T, lake string, b *harness.Broker, queues []string, count int) {
	t.Helper()
	var want []string
	for _, queue := range slices.Sorted(slices.Values(queues)) {
		waitForLake(t, lake, queue, count)
		want = append(want, fmt.Sprint(queue, " ", count, count*(count-1)/2))
	}
	query := `SELECT queue, count(*), sum((payload->>'$.value.total')::BIGINT)
		FROM read_parquet('` + lake + `/queen/**/*.parquet') GROUP BY queue ORDER BY queue`
	if got := duckDB(t).run(t, nil, "-c", query); !slices.Equal(got, want) {
		t.Errorf("DuckDB found %q, want %q", got, want)
	}
	harness.MustBeClean(t, lake, b.URL)
}

func binaries(t *testing.T) harness.Binaries {
	t.Helper()
	bins, err := harness.Build()
	check(t, err)
	return bins
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// duckDB takes the arguments of `duckdb -c SQL`, and prints one line for each row.
func duckDB(t *testing.T) client {
	const program = `import duckdb, sys
duckdb.sql("SET TimeZone = UTC")
for row in duckdb.sql(sys.argv[2]).fetchall(): print(*row)`
	return client{name: "duckdb", command: []string{binaries(t).Python, "-c", program}}
}

func writeFile(t *testing.T, lines ...string) string {
	path := filepath.Join(t.TempDir(), "file.properties")
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startConnect starts a standalone worker with the settings of one connector.
func startConnect(t *testing.T, addr string, connector ...string) *process {
	const converter = "converter=org.apache.kafka.connect.storage.StringConverter"
	worker := writeFile(t, bootstrap(addr), "key."+converter, "value."+converter, "plugin.discovery=service_load",
		"listeners=http://127.0.0.1:0", "offset.storage.file.filename="+filepath.Join(t.TempDir(), "offsets"))
	return connect.start(t, worker, writeFile(t, connector...))
}

func TestRecordsOfSixProducersReachTheLake(t *testing.T) {
	const count = 500
	lake, env := startLake(t)
	node, env := listener(t, env)
	proxy := newProxy(false)
	addr := proxy.listen(t, node)
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_KAFKA_ADVERTISED_ADDR", addr))

	var values, topics []string
	for n := range count {
		values = append(values, order(n))
	}

	// Each producer has its own topic, which its first request creates.
	run := func(topic string, produce func(t *testing.T, topic string)) {
		t.Run(topic, func(t *testing.T) {
			produce(t, topic)
			topics = append(topics, topic)
		})
	}

	for _, c := range []client{java, librdkafka} {
		for _, codec := range codecs {
			run(c.name+"-"+codec, func(t *testing.T, topic string) {
				c.produce(t, addr, topic, orders(count, 1), "compression.type="+codec, "linger.ms=200")
				// librdkafka silently drops a codec if the broker's list of requests looks too old.
				if proxy.count(event{topic: topic, kind: "codec", value: codec}) == 0 {
					t.Errorf("the client did not use %s", codec)
				}
			})
		}
	}

	run("kafka-python", func(t *testing.T, topic string) { kafkaPython.produce(t, addr, topic, orders(count, 1)) })
	run("kcat", func(t *testing.T, topic string) { kcat.run(t, values, "-P", "-b", addr, "-t", topic) })
	run("sarama", func(t *testing.T, topic string) {
		producer, err := sarama.NewSyncProducer([]string{addr}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer producer.Close()

		var messages []*sarama.ProducerMessage
		for _, value := range values {
			messages = append(messages, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
		}
		if err := producer.SendMessages(messages); err != nil {
			t.Fatal(err)
		}
	})

	run("connect", func(t *testing.T, topic string) {
		startConnect(t, addr, "name=file", "connector.class=FileStreamSource", "topic="+topic,
			"file="+writeFile(t, values...))
		waitForLake(t, lake, topic, count)
	})

	checkLake(t, lake, b, topics, count)
}

func TestFourConsumersReadAssignedPartitions(t *testing.T) {
	const count, partitions = 3000, 3
	addr, env := listener(t, nil)
	harness.StartBroker(t, t.TempDir(), env)
	records := orders(count, partitions)
	java.run(t, nil, "create", "orders", fmt.Sprint(partitions), bootstrap(addr))
	java.produce(t, addr, "orders", records)
	for _, c := range []client{java, librdkafka, kafkaPython} {
		t.Run(c.name, func(t *testing.T) { c.consume(t, addr, "orders", partitions, records) })
	}
	t.Run("kcat", func(t *testing.T) {
		var want []string
		for n := range count {
			want = append(want, fmt.Sprintf("%d %d customer-%d %s", n%partitions, n/partitions, n, order(n)))
		}
		mustMatch(t, "kcat read", kcat.run(t, nil, "-C", "-e", "-b", addr, "-t", "orders", "-f", `%p %o %k %s\n`), want)
	})
}

func TestFourConsumersReadEachCodec(t *testing.T) {
	node, env := listener(t, nil)
	var received atomic.Int64
	proxy := newProxy(false)
	proxy.edit = func(_ string, _ kmsg.Request, frame []byte) []byte {
		received.Add(int64(len(frame)))
		return frame
	}
	addr := proxy.listen(t, node)
	harness.StartBroker(t, t.TempDir(), env.With("QUEEN_KAFKA_ADVERTISED_ADDR", addr))

	// The last value spans many blocks of each codec, and exceeds the clients' limit for a partition.
	values := append(orderValues(0, 1000), strings.Repeat("large ", 400_000))
	var records []string
	for n, value := range values {
		records = append(records, record(0, n, []byte("key"), []byte(value)))
	}
	java.produce(t, addr, "orders", records, "max.request.size=4000000")

	admin := newAdmin(t, addr)
	for _, codec := range codecs[1:] {
		check(t, admin.IncrementalAlterConfig(sarama.TopicResource, "orders",
			map[string]sarama.IncrementalAlterConfigsEntry{"compression.type": {Value: &codec}}, false))
		for _, c := range []client{java, librdkafka, kafkaPython, kcat} {
			t.Run(c.name+"-"+codec, func(t *testing.T) {
				received.Store(0)
				if c.name == kcat.name {
					mustMatch(t, "kcat read", c.run(t, nil, "-C", "-e", "-b", addr, "-t", "orders"), values)
				} else {
					c.consume(t, addr, "orders", 1, records)
				}
				if n := received.Load(); n > 500_000 {
					t.Errorf("the consumer received %d bytes for 2.4 MB of repeated text", n)
				}
			})
		}
	}
}

// oddRecords has each odd byte string as a key, as a value and in headers with a repeated name.
func oddRecords() []string {
	var everyByte []byte
	for b := range 256 {
		everyByte = append(everyByte, byte(b))
	}
	odd := [][]byte{nil, {}, everyByte, bytes.Repeat([]byte{1}, 2000)}
	for _, s := range []string{
		"two\nlines\r\n", "\x00", "\xff", "\xed\xa0\x80", "é\u2028😀", `"\<&>`, "\ufeff{}", "null", `""`, `"\ud83d"`,
		"1.50", "1e999", " 1", "1 ", "{\n}", `{"a": 1, "a":2}`, "{", "\"\xff\"", `1,"key":"k"`, `{"kafka":1,"value":2}`,
		strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000), "{\"n\":2}\n",
	} {
		odd = append(odd, []byte(s))
	}

	var records []string
	for _, a := range odd {
		for _, b := range odd {
			records = append(records, record(0, len(records), a, b))
		}
		name := []byte("h")
		records = append(records, record(0, len(records), nil, nil, name, a, []byte("é\n\""), a, name, nil))
	}
	return records
}

func TestOddRecordsComeBackByteForByte(t *testing.T) {
	records := oddRecords()
	lake, env := startLake(t)
	addr, env := listener(t, env)
	harness.StartBroker(t, t.TempDir(), env)
	java.produce(t, addr, "java", records)
	librdkafka.produce(t, addr, "librdkafka", records)
	waitForLake(t, lake, "java", len(records))
	waitForLake(t, lake, "librdkafka", len(records))

	replayed, env := listener(t, nil)
	queen(t, "lake", "replay", lake, "--broker", harness.StartBroker(t, t.TempDir(), env).URL)
	for _, addr := range []string{addr, replayed} {
		java.consume(t, addr, "librdkafka", 1, records)
		librdkafka.consume(t, addr, "java", 1, records)
	}
}

func TestIdempotentProducerContinuesAfterItsQueueIsDeleted(t *testing.T) {
	addr, env := listener(t, nil)
	b := harness.StartBroker(t, t.TempDir(), env)
	before, after := orders(100, 1), orders(50, 1)
	for _, c := range []client{librdkafka, java} {
		p := c.start(t, "produce", c.name, bootstrap(addr), "enable.idempotence=true")
		p.send(before)
		p.waitForLines(t, len(before))
		queen(t, "queue", "delete", c.name, "--yes", "--broker", b.URL)
		p.send(after)
		p.finishProducing(t, slices.Concat(before, after))
		librdkafka.consume(t, addr, c.name, 1, after)
	}
}

func TestTransactionalProducerGetsAnError(t *testing.T) {
	addr, env := listener(t, nil)
	harness.StartBroker(t, t.TempDir(), env)
	args := []string{"produce", "orders", bootstrap(addr), "transactional.id=billing"}
	java.mustFail(t, "TransactionalIdAuthorizationException", args...)
	librdkafka.mustFail(t, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", args...)
}

func TestPasswordOverTLS(t *testing.T) {
	const secret = "a-secret-of-the-test-with-32-bytes"
	claims := jwt.MapClaims{"sub": "tests", "role": "admin", "exp": time.Now().Add(time.Hour).Unix()}
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(secret))
	if err != nil {
		t.Fatal(err)
	}

	cert, key := harness.SelfSigned(t)
	addr, env := listener(t, harness.Env{
		"JWT_ENABLED": "true", "JWT_SECRET": secret, "QUEEN_TLS_CERT": cert, "QUEEN_TLS_KEY": key,
	})
	b := harness.LaunchBroker(t, t.TempDir(), env)
	if _, err := b.WaitLine("the Kafka listener is on", time.Minute); err != nil {
		t.Fatal(err)
	}

	javaLogin := func(password string) []string {
		return []string{"security.protocol=SASL_SSL", "sasl.mechanism=PLAIN", "ssl.truststore.type=PEM",
			"ssl.truststore.location=" + cert, "sasl.jaas.config=org.apache.kafka.common.security.plain." +
				`PlainLoginModule required username="queen" password="` + password + `";`}
	}
	kcatLogin := func(password string) []string {
		return []string{"-b", addr, "-t", "orders", "-X", "security.protocol=SASL_SSL", "-X", "sasl.mechanism=PLAIN",
			"-X", "ssl.ca.location=" + cert, "-X", "sasl.username=queen", "-X", "sasl.password=" + password}
	}

	java.produce(t, addr, "orders", orders(1, 1), javaLogin(token)...)
	kcat.run(t, []string{order(1)}, with(kcatLogin(token), "-P")...)
	mustMatch(t, "kcat read", kcat.run(t, nil, with(kcatLogin(token), "-C", "-e")...), []string{order(0), order(1)})

	args := with([]string{"consume", "orders", "1", "1", bootstrap(addr)}, javaLogin("wrong")...)
	java.mustFail(t, "SaslAuthenticationException", args...)
	kcat.mustFail(t, "SASL authentication error", with(kcatLogin("wrong"), "-C", "-e")...)
}
