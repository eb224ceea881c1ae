package node

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const noAutoCreate = "QUEEN_AUTO_CREATE_QUEUES=false"

// autoCreateConfig returns the broker's config auto.create.topics.enable.
func (c *rawClient) autoCreateConfig() string {
	c.t.Helper()
	resource := kmsg.DescribeConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceTypeBroker,
		ConfigNames:  []string{"auto.create.topics.enable"},
	}
	request := &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{resource}}
	return *c.roundTrip(request).(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0].Value
}

func TestKafkaCreatesTopicsOnlyOnRequestIfAutoCreateIsOff(t *testing.T) {
	t.Parallel()
	const unknown = "UNKNOWN_TOPIC_OR_PARTITION"
	n, _ := openNode(t, t.TempDir(), kafkaOn, noAutoCreate)
	c := dialKafka(t, n)
	c.expect("the config", c.autoCreateConfig(), "false")
	c.expect("metadata", c.partitions("orders", true), unknown)
	old := &kmsg.MetadataRequest{Version: 3, Topics: []kmsg.MetadataRequestTopic{{Topic: new("orders")}}}
	c.expect("metadata 3", outcome(c.roundTrip(old).(*kmsg.MetadataResponse).Topics[0].ErrorCode, ""), unknown)
	c.expect("produce", c.produce("orders", plainBatch("1")), unknown)
	c.expect("topics", c.topics(), "")

	c.mustCreate("orders", 2)
	both := produceRequest("ordres", 0, encodeBatch(plainBatch("1")))
	both.Topics = append(both.Topics, produceRequest("orders", 0, encodeBatch(plainBatch("2"))).Topics...)
	topics := c.roundTrip(both).(*kmsg.ProduceResponse).Topics
	c.expect("the typo", outcome(topics[0].Partitions[0].ErrorCode, ""), unknown)
	c.expect("the other topic", outcome(topics[1].Partitions[0].ErrorCode, topics[1].Partitions[0].BaseOffset), "0")
	c.expect("topics", c.topics(), "orders:2")

	deleteQueue(t, n, "orders")
	c.expect("a stale producer", c.partitions("orders", true)+" "+c.produce("orders", plainBatch("3")),
		unknown+" "+unknown)
	c.expect("topics", c.topics(), "")
}

func TestKafkaShowsThatAutoCreateIsOnByDefault(t *testing.T) {
	t.Parallel()
	n, _ := openNode(t, t.TempDir(), kafkaOn)
	c := dialKafka(t, n)
	c.expect("the config", c.autoCreateConfig(), "true")
}

func TestTenantCreatesItsQueuesItselfIfAutoCreateIsOff(t *testing.T) {
	t.Parallel()
	f := openProxy(t, t.TempDir(), noAutoCreate)
	key, _ := f.Provision("acme")
	const push = `{"items":[{"queue":"orders","payload":1}]}`
	f.WithKey(key, "POST", "/api/v1/push", push).Expect("404 not_found", "queen queue create orders")
	f.WithKey(key, "POST", "/api/v1/configure", `{"queue":"orders"}`).Expect("200")
	f.WithKey(key, "POST", "/api/v1/push", push).Expect("201")
	identity{url: f.node.URL()}.expect(t, 404, "POST", "/api/v1/push", push) // the default tenant
}
