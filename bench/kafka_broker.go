package main

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli/bench"
)

const (
	kafkaTopic      = "events"
	kafkaPartitions = 10
)

// kafkaProperties configures a single node that, like Queen, calls fsync before it acknowledges.
// log.flush.interval.messages is the default of each topic's flush.messages.
const kafkaProperties = `process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
controller.listener.names=CONTROLLER
controller.quorum.voters=1@%[2]s
log.dirs=%[3]s
log.flush.interval.messages=1
offsets.topic.replication.factor=1
group.initial.rebalance.delay.ms=0
`

// kafkaJVMOptions are those of kafka-server-start.sh. The last option is added so that no compiler
// thread exits, which would hide its CPU time from compilerCPU.
const kafkaJVMOptions = "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 " +
	"-XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -XX:-UseDynamicNumberOfCompilerThreads"

// kafkaBroker is a process that serves Kafka's protocol: Queen, or Kafka itself.
type kafkaBroker struct {
	*bench.Process
	name    string
	address string
	dir     string
	records int                  // how many the topic should have
	samples map[string][]float64 // by the name of a row
}

func newKafkaBroker(name, address, dir string) *kafkaBroker {
	return &kafkaBroker{name: name, address: address, dir: dir, samples: map[string][]float64{}}
}

func (b *suite) javaArgs(args ...string) []string {
	common := []string{"-cp", filepath.Join(b.jars, "*"), "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	return slices.Concat(common, args)
}

// runJava runs a class of Kafka's jars, and returns the last line of its output.
func (b *suite) runJava(ctx context.Context, args ...string) (string, error) {
	var log bytes.Buffer
	cmd := exec.CommandContext(ctx, "java", b.javaArgs(args...)...)
	cmd.Stderr = &log
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %.1000s%.1000s", args[0], err, log.Bytes(), out)
	}
	out = bytes.TrimSpace(out)
	return string(out[bytes.LastIndexByte(out, '\n')+1:]), nil
}

// launchKafka starts Kafka with its files under dir. The caller must call Kill.
func (b *suite) launchKafka(ctx context.Context, dir string) (*kafkaBroker, error) {
	addresses, err := freeAddresses(2)
	if err != nil {
		return nil, err
	}
	k := newKafkaBroker("Kafka", addresses[0], filepath.Join(dir, "kafka"))
	file := filepath.Join(dir, "server.properties")
	if err := os.WriteFile(file, fmt.Appendf(nil, kafkaProperties, k.address, addresses[1], k.dir), 0o644); err != nil {
		return nil, err
	}
	_, err = b.runJava(ctx, "kafka.tools.StorageTool", "format", "--config", file, "--cluster-id", "bench")
	if err != nil {
		return nil, fmt.Errorf("%w (this needs Java 17 and `make bin/kafka/jars/ready`)", err)
	}
	java := bench.Build{
		Path:      "java",
		Args:      append(strings.Fields(kafkaJVMOptions), b.javaArgs("kafka.Kafka", file)...),
		Environ:   os.Environ(),
		MemoryMiB: memoryMiB,
	}
	k.Process, err = bench.Launch(java, k.dir, nil)
	return k, err
}

// startKafkaListener starts Queen with its files under dir. The caller must call Kill.
func startKafkaListener(ctx context.Context, bin bench.Build, dir string) (*kafkaBroker, error) {
	addresses, err := freeAddresses(1)
	if err != nil {
		return nil, err
	}
	k := newKafkaBroker("Queen", addresses[0], filepath.Join(dir, "queen"))
	_, port, _ := net.SplitHostPort(k.address) // the address is a listener's
	k.Process, err = bench.Start(ctx, bin, k.dir, bench.Settings{"QUEEN_KAFKA_PORT": port})
	return k, err
}

func (k *kafkaBroker) request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(k.address))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Request(ctx, req)
}

// createTopic waits until the broker serves, and creates kafkaTopic.
func (k *kafkaBroker) createTopic(ctx context.Context) error {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{
		{Topic: kafkaTopic, NumPartitions: kafkaPartitions, ReplicationFactor: 1},
	}
	var resp kmsg.Response
	err := k.Wait(ctx, "it answers CreateTopics", func() (bool, error) {
		var err error
		resp, err = k.request(ctx, req)
		return err == nil, nil
	})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)
}

// checkStored fails unless the end offsets of the topic add up to k.records.
func (k *kafkaBroker) checkStored(ctx context.Context) error {
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: kafkaTopic}}
	for i := range int32(kafkaPartitions) {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition = i
		p.Timestamp = -1 // the end
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}
	resp, err := k.request(ctx, req)
	if err != nil {
		return err
	}
	stored := 0
	for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, p := range t.Partitions {
			stored += int(p.Offset)
		}
	}
	if stored != k.records {
		return k.Errorf("the topic has %d records, but %d were sent", stored, k.records)
	}
	return nil
}

// measureCPU runs work, and adds the broker's CPU seconds per record to the samples of a row. The
// time includes what the broker does afterwards, such as compactions, but not JIT compilation.
func (k *kafkaBroker) measureCPU(ctx context.Context, name string, records int, work func() error) error {
	const interval = 500 * time.Millisecond
	used := func() time.Duration { return cpuNow(k.PID()).cpu - compilerCPU(k.PID()) }
	before := used()
	if err := work(); err != nil {
		return err
	}
	err := k.Wait(ctx, "it is idle", func() (bool, error) {
		start := used()
		err := bench.Sleep(ctx, interval)
		return used()-start < interval/10, err
	})
	k.add(name, (used()-before).Seconds()/float64(records))
	return err
}

func (k *kafkaBroker) add(name string, sample float64) {
	k.samples[name] = append(k.samples[name], sample)
}

func (k *kafkaBroker) mean(name string) (mean float64) {
	for _, sample := range k.samples[name] {
		mean += sample / float64(len(k.samples[name]))
	}
	return mean
}
