// Command oldsarama drives an old release of Sarama. It is a module of its own, because the tests
// link the newest release.
//
//	oldsarama ADDRESS VERSION manage    TOPIC
//	oldsarama ADDRESS VERSION produce   TOPIC
//	oldsarama ADDRESS VERSION subscribe TOPIC COUNT
//
// VERSION is Sarama's setting Version. This release derives the version of each request from that
// setting, and ignores the versions that the broker offers.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/IBM/sarama"
)

const group = "billing"

func main() {
	addrs := []string{os.Args[1]}
	action := os.Args[3]
	topic := os.Args[4]

	config := sarama.NewConfig()
	config.ClientID = "old-sarama"
	config.Version = must(sarama.ParseKafkaVersion(os.Args[2]))

	switch action {
	case "manage":
		manage(addrs, config, topic)
	case "produce":
		produce(addrs, config, topic)
	case "subscribe":
		subscribe(addrs, config, topic, must(strconv.Atoi(os.Args[5])))
	default:
		log.Fatalf("unknown action %q", action)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// manage takes a topic through its life, as Terraform's provider does, and prints what it sees.
func manage(addrs []string, config *sarama.Config, topic string) {
	admin := must(sarama.NewClusterAdmin(addrs, config))
	describe := func() {
		detail := must(admin.ListTopics())[topic]
		configs := map[string]string{}
		for name, value := range detail.ConfigEntries {
			configs[name] = *value
		}
		fmt.Println(detail.NumPartitions, configs)
	}
	week := "604800000"
	codec := "lz4"

	check(admin.CreateTopic(topic, &sarama.TopicDetail{
		NumPartitions:     2,
		ReplicationFactor: 1,
		ConfigEntries:     map[string]*string{"retention.ms": &week, "segment.ms": &week},
	}, false))
	describe()

	configs := map[string]*string{"compression.type": &codec}
	fmt.Println(admin.AlterConfig(sarama.TopicResource, topic, configs, false))
	configs["retention.ms"] = &week
	check(admin.AlterConfig(sarama.TopicResource, topic, configs, false))
	check(admin.CreatePartitions(topic, 3, nil, false))
	describe()

	check(admin.DeleteTopic(topic))
	_, exists := must(admin.ListTopics())[topic]
	fmt.Println("exists:", exists)

	for name := range must(admin.ListConsumerGroups()) {
		state := must(admin.DescribeConsumerGroups([]string{name}))[0].State
		for topic, partitions := range must(admin.ListConsumerGroupOffsets(name, nil)).Blocks {
			fmt.Println(name, state, topic, partitions[0].Offset)
		}
		check(admin.DeleteConsumerGroup(name))
	}
	check(admin.Close())
}

// produce sends each line of the input as a value, with an idempotent producer.
func produce(addrs []string, config *sarama.Config, topic string) {
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Net.MaxOpenRequests = 1
	producer := must(sarama.NewSyncProducer(addrs, config))

	var messages []*sarama.ProducerMessage
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(input.Text())})
	}
	check(errors.Join(producer.SendMessages(messages), producer.Close()))
}

// subscribe joins the group, prints count values of a topic with one partition, commits and leaves.
func subscribe(addrs []string, config *sarama.Config, topic string, count int) {
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Return.Errors = true
	consumer := must(sarama.NewConsumerGroup(addrs, group, config))
	go func() { check(<-consumer.Errors()) }()

	check(consumer.Consume(context.Background(), []string{topic}, printer{count: count}))
	check(consumer.Close())
}

type printer struct{ count int }

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (p printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for range p.count {
		m, ok := <-claim.Messages()
		if !ok {
			return errors.New("the session has ended early")
		}
		fmt.Println(string(m.Value))
		session.MarkMessage(m, "")
	}
	return nil
}
