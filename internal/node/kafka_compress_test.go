package node

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// batchCodec returns the codec of a partition's batch.
func batchCodec(t *testing.T, p kmsg.FetchResponseTopicPartition) string {
	t.Helper()
	var batch kmsg.RecordBatch
	if err := batch.ReadFrom(p.RecordBatches); err != nil {
		t.Fatal(err)
	}
	return []string{"none", "gzip", "snappy", "lz4", "zstd"}[batch.Attributes]
}

// expectFetched checks the codec and the values that a fetch of one partition returns.
func (c *rawClient) expectFetched(what string, request *kmsg.FetchRequest, codec string, values ...string) {
	c.t.Helper()
	response := c.roundTrip(request).(*kmsg.FetchResponse)
	c.expect(what+": codec", batchCodec(c.t, response.Topics[0].Partitions[0]), codec)
	c.expect(what+": values", fetchOutcome(response), strings.Join(values, " "))
}

func TestKafkaFetchUsesTheCodecOfTheTopic(t *testing.T) {
	t.Parallel()
	_, c := openKafka(t)
	values := []string{jsonString(1000), jsonString(1001), jsonString(300_000)}
	c.expect("produce", c.produce("orders", compressBatch(t, plainBatch(values...), kafkaCodecs["lz4"])), "offset 0")
	c.expect("the default", c.configs("orders", "compression.type"), "compression.type=producer")
	c.expectFetched("the default", fetchRequest("orders", 0, 0, 0), "none", values...)

	for _, tc := range []struct {
		config  string
		version int16
		want    string
	}{
		{"gzip", 4, "gzip"}, {"snappy", 4, "snappy"}, {"lz4", 4, "lz4"}, {"zstd", 10, "zstd"},
		{"zstd", 9, "none"}, {"producer", 12, "none"}, {"uncompressed", 12, "none"},
	} {
		what := fmt.Sprint(tc.config, " in version ", tc.version)
		c.expect(what, c.alter("orders", "compression.type="+tc.config), "ok")
		request := fetchRequest("orders", 0, 0, 0)
		request.Version = tc.version
		c.expectFetched(what, request, tc.want, values...)

		request.Topics[0].Partitions[0].PartitionMaxBytes = 2500
		c.expectFetched(what+", with a limit for the partition", request, tc.want, values[:2]...)
		request.MaxBytes = 1
		c.expectFetched(what+", with a limit for the response", request, tc.want, values[0])
	}
}

func TestKafkaFetchDoesNotInflateRandomRecords(t *testing.T) {
	t.Parallel()
	_, c := openKafka(t)
	value := make([]byte, 5000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	c.expect("produce", c.produce("orders", plainBatch(string(value))), "offset 0")
	for codec := range kafkaCodecs {
		c.expect(codec, c.alter("orders", "compression.type="+codec), "ok")
		c.expectFetched(codec, fetchRequest("orders", 0, 0, 0), "none", string(value))
	}
}

func TestKafkaFetchMixesCodecsInOneResponse(t *testing.T) {
	t.Parallel()
	_, c := openKafka(t)
	request := fetchRequest("missing", 0, 0, 0)
	for codec := range kafkaCodecs {
		c.expect("create", c.create(newTopic(codec, 1, "compression.type="+codec)), "ok")
		c.expect("produce", c.produce(codec, plainBatch(strings.Repeat(codec, 500))), "offset 0")
		request.Topics = append(request.Topics, fetchRequest(codec, 0, 0, 0).Topics...)
	}

	for _, topic := range c.roundTrip(request).(*kmsg.FetchResponse).Topics[1:] {
		c.expect("codec", batchCodec(t, topic.Partitions[0]), topic.Topic)
		c.expect("values", fetchOutcome(&kmsg.FetchResponse{Topics: []kmsg.FetchResponseTopic{topic}}),
			strings.Repeat(topic.Topic, 500))
	}
}
