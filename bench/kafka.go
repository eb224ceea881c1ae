package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"queen/internal/cli/bench"
)

// The names of the rows.
const (
	produceName      = "produce, batches of 16 KiB"
	produceLargeName = "produce, batches of 256 KiB"
	consumeName      = "consume"
	httpPushName     = "HTTP push, batches of 100"
	speedSuffix      = ", speed"
	p50Name          = "produce latency, p50"
	p99Name          = "produce latency, p99"
	peakMemoryName   = "peak memory"
	diskName         = "disk use"
)

// kafkaComparison runs Kafka's performance tools against Queen and against Kafka.
type kafkaComparison struct {
	*suite
	queen, kafka *kafkaBroker
	eventFile    string
	records      int // of one run of a producer
}

// kafka compares the Kafka listener and the HTTP push with a real Kafka broker.
func (b *suite) kafka(ctx context.Context, bin bench.Build) ([]row, error) {
	dir, err := os.MkdirTemp(b.Work, "kafka-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	c := &kafkaComparison{suite: b, eventFile: filepath.Join(dir, "events.jsonl"), records: 1000 * b.SizeMB}
	var events []byte
	for i := range 10_000 {
		events = append(bench.Events{}.AppendPayload(events, i), '\n')
	}
	if err := os.WriteFile(c.eventFile, events, 0o644); err != nil {
		return nil, err
	}
	if c.queen, err = startKafkaListener(ctx, bin, dir); err != nil {
		return nil, err
	}
	defer c.queen.Kill()
	if c.kafka, err = b.launchKafka(ctx, dir); err != nil {
		return nil, err
	}
	defer c.kafka.Kill()

	// The brokers take turns, so that a change in the machine's speed affects both.
	steps := []func(context.Context, *kafkaBroker) error{c.warmUp}
	for range b.runs {
		steps = append(steps, c.measureThroughput)
	}
	steps = append(steps, c.measureLatency, measureFootprint)
	for i, step := range steps {
		for _, k := range []*kafkaBroker{c.kafka, c.queen} {
			b.Logf("%s: step %d of %d", k.name, i+1, len(steps))
			if err := step(ctx, k); err != nil {
				return nil, fmt.Errorf("%s: %w", k.name, err)
			}
		}
	}
	pushed := b.runs * c.records
	err = c.queen.measureCPU(ctx, httpPushName, pushed, func() error {
		return bench.NewProducer(c.queen.URL, "live", bench.OneQueue, bench.Events{}).PushAll(ctx, pushed)
	})
	if err != nil {
		return nil, err
	}
	c.noteRounds()
	return c.rows(), nil
}

// warmUp creates the topic, and runs a round that does not count.
func (c *kafkaComparison) warmUp(ctx context.Context, k *kafkaBroker) error {
	defer clear(k.samples)
	if err := k.createTopic(ctx); err != nil {
		return err
	}
	return c.measureThroughput(ctx, k)
}

// measureThroughput produces with both batch sizes at full speed, and consumes those records.
func (c *kafkaComparison) measureThroughput(ctx context.Context, k *kafkaBroker) error {
	for _, batch := range []struct{ name, property string }{
		{name: produceName, property: "batch.size=16384"}, // the default
		{name: produceLargeName, property: "batch.size=262144"},
	} {
		err := k.measureCPU(ctx, batch.name, c.records, func() error {
			result, err := c.produce(ctx, k, c.records, batch.property, "--throughput", "-1")
			k.add(batch.name+speedSuffix, result.perSecond)
			return err
		})
		if err != nil {
			return err
		}
	}
	if err := k.checkStored(ctx); err != nil {
		return err
	}
	return k.measureCPU(ctx, consumeName, 2*c.records, func() error { return c.consume(ctx, k, 2*c.records) })
}

// measureLatency produces at a fixed rate, because at full speed the latency is only the time that
// records wait in the producer's buffer.
func (c *kafkaComparison) measureLatency(ctx context.Context, k *kafkaBroker) error {
	const seconds, warmUpSeconds = 15, 5
	result, err := c.produce(ctx, k, seconds*c.PushRate,
		"--throughput", strconv.Itoa(c.PushRate), "--warmup-records", strconv.Itoa(warmUpSeconds*c.PushRate))
	if err != nil {
		return err
	}
	k.add(p50Name, result.p50Ms)
	k.add(p99Name, result.p99Ms)
	return k.checkStored(ctx)
}

func measureFootprint(_ context.Context, k *kafkaBroker) error {
	size, err := diskUse(k.dir)
	k.add(diskName, size/float64(k.records))
	k.add(peakMemoryName, k.Observed().PeakMiB)
	return err
}

// diskUse returns the bytes in a directory. It counts allocated blocks, because Kafka's index files
// are sparse.
func diskUse(dir string) (float64, error) {
	var blocks int64
	seen := map[uint64]bool{} // inodes, because Queen's snapshots are hard links
	err := filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if os.IsNotExist(err) { // the broker has just deleted the file
			return nil
		}
		if err != nil {
			return err
		}
		stat := info.Sys().(*syscall.Stat_t)
		if !seen[stat.Ino] {
			blocks += stat.Blocks
		}
		seen[stat.Ino] = true
		return nil
	})
	return float64(512 * blocks), err
}

type producerResult struct{ perSecond, p50Ms, p99Ms float64 }

var producerSummary = regexp.MustCompile(`records sent, (\d+).* (\d+) ms 50th, .* (\d+) ms 99th`)

// produce runs kafka-producer-perf-test. args has properties of the producer, and then options.
func (c *kafkaComparison) produce(
	ctx context.Context, k *kafkaBroker, records int, args ...string,
) (producerResult, error) {
	k.records += records
	line, err := c.runJava(ctx, append([]string{
		"org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", k.address, "--topic", kafkaTopic,
		"--num-records", strconv.Itoa(records), "--payload-file", c.eventFile, "--command-property", "acks=all",
	}, args...)...)
	if err != nil {
		return producerResult{}, err
	}
	m := producerSummary.FindStringSubmatch(line)
	if m == nil {
		return producerResult{}, fmt.Errorf("the producer ended without a summary: %q", line)
	}
	return producerResult{perSecond: parseFloat(m[1]), p50Ms: parseFloat(m[2]), p99Ms: parseFloat(m[3])}, nil
}

// consume runs kafka-consumer-perf-test, which continues at the offsets that its last run committed.
func (c *kafkaComparison) consume(ctx context.Context, k *kafkaBroker, records int) error {
	line, err := c.runJava(ctx, "org.apache.kafka.tools.ConsumerPerformance", "--bootstrap-server", k.address,
		"--topic", kafkaTopic, "--group", "bench", "--num-records", strconv.Itoa(records))
	if err != nil {
		return err
	}
	const countColumn, speedColumn = 4, 9 // the speed leaves out the time to join the group
	columns := strings.Split(line, ", ")
	if len(columns) <= speedColumn || columns[countColumn] != strconv.Itoa(records) {
		return fmt.Errorf("the consumer did not get exactly %d records: %q", records, line)
	}
	k.add(consumeName+speedSuffix, parseFloat(columns[speedColumn]))
	return nil
}

// noteRounds lets the reader see the noise, and whether the warm-up was long enough.
func (c *kafkaComparison) noteRounds() {
	for _, name := range []string{produceName, produceLargeName, consumeName} {
		text := name + ", µs of CPU per record in each round:"
		for _, k := range []*kafkaBroker{c.queen, c.kafka} {
			text += "  " + k.name
			for _, seconds := range k.samples[name] {
				text += " " + bench.Number(seconds*1e6)
			}
		}
		c.report.notef("%s", text)
	}
}

func (c *kafkaComparison) rows() []row {
	perCPU := func(name, kafkaName string, target float64) row {
		r := row{Name: name, Runs: c.runs, Value: bench.Ratio(1, c.queen.mean(name)), Unit: "msg/CPU-s"}
		against := c.kafka.name
		if kafkaName != name {
			against += ": " + kafkaName
		}
		return r.atLeast(target, bench.Ratio(1, c.kafka.mean(kafkaName)), against)
	}
	plain := func(name, unit string) row {
		return row{Name: name, Value: c.queen.mean(name), Unit: unit}.compare(c.kafka.mean(name), c.kafka.name)
	}
	const noTarget = 0
	return []row{
		perCPU(produceName, produceName, 1),
		perCPU(produceLargeName, produceLargeName, 1),
		perCPU(httpPushName, produceName, noTarget),
		perCPU(consumeName, consumeName, noTarget),
		plain(produceName+speedSuffix, "msg/s"),
		plain(produceLargeName+speedSuffix, "msg/s"),
		plain(consumeName+speedSuffix, "msg/s"),
		plain(p50Name, "ms"),
		plain(p99Name, "ms"),
		plain(peakMemoryName, "MiB"),
		plain(diskName, "bytes/msg"),
	}
}
