package peers

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	"queen/test/harness"
)

const (
	queue      = "orders"
	bucket     = "lake"
	queenTable = "queen/_queen/iceberg/*/" + queue
	tableName  = "Queen, columns and Iceberg" // the row that does the same work as the connector
	partitions = 10
	perAppend  = 100 // consecutive records that go to the same partition

	// commitInterval is the time between two commits of a table, for both systems. A longer one
	// adds idle time. A shorter one costs the connector CPU, because each commit closes its files.
	commitInterval = 5 * time.Second

	warmUps   = 3 // after one backfill, the JIT compilers are still busy
	timeLimit = 10 * time.Minute
)

// A job fills an empty store, and measures the system meanwhile.
type job func(*testing.T, *harness.Gateway) sample

// A candidate is a row of a table.
type candidate struct {
	name    string
	output  string // the first argument of read.py; empty for a latency job
	job     job
	samples []sample
}

// totals describe the records of a backlog.
type totals struct {
	records, cents, bytes int
}

func TestPeers(t *testing.T) {
	if os.Getenv("PEER_RECORDS") == "" {
		t.Skip("run `make bench-peers`")
	}
	records := positive(t, "PEER_RECORDS")
	runs := positive(t, "PEER_RUNS")

	kafka := startKafka(t)
	broker := harness.StartBroker(t, t.TempDir(), nil)
	withIDs := harness.StartBroker(t, t.TempDir(), nil)
	want := generate(records, func(items []harness.Item) {
		check(t, broker.Push(items...))
		kafka.produce(t, items)
		for i := range items {
			items[i].TxID = uuid.NewString()
		}
		check(t, withIDs.Push(items...))
	})
	for _, b := range []*harness.Broker{broker, withIDs} {
		b.Signal(syscall.SIGTERM)
		<-b.Done()
	}

	parquet := harness.Env{"QUEEN_S3_FORMAT": "parquet"}
	table := parquet.With("QUEEN_S3_AUTO_COLUMNS", "true", "QUEEN_S3_ICEBERG", "true",
		"QUEEN_S3_ICEBERG_INTERVAL_MS", fmt.Sprint(commitInterval.Milliseconds()))
	peer := &candidate{name: peerName, output: "iceberg", job: kafka.backfill}
	candidates := []*candidate{
		{name: "Queen, JSONL (the default)", output: "jsonl", job: queenBackfill(broker.Dir, records, nil)},
		{name: "Queen, Parquet", output: "parquet", job: queenBackfill(broker.Dir, records, parquet)},
		{name: tableName, output: "iceberg", job: queenBackfill(broker.Dir, records, table)},
		peer,
	}
	uuids := &candidate{
		name: tableName + ", with UUIDs", output: "iceberg", job: queenBackfill(withIDs.Dir, records, table),
	}

	for range warmUps {
		peer.run(t, want)
	}
	takeTurns(t, runs, want, append(candidates, uuids))

	livePeer := &candidate{name: peerName, output: "iceberg", job: kafka.live(want)}
	live := []*candidate{{name: tableName, output: "iceberg", job: queenLive(want, table)}, livePeer}
	livePeer.run(t, want) // warms the code for producers and for the codec
	takeTurns(t, runs, want, live)

	fsync := map[string]*string{"flush.messages": new("1")}
	withFsync := &candidate{name: "Kafka with fsync", job: kafka.latency(fsync)}
	withoutFsync := &candidate{name: "Kafka without fsync (its default)", job: kafka.latency(nil)}
	latency := []*candidate{{name: "Queen (always with fsync)", job: queenLatency(table)}, withFsync, withoutFsync}
	withFsync.run(t, want) // these two warm the code for small requests
	withoutFsync.run(t, want)
	takeTurns(t, runs, want, latency)

	publish(t, results{input: want, backfill: candidates, uuids: uuids, live: live, latency: latency})
}

// takeTurns measures the candidates in rounds, so that a change in the machine's speed affects all of them.
func takeTurns(t *testing.T, rounds int, want totals, candidates []*candidate) {
	for range rounds {
		for _, c := range candidates {
			c.samples = append(c.samples, c.run(t, want))
		}
	}
}

// run measures one job with an empty store, and checks its output.
func (c *candidate) run(t *testing.T, want totals) sample {
	var s sample
	passed := t.Run(c.name, func(t *testing.T) {
		store := harness.StartGateway(t, t.TempDir(), bucket)
		s = c.job(t, store)
		if c.output == "" {
			return
		}

		bins, err := harness.Build()
		check(t, err)
		read := exec.Command(bins.Python, "read.py", c.output, store.Lake(bucket), store.URL,
			harness.AccessKey, harness.SecretKey)
		read.Stderr = os.Stderr
		out, err := read.Output()
		check(t, err)

		var records, ids, cents int
		_, err = fmt.Sscan(string(out), &records, &ids, &cents, &s.outputBytes)
		check(t, err)
		if records != want.records || ids != want.records || cents != want.cents {
			t.Fatalf("the output has %d records, %d distinct ids and %d cents, want %+v", records, ids, cents, want)
		}
		t.Logf("%.1f s, %.1f s of CPU, and %.1f s of JIT", s.seconds, s.cpuSeconds, s.jitSeconds)
	})
	if !passed {
		t.FailNow()
	}
	return s
}

// queenBackfill returns a backfill by a new process, on a copy of the data directory backlog.
func queenBackfill(backlog string, records int, settings harness.Env) job {
	return func(t *testing.T, store *harness.Gateway) sample {
		dir := t.TempDir()
		harness.CopyDir(t, backlog, dir)
		syscall.Sync() // or the kernel would write the copy during the measurement

		// The backlog is recent, so by default its last window would stay open for five minutes.
		env := sinkEnv(store, time.Second, settings)
		broker := harness.LaunchBroker(t, dir, env)

		return measure(t, []*harness.Process{broker.Process}, func() bool {
			if env["QUEEN_S3_ICEBERG"] != "" {
				return tableRecords(store, queenTable) >= records
			}
			status, _ := broker.QueueStatus(queue) // fails while the broker starts
			return int(status.Records) >= records
		})
	}
}

func sinkEnv(store *harness.Gateway, maxWindow time.Duration, settings harness.Env) harness.Env {
	env := harness.SinkEnv(store.URL, bucket).With("QUEEN_S3_MAX_WINDOW_MS", fmt.Sprint(maxWindow.Milliseconds()))
	maps.Copy(env, settings)
	return env
}

const eventFormat = `{"order_id":"o-%08d","at":%q,"event":%q,"customer":{"id":%d,"country":%q,"member":%t},` +
	`"sku":"A-%04d","quantity":%d,"cents":%d,"discount":0.%02d,"gift":%t,"currency":%q,"device":%q,` +
	`"page":"https://shop.example/%s/%d?from=%s"}`

// generate passes a shop's events to send, in batches. Every run has the same payloads.
func generate(records int, send func([]harness.Item)) totals {
	random := rand.New(rand.NewPCG(1, 1))
	pick := func(values ...string) string { return values[random.IntN(len(values))] }
	at := time.Date(2026, time.March, 1, 0, 0, 0, 0, time.UTC)

	sum := totals{records: records}
	var batch []harness.Item
	for i := range records {
		at = at.Add(time.Duration(random.IntN(100)) * time.Millisecond)
		sku := random.IntN(4000)
		cents := 100 + random.IntN(90_000)
		payload := fmt.Sprintf(eventFormat, i, at.Format("2006-01-02T15:04:05.000Z"),
			pick("created", "paid", "packed", "shipped", "delivered", "returned"),
			random.IntN(500_000), pick("DE", "FR", "GB", "IT", "SE", "US"), random.IntN(4) == 0,
			sku, 1+random.IntN(9), cents, random.IntN(30), random.IntN(10) == 0,
			pick("EUR", "USD", "GBP", "SEK"), pick("android", "iphone", "desktop"),
			pick("garden", "kitchen", "electronics", "clothing"), sku, pick("search", "newsletter", "home"))
		sum.cents += cents
		sum.bytes += len(payload)

		name := strconv.Itoa(i / perAppend % partitions)
		batch = append(batch, harness.Item{Queue: queue, Partition: name, Payload: payload})
		if len(batch) == partitions*perAppend || i == records-1 {
			send(batch)
			batch = nil
		}
	}
	return sum
}

func positive(t *testing.T, variable string) int {
	n, err := strconv.Atoi(os.Getenv(variable))
	if err != nil || n < 1 {
		t.Fatalf("%s=%s: set it to a whole number above 0", variable, os.Getenv(variable))
	}
	return n
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
