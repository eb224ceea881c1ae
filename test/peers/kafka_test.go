package peers

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/IBM/sarama"

	"queen/bench"
	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

const (
	peerName = "Kafka and Iceberg's connector"
	jars     = "../../bin/peers/"

	// The heaps and the first line of options are those of Kafka's start scripts. The next option
	// keeps compiler threads from exiting, so that measure can subtract their time.
	brokerHeap = " -Xms1G -Xmx1G"
	workerHeap = " -Xms256M -Xmx2G"
	jvmOptions = "-XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:MaxInlineLevel=15 " +
		"-XX:-UseDynamicNumberOfCompilerThreads -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp " + jars + "kafka/*"
)

// kafka is a broker and a standalone worker of Kafka Connect. Both serve all runs, to stay warm.
type kafka struct {
	broker, worker  *harness.Process
	addr, workerURL string
	admin           sarama.ClusterAdmin
	producer        sarama.SyncProducer
	records         int // in each topic, once it is full
	connectors      int // created so far
	topics          int // created so far by jobs
}

func startKafka(t *testing.T) *kafka {
	broker, addr := harness.StartKafka(t, strings.Fields(jvmOptions+brokerHeap))
	k := &kafka{broker: broker, addr: addr, workerURL: "http://" + freeport.Address(t)}

	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	var err error
	k.admin, err = sarama.NewClusterAdmin([]string{addr}, config)
	check(t, err)
	t.Cleanup(func() { k.admin.Close() })
	k.createTopic(t, queue, partitions)

	k.producer, err = sarama.NewSyncProducer([]string{addr}, config)
	check(t, err)
	t.Cleanup(func() { k.producer.Close() })

	file := filepath.Join(t.TempDir(), "worker.properties")
	settings := expand(t, "worker.properties", map[string]any{"kafka": addr, "worker": k.workerURL, "dir": t.TempDir()})
	check(t, os.WriteFile(file, settings, 0o600))
	args := append(strings.Fields(jvmOptions+workerHeap), "org.apache.kafka.connect.cli.ConnectStandalone", file)
	k.worker = harness.Start(t, exec.Command("java", args...))
	harness.Eventually(t, timeLimit, func() (bool, string) {
		_, err := bench.Request(t.Context(), http.MethodGet, k.workerURL+"/health", nil)
		return err == nil, fmt.Sprint(err)
	})
	return k
}

func (k *kafka) createTopic(t *testing.T, name string, partitions int32) {
	check(t, k.admin.CreateTopic(name, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1}, false))
}

func (k *kafka) produce(t *testing.T, items []harness.Item) {
	var messages []*sarama.ProducerMessage
	for _, item := range items {
		messages = append(messages, &sarama.ProducerMessage{
			Topic:     item.Queue,
			Partition: int32(number(item.Partition)),
			Value:     sarama.StringEncoder(item.Payload),
		})
	}
	check(t, k.producer.SendMessages(messages))
	k.records += len(items)
}

func (k *kafka) backfill(t *testing.T, store *harness.Gateway) sample {
	return k.mirror(t, store, queue, measure)
}

// mirror mirrors a topic with a new connector, whose consumer group starts at the first record.
func (k *kafka) mirror(
	t *testing.T, store *harness.Gateway, topic string,
	measure func(*testing.T, []*harness.Process, func() bool) sample,
) sample {
	k.connectors++
	url := fmt.Sprint(k.workerURL, "/connectors/run-", k.connectors)
	control := fmt.Sprint("control-", k.connectors)
	k.createTopic(t, control, 1)
	syscall.Sync()

	_, err := bench.Request(t.Context(), http.MethodPut, url+"/config", expand(t, "connector.json", map[string]any{
		"tasks":     min(runtime.NumCPU(), 4), // Queen's default fetch concurrency
		"topic":     topic,
		"control":   control,
		"interval":  commitInterval.Milliseconds(),
		"dir":       t.TempDir(),
		"store":     store.URL,
		"accessKey": harness.AccessKey,
		"secretKey": harness.SecretKey,
	}))
	check(t, err)

	s := measure(t, []*harness.Process{k.broker, k.worker}, func() bool {
		// Either event would make the connector look slower than it is.
		if k.worker.Count("Task is being killed")+k.worker.Count("Commit timeout reached") > 0 {
			t.Fatal("a task of the connector has failed or missed a commit: see the worker's log below")
		}
		return tableRecords(store, "shop/"+queue) >= k.records
	})

	_, err = bench.Request(t.Context(), http.MethodDelete, url, nil)
	check(t, err)
	return s
}

// expand returns the content of a file, with a value in place of each ${name}.
func expand(t *testing.T, file string, values map[string]any) []byte {
	text, err := os.ReadFile(file)
	check(t, err)
	return []byte(os.Expand(string(text), func(name string) string { return fmt.Sprint(values[name]) }))
}

// jarVersion returns the version of the installed jar whose path starts with prefix.
func jarVersion(t *testing.T, prefix string) string {
	files, _ := filepath.Glob(jars + prefix + "*.jar")
	if len(files) != 1 {
		t.Fatalf("%s matches %q, want one jar", prefix, files)
	}
	return strings.TrimSuffix(strings.TrimPrefix(files[0], jars+prefix), ".jar")
}
