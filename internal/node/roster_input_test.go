package node

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// In these tests, the bucket or a consumer supplies what a node must not trust.

// addGroups stores an offset for each of n groups, faster than commits would. It returns the
// groups' names.
func (f *historyFixture) addGroups(queue, prefix string, n int) (groups []string) {
	f.t.Helper()
	var id record.QueueID
	must(f.t, f.node.broker.State().Read(func(rd *state.Reader) error {
		q, _ := rd.Queue(record.DefaultTenant, queue)
		id = q.ID
		return nil
	}))

	var ops []kv.Op
	for i := range n {
		s := kafkastore.Subscription{Queue: id, Group: fmt.Sprint(prefix, i)}
		groups = append(groups, s.Group)
		ops = append(ops, kv.Op{
			Kind: kv.Put, NS: kafkastore.Namespace, Key: s.At(0).Key(), Value: []byte(`{"offset":0}`), Forever: true,
		})
	}
	for batch := range slices.Chunk(ops, kv.MaxOps) {
		body := command.KV{Tenant: record.DefaultTenant, Ops: batch}
		_, err := f.node.broker.Propose(f.t.Context(), command.KindKV, body.Append(nil))
		must(f.t, err)
	}
	return groups
}

// firstPartition limits an OffsetFetch, as a consumer does. Without topics, the request visits every group, and the
// race detector makes that too slow for kafkaTimeout on a busy machine.
func firstPartition(topic string) kmsg.OffsetFetchRequestTopic {
	return kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: []int32{0}}
}

// awaitInRoster waits until the node itself has added a queue to the roster. A large roster takes so long
// to write that a call of Sync would overlap with the node's own write, and the older one could end last.
func (f *historyFixture) awaitInRoster(queue string) {
	f.t.Helper()
	waitUntil(f.t, "the roster lists "+queue, func() bool { return strings.Contains(f.roster(), `"`+queue+`":`) })
}

func TestRosterIsRepairedIfAnOlderWriteEndsLast(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("1")

	older, repair := make(chan struct{}), make(chan struct{})
	before := len(f.store.Requests())
	f.store.Script(fakes3.Rule{Op: "put", Key: rosterKey, Times: 1, Hold: older})
	f.configure(200, "clicks", `"sinkEnabled":true,"sinkHistoryDays":1`)
	waitUntil(t, "the node's write hangs", func() bool {
		return slices.ContainsFunc(f.store.Requests()[before:], func(r fakes3.Request) bool {
			return r.Op == "put" && r.Key == rosterKey && r.Executed.IsZero()
		})
	})
	f.configure(200, "later", `"sinkEnabled":true,"sinkHistoryDays":1`)
	must(t, f.node.roster.Sync(t.Context()))
	f.awaitInRoster("later")

	f.store.Script(fakes3.Rule{Op: "put", Key: rosterKey, Times: 1, Hold: repair})
	close(older)
	waitUntil(t, "the older write has ended", func() bool { return !strings.Contains(f.roster(), `"later":`) })
	close(repair)
	f.awaitInRoster("later")
}

func TestGroupsWithCommasDoNotStopTheRoster(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t, waitOn)
	f.windows("1")
	groups := f.addGroups("orders", strings.Repeat(",", 250), 8500)
	f.configure(200, "clicks", `"sinkEnabled":true,"sinkHistoryDays":1`)
	f.awaitInRoster("clicks")
	closeNode(t, f.node)

	f.startEmpty()
	f.expectDetail("unconfirmed []", "2 queue(s) came back")
	f.client().expect("offset", f.client().committed(groups[8499], firstPartition("orders")), "orders/0:0")
}

func TestStatusNamesTheQueueWhoseGroupsDoNotFitIntoTheRoster(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t, waitOn)
	f.configure(200, "clicks", `"sinkEnabled":true,"sinkHistoryDays":1`)
	pushOverHTTP(t, f.node, "clicks", "0", "1")
	f.awaitComplete("clicks")
	f.windows("1")
	long := strings.Repeat("<", 249) // takes 1.5 KB in JSON
	// These are only a few groups too many, because the deletion of each group waits for two fsyncs.
	large, small := f.addGroups("orders", long+"a", 19_000), f.addGroups("clicks", long+"b", 3220)
	f.configure(200, "later", `"sinkEnabled":true,"sinkHistoryDays":1`)
	waitUntil(t, "groups are left out", func() bool { return len(f.node.roster.Omissions().Groups) > 0 })
	f.awaitInRoster("later")
	f.expectUnprotected("warning [orders]", "Delete the unused Kafka groups")
	reduced := f.roster()

	f.client().roundTrip(&kmsg.DeleteGroupsRequest{Version: 2, Groups: large[:10]})
	waitUntil(t, "all groups fit", func() bool { return len(f.node.roster.Omissions().Groups) == 0 })
	f.expectUnprotected("", "")

	closeNode(t, f.node)
	f.putRoster(reduced)
	f.startEmpty()
	f.expectDetail("unconfirmed []", `Queue "orders" did not come back whole: the offsets of its Kafka groups`)
	f.expectDetail("unconfirmed []", "2 queue(s) came back")
	f.client().expect("offset", f.client().committed(small[0], firstPartition("clicks")), "clicks/0:0")
	f.expectAll("0=1")
}

func TestTopicOfARosterWithNullConfigsHasTheDefaults(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	want := f.client().configs("orders")
	f.stop()
	f.putRoster(strings.Replace(f.roster(), `"partitions":16`, `"partitions":16,"configs":"null"`, 1))

	f.startEmpty()
	c := f.client()
	c.expect("DescribeConfigs", c.configs("orders"), want)
	c.expect("IncrementalAlterConfigs", c.alter("orders", "segment.ms=5"), "ok")
}

func TestCheckpointWithAnEndlessFieldCountsAsDamaged(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0", "1")
	f.stop()
	// If this checkpoint were believed, the partition would end at offset 1.
	object, _ := f.store.Object(ordersCheckpoint(2))
	text, err := zstd.DecodeTo(nil, object)
	must(t, err)
	text = bytes.Replace(text, []byte(`["0",2,`), []byte(`["0",1,`), 1)
	text = append([]byte(`{"x":`+jsonString(4<<20)+","), text[1:]...)
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	must(t, err)
	f.store.Put(ordersCheckpoint(2), z.EncodeAll(text, nil))

	f.startEmpty()
	f.expectAll("0=0 1=1")
}

func TestCheckpointThatRepeatsAPartitionCountsAsDamaged(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t)
	f.windows("0", "1")
	f.stop()
	// If this checkpoint were believed, the partition would end at offset 1.
	object, _ := f.store.Object(ordersCheckpoint(2))
	text, err := zstd.DecodeTo(nil, object)
	must(t, err)
	text = bytes.Replace(text, []byte(`["0",2,`), []byte(strings.Repeat(`["0",1],`, 2000)+`["0",1,`), 1)
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	must(t, err)
	f.store.Put(ordersCheckpoint(2), z.EncodeAll(text, nil))

	f.startEmpty()
	f.expectAll("0=0 1=1")
}

func TestOnlyTheStatusRepeatsTheMessageOfTheStore(t *testing.T) {
	rounds.Slow(t)
	const user = "arn:aws:iam::123456789012:user/queen"
	denied := fakes3.Rule{Op: "get", Key: ordersManifest(1), Status: 403, Code: "AccessDenied", Body: user}
	const fetch = `{"entries":[{"queue":"orders","partition":"0","offset":0}],"history":true,"maxWaitMs":1000}`
	expectHidden := func(response string) {
		t.Helper()
		if strings.Contains(response, "123456789012") || !strings.Contains(response, "`queen status`") {
			t.Errorf("the response is %s", response)
		}
	}

	f := newHistoryFixture(t)
	f.windows("0")
	f.removeAll(2)
	f.restart(f.settings...)
	f.store.Script(denied)
	if p := f.awaitUnreadable(0); !strings.Contains(p.Detail, user) {
		t.Errorf("the status says: %s", p.Detail)
	}
	expectHidden(f.call(502, "POST", "/api/v1/fetch", fetch))

	f.stop()
	f.startEmpty()
	f.expectDetail("unconfirmed [], not_loaded [orders]", user)
	expectHidden(f.call(503, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`))
	expectHidden(f.call(503, "POST", "/api/v1/fetch", fetch))
	produced := f.client().roundTrip(produceRequest("orders", 0, encodeBatch(plainBatch("1"))))
	if bytes.Contains(produced.AppendTo(nil), []byte(user)) {
		t.Error("the response to a Kafka producer names the user")
	}
}
