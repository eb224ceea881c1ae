package node

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const (
	tiered        = "remote.storage.enable=true"
	oneDay        = "retention.ms=86400000"
	oneYear       = "retention.ms=31536000000"
	oneLocalHour  = "local.retention.ms=3600000"
	invalidConfig = "INVALID_CONFIG"
)

// tieredFixture has a sink that mirrors each queue whose name begins with "orders".
type tieredFixture struct {
	*rawClient
	broker *healthFixture
}

func newTieredFixture(t *testing.T, settings ...string) *tieredFixture {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink(append(settings, "QUEEN_S3_QUEUES=orders*", kafkaOn)...)...)
	return &tieredFixture{rawClient: dialKafka(t, f.node), broker: f}
}

func queueConfigOf(t *testing.T, n *Node, queue string) (q *state.QueueConfig) {
	t.Helper()
	must(t, n.broker.State().Read(func(rd *state.Reader) error {
		q, _ = rd.Queue(record.DefaultTenant, queue)
		return nil
	}))
	return q
}

// tiersOf returns the history and the retention of a queue, as in "365 d 3600 s 0 B".
func tiersOf(t *testing.T, n *Node, queue string) string {
	t.Helper()
	q := queueConfigOf(t, n, queue)
	if q == nil {
		return "no queue"
	}
	return fmt.Sprintf("%d d %s", q.Int(command.OptSinkHistoryDays), limitsOf(t, n, queue))
}

// check expects the options of "orders", and the configs that override a default.
func (f *tieredFixture) check(what, result, tiers string, configs ...string) {
	f.t.Helper()
	f.expect(what, result, "ok")
	f.expect("the options after "+what, tiersOf(f.t, f.broker.node, "orders"), tiers)
	f.expect("the configs after "+what, f.configs("orders"), strings.Join(slices.Sorted(slices.Values(configs)), " "))
}

// overHTTP changes the options of "orders". Its result is "ok".
func (f *tieredFixture) overHTTP(options string) string {
	f.t.Helper()
	f.broker.configure(200, "orders", options)
	return "ok"
}

// describeAll returns all configs of a topic, with the defaults, in the form name=value.
func (c *rawClient) describeAll(topic string) (configs []string) {
	c.t.Helper()
	response := c.roundTrip(&kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic},
	}})
	for _, config := range response.(*kmsg.DescribeConfigsResponse).Resources[0].Configs {
		configs = append(configs, config.Name+"="+*config.Value)
	}
	return configs
}

// expectRefusal sends a request that creates a topic or changes its configs, first only to validate it.
func (c *rawClient) expectRefusal(request kmsg.Request, code, reason string) {
	c.t.Helper()
	for _, validates := range []bool{true, false} {
		var got int16
		var text *string
		switch request := request.(type) {
		case *kmsg.CreateTopicsRequest:
			request.ValidateOnly = validates
			topic := c.roundTrip(request).(*kmsg.CreateTopicsResponse).Topics[0]
			got, text = topic.ErrorCode, topic.ErrorMessage
		case *kmsg.AlterConfigsRequest:
			request.ValidateOnly = validates
			resource := c.roundTrip(request).(*kmsg.AlterConfigsResponse).Resources[0]
			got, text = resource.ErrorCode, resource.ErrorMessage
		case *kmsg.IncrementalAlterConfigsRequest:
			request.ValidateOnly = validates
			resource := c.roundTrip(request).(*kmsg.IncrementalAlterConfigsResponse).Resources[0]
			got, text = resource.ErrorCode, resource.ErrorMessage
		}

		c.expect(fmt.Sprintf("the refusal with %q (validate only: %t)", reason, validates), outcome(got, "ok"), code)
		if text != nil && !strings.Contains(*text, reason) {
			c.t.Errorf("no %q in %q", reason, *text)
		}
	}
}

// reconcile changes a topic as Strimzi does. It sets the wanted configs that differ, and deletes the others.
func (c *rawClient) reconcile(topic string, wanted ...string) *kmsg.IncrementalAlterConfigsRequest {
	c.t.Helper()
	current := c.describeAll(topic)
	operations := slices.DeleteFunc(slices.Clone(wanted), func(w string) bool { return slices.Contains(current, w) })
	for _, config := range strings.Fields(c.configs(topic)) {
		name, _, _ := strings.Cut(config, "=")
		if !slices.ContainsFunc(wanted, func(w string) bool { return strings.HasPrefix(w, name+"=") }) {
			operations = append(operations, name)
		}
	}
	return alterRequest(topic, operations...)
}

func TestKafkaTieredConfigsSetTheHistoryAndTheRetention(t *testing.T) {
	f := newTieredFixture(t)
	validation := createRequest(newTopic("orders", 2, tiered, oneYear, oneLocalHour))
	validation.ValidateOnly = true
	code := f.roundTrip(validation).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode
	f.expect("validate", outcome(code, tiersOf(t, f.broker.node, "orders")), "no queue")

	f.check("create", f.create(validation.Topics[0]), "365 d 3600 s 0 B", tiered, oneYear, oneLocalHour)
	const size = "local.retention.bytes=1000"
	f.check("a size", f.alter("orders", size), "365 d 3600 s 2000 B", tiered, oneYear, oneLocalHour, size)
	f.check("more partitions", f.grow("orders", 3), "365 d 3600 s 3000 B", tiered, oneYear, oneLocalHour, size)

	follow := []string{"remote.storage.enable=TRUE", oneDay, "retention.bytes=-1", "local.retention.ms=-2",
		"local.retention.bytes=-2", "remote.log.copy.disable=false"}
	f.check("-2", f.alter("orders", follow...), "1 d 86400 s 0 B", follow...)
	longest := []string{tiered, "retention.ms=-1", "local.retention.ms=1500"}
	f.check("-1", alterOutcome(f.roundTrip(f.reconcile("orders", longest...))), "10000 d 2 s 0 B", longest...)
	f.check("no length", f.alter("orders", "retention.ms", "local.retention.ms"), "10000 d 0 s 0 B", tiered)
}

func TestKafkaTieredTopicGetsTheDefaultRetentionInWholeDays(t *testing.T) {
	f := newTieredFixture(t, "QUEEN_DEFAULT_RETENTION_SECONDS=90000", "QUEEN_DEFAULT_RETENTION_BYTES=2000000000")
	f.check("create", f.create(newTopic("orders", 2, tiered)), "2 d 172800 s 2000000000 B", tiered)
	f.expect("the defaults",
		f.configs("orders", "retention.ms", "retention.bytes", "local.retention.ms", "local.retention.bytes"),
		"local.retention.bytes=1000000000 local.retention.ms=-2 retention.bytes=-1 retention.ms=172800000")
	f.check("no size", f.alter("orders", "retention.bytes=-1"), "2 d 172800 s 0 B", tiered, "retention.bytes=-1")
}

func TestKafkaConsumerReadsWhatLocalRetentionHasRemoved(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := &historyFixture{healthFixture: newHealthFixture(t)}
	f.start()
	c := f.client()
	c.expect("create", c.create(newTopic("orders", 1, tiered, oneDay, "local.retention.bytes=1")), "ok")
	f.windows("1 2", "3")
	waitUntil(t, "retention has run", func() bool { return f.fetchOverHTTP(2, false).LogStartOffset == 2 })
	f.expectAll("0=1 1=2 2=3")
}

func TestKafkaDescribesAHistoryThatWasSetOverHTTP(t *testing.T) {
	f := newTieredFixture(t)
	for _, step := range []struct {
		options, tiers string
		configs        []string
	}{
		{`"sinkHistoryDays":365,"retentionEnabled":true,"retentionSeconds":3600`, "365 d 3600 s 0 B",
			[]string{tiered, oneYear, oneLocalHour}},
		{`"sinkHistoryDays":1,"retentionEnabled":true,"retentionSeconds":100000`, "1 d 100000 s 0 B",
			[]string{tiered, "retention.ms=100000000"}},
		{`"sinkHistoryDays":1,"retentionEnabled":true,"retentionBytes":500`, "1 d 0 s 500 B",
			[]string{tiered, "local.retention.bytes=500"}},
		{`"sinkHistoryDays":1,"maxWaitTimeSeconds":3600`, "1 d 3600 s 0 B", []string{tiered, oneDay, oneLocalHour}},
	} {
		f.deleteTopics("orders")
		f.check(step.options, f.overHTTP(step.options), step.tiers, step.configs...)

		all := f.describeAll("orders")
		f.check("writing the overrides back", f.alter("orders", step.configs...), step.tiers, step.configs...)
		f.check("writing all back", f.alter("orders", all...), step.tiers, all...)
	}
}

// A client that sees retention.ms=-1 expects that a shorter local retention loses nothing.
func TestKafkaLocalRetentionDoesNotShortenWhatCanBeRead(t *testing.T) {
	f := newTieredFixture(t)
	f.check("HTTP", f.overHTTP(`"sinkHistoryDays":30`), "30 d 0 s 0 B", tiered)
	f.check("an hour", f.alter("orders", oneLocalHour), "10000 d 3600 s 0 B", tiered, oneLocalHour)
}

func TestKafkaMorePartitionsKeepTheLengthOfTheHistory(t *testing.T) {
	f := newTieredFixture(t, "QUEEN_DEFAULT_RETENTION_BYTES=1000000000")
	f.mustCreate("orders", 2)
	f.overHTTP(`"sinkHistoryDays":30`)
	f.check("more partitions", f.grow("orders", 4), "30 d 0 s 1000000000 B", tiered)
}

func TestKafkaConfigsThatWereStoredEarlierNeverTakeEffect(t *testing.T) {
	f := newTieredFixture(t)
	idle := []string{oneDay, "remote.storage.enable=false", "local.retention.ms=1000", "local.retention.bytes=1",
		"remote.log.copy.disable=true"}
	const off, on = "0 d 86400 s 0 B", "1 d 86400 s 0 B"
	create := func() {
		t.Helper()
		f.deleteTopics("orders")
		f.check("create", f.create(newTopic("orders", 1, idle...)), off, idle...)
	}

	create()
	f.check("Kafka turns it on", f.alter("orders", tiered), on, tiered, oneDay)
	create()
	f.check("a repeated value", f.alter("orders", "local.retention.ms=1000", tiered), "1 d 1 s 0 B",
		tiered, oneDay, "local.retention.ms=1000")

	create()
	actual := []string{tiered, "local.retention.ms=86400000", "local.retention.bytes=-1"}
	f.check("HTTP turns it on", f.overHTTP(`"sinkHistoryDays":1`), on, append(actual, oneDay)...)
	f.check("a longer history", f.alter("orders", oneYear), "365 d 86400 s 0 B", append(actual, oneYear)...)

	f.overHTTP(`"sinkHistoryDays":null`)
	f.check("HTTP turns it off", f.alter("orders", "local.retention.ms", "local.retention.bytes"), off, oneDay)
}

func TestKafkaCannotTurnTheHistoryOff(t *testing.T) {
	f := newTieredFixture(t)
	f.overHTTP(`"sinkHistoryDays":365,"retentionEnabled":true,"retentionSeconds":3600`)
	for _, request := range []kmsg.Request{
		alterRequest("orders", "remote.storage.enable=false"),
		alterRequest("orders", "remote.storage.enable=false", "remote.log.delete.on.disable=true"),
		createRequest(newTopic("orders", 1, "remote.storage.enable=false")),
		f.reconcile("orders", "segment.bytes=1048576"),
		// MirrorMaker deletes each config that has its default in the source.
		alterRequest("orders", oneDay, "remote.storage.enable", "local.retention.ms", "local.retention.bytes"),
	} {
		f.expectRefusal(request, invalidConfig, "`queen queue configure orders sinkHistoryDays=`")
	}
	f.check("create", f.create(newTopic("orders", 1)), "365 d 3600 s 0 B", tiered, oneYear, oneLocalHour)
}

func TestKafkaRefusesATieredRetentionThatItCannotKeep(t *testing.T) {
	f := newTieredFixture(t)
	f.mustCreate("orders.plain", 1)
	f.check("create", f.create(newTopic("orders", 1, tiered, oneDay)), "1 d 86400 s 0 B", tiered, oneDay)
	for config, reason := range map[string]string{
		"retention.ms=0":                   "whole days, such as 86400000,",
		"retention.ms=1000":                "whole days, such as 86400000,",
		"retention.ms=86400001":            "whole days, such as 172800000,",
		"retention.ms=864086400000":        "whole days, such as 864000000000,",
		"retention.ms=9223372036854775807": "whole days, such as 864000000000,",
		"retention.bytes=0":                "no limit by size",
		"retention.bytes=1000000":          "no limit by size",
		"remote.log.copy.disable=true":     "needs every record",
		"local.retention.ms=86400001":      "from 0 to retention.ms=86400000",
		"local.retention.ms=-1":            "from 0 to retention.ms=86400000",
		"cleanup.policy=compact":           "must be delete",
		"cleanup.policy=compact,delete":    "must be delete",
	} {
		f.expectRefusal(createRequest(newTopic("orders.new", 1, tiered, oneDay, config)), invalidConfig, reason)
		f.expectRefusal(alterRequest("orders.plain", tiered, oneDay, config), invalidConfig, reason)
		f.expectRefusal(alterRequest("orders", config), invalidConfig, reason)
	}
	f.check("the refusals", "ok", "1 d 86400 s 0 B", tiered, oneDay)
	f.expect("the other topics", f.topics()+f.configs("orders.plain"), "orders.plain:1 orders:1")
}

func TestKafkaHistoryHasTheConflictsOfTheOption(t *testing.T) {
	f := newTieredFixture(t)
	for option, reason := range map[string]string{
		`"encryptionEnabled":true`: "excludes encryptionEnabled=true",
		`"sinkEnabled":false`:      "needs a sink that mirrors the queue",
		`"sinkTableDays":364`:      "may not exceed sinkTableDays=364",
	} {
		topic := "orders." + strings.Split(option, `"`)[1]
		f.broker.configure(200, topic, option)
		f.expectRefusal(createRequest(newTopic(topic, 1, tiered, oneYear)), invalidConfig, reason)
		f.expectRefusal(alterRequest(topic, tiered, oneYear), invalidConfig, reason)
		f.expect("the options", tiersOf(t, f.broker.node, topic), "0 d 0 s 0 B")
	}

	unmirrored := newTopic("other", 1, tiered, oneDay)
	f.expectRefusal(createRequest(unmirrored), invalidConfig, "set sinkEnabled=true")
	f.broker.configure(200, "other", `"sinkEnabled":true`)
	f.expect("the advice", f.create(unmirrored)+" "+tiersOf(t, f.broker.node, "other"), "ok 1 d 86400 s 0 B")
}

func TestKafkaCompactedTopicKeepsAHistoryThatWasSetOverHTTP(t *testing.T) {
	f := newTieredFixture(t)
	f.expect("create",
		f.create(newTopic("orders", 1, "cleanup.policy=compact", "retention.ms=1", "local.retention.ms=1")), "ok")
	f.overHTTP(`"sinkEnabled":true,"sinkHistoryDays":30`)
	f.expectRefusal(alterRequest("orders", oneDay), invalidConfig, "must be delete")
	f.check("another config", f.alter("orders", "flush.ms=1"), "30 d 0 s 0 B",
		tiered, "cleanup.policy=compact", "retention.ms=-1", "local.retention.ms=-1", "flush.ms=1")
	f.check("delete", f.alter("orders", "cleanup.policy+=delete", "flush.ms"), "30 d 0 s 0 B",
		tiered, "cleanup.policy=compact,delete", "retention.ms=-1", "local.retention.ms=-1")
	f.check("a retention", f.alter("orders", oneDay, oneLocalHour), "1 d 3600 s 0 B",
		tiered, "cleanup.policy=compact,delete", oneDay, oneLocalHour)
	f.expectRefusal(alterRequest("orders", "cleanup.policy=compact"), invalidConfig, "must be delete")
}

func TestKafkaHistoryNeedsAnAdministrator(t *testing.T) {
	t.Parallel()
	n, _, _ := openCatalog(t, kafkaOn)
	admin := loginKafka(t, n, roleToken(t, "admin"))
	c := loginKafka(t, n, roleToken(t, "read-write"))
	const reason = "needs admin access"
	c.expectRefusal(createRequest(newTopic("new", 1, tiered)), topicDenied, reason)
	c.expectRefusal(alterRequest("orders", tiered), topicDenied, reason)

	admin.expect("turn it on", admin.alter("orders", tiered, oneYear), "ok")
	for _, operation := range []string{oneDay, "retention.ms=-1", "retention.ms"} {
		c.expectRefusal(alterRequest("orders", operation), topicDenied, reason)
	}
	c.expect("write back", c.alter("orders", append(c.describeAll("orders"), oneLocalHour)...), "ok")
	c.expect("the options", tiersOf(t, n, "orders")+", "+tiersOf(t, n, "new"), "365 d 3600 s 0 B, no queue")
}

func TestKafkaTenantGetsNoHistory(t *testing.T) {
	t.Parallel()
	f, _ := openAllPorts(t, kafkaOn)
	key, _ := f.Provision("acme")
	c := loginKafka(t, f.node, key)
	c.expectRefusal(createRequest(newTopic("orders", 1, tiered)), invalidConfig, "only for the default tenant")
	c.expect("topics", c.topics(), "")
}

func TestKafkaConfigsAgreeWithTheOptionsAfterAnyChanges(t *testing.T) {
	rounds.Slow(t)
	f := newTieredFixture(t, "QUEEN_DEFAULT_RETENTION_SECONDS=90000", "QUEEN_DEFAULT_RETENTION_BYTES=2000000000")
	f.mustCreate("orders", 2)
	options := []string{`"sinkHistoryDays":null`, `"sinkHistoryDays":1`, `"sinkHistoryDays":10000`,
		`"retentionEnabled":true`, `"retentionEnabled":false`, `"retentionSeconds":0`, `"retentionSeconds":60`,
		`"retentionSeconds":100000`, `"retentionBytes":0`, `"retentionBytes":500`}
	operations := []string{tiered, "remote.storage.enable", oneDay, oneYear, "retention.ms", "retention.ms=-1",
		"retention.ms=1500", oneLocalHour, "local.retention.ms", "local.retention.ms=-1", "local.retention.ms=-2",
		"retention.bytes", "retention.bytes=-1", "retention.bytes=7", "local.retention.bytes",
		"local.retention.bytes=-2", "local.retention.bytes=9"}
	number := func(name string) int64 {
		n, err := strconv.ParseInt(strings.TrimPrefix(f.configs("orders", name), name+"="), 10, 64)
		must(t, err)
		return n
	}

	random := rand.New(rand.NewPCG(1, 2))
	for step := 0; step < 600 && !t.Failed(); step++ {
		before := tiersOf(t, f.broker.node, "orders")
		change := operations[random.IntN(len(operations))]
		switch kind := random.IntN(10); {
		case kind < 3:
			change = options[random.IntN(len(options))]
			f.overHTTP(change)
		case kind == 3:
			change = "writing back"
			f.expect(change, f.alter("orders", f.describeAll("orders")...), "ok")
			f.expect(change, tiersOf(t, f.broker.node, "orders"), before)
		case f.alter("orders", change) != "ok":
			f.expect("the refused "+change, tiersOf(t, f.broker.node, "orders"), before)
		case strings.Contains(change, "=") && !slices.Contains(f.describeAll("orders"), change):
			t.Errorf("%s does not read back", change)
		}

		// This is how Kafka reads the configs.
		q := queueConfigOf(t, f.broker.node, "orders")
		isTiered := slices.Contains(f.describeAll("orders"), tiered)
		onDisk := func(name string) int64 {
			if local := number("local." + name); isTiered && local != -2 {
				return max(local, 0)
			}
			return max(number(name), 0)
		}
		disk := state.Limits{Seconds: (onDisk("retention.ms") + 999) / 1000, Bytes: 2 * onDisk("retention.bytes")}
		readable := max(q.Int(command.OptSinkHistoryDays)*86400, disk.Seconds)
		if disk.Seconds == 0 {
			readable = 0
		}
		total := (max(number("retention.ms"), 0) + 999) / 1000
		isLongest := total == 0 && q.Int(command.OptSinkHistoryDays) == state.MaxHistoryDays
		if isTiered != q.HasHistory() || disk != q.Limits() || (total != readable && !isLongest) {
			t.Errorf("step %d, %s: the options %s are described as %v", step, change,
				tiersOf(t, f.broker.node, "orders"), f.describeAll("orders"))
		}
	}
}
