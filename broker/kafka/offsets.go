package kafka

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/kv"
)

const (
	// maxMetadataBytes is Kafka's default for offset.metadata.max.bytes.
	maxMetadataBytes = 4096
	// The offsets in one response may take maxOffsetsBytes. Each takes offsetMemory and its metadata.
	maxOffsetsBytes = 32 << 20
	offsetMemory    = 128
)

// commit is one partition of an OffsetCommit.
type commit struct {
	wanted
	metadata string
	at       kafkastore.Position // set unless the commit is invalid
}

func (c *conn) offsetCommit(call *service.Call, req *kmsg.OffsetCommitRequest) (kmsg.Response, error) {
	var commits []commit
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			next := commit{wanted: wanted{topic: t.Topic, partition: p.Partition, position: p.Offset}}
			if p.Metadata != nil {
				next.metadata = *p.Metadata
			}
			commits = append(commits, next)
		}
	}

	code := c.groupCode(call, c.commitOffsets(call, req, commits))
	resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
	for i, commit := range commits {
		out := kmsg.OffsetCommitResponseTopicPartition{Partition: commit.partition, ErrorCode: code}
		if commit.failed() {
			out.ErrorCode = commit.number()
		}

		if i == 0 || commit.topic != commits[i-1].topic {
			resp.Topics = append(resp.Topics, kmsg.OffsetCommitResponseTopic{Topic: commit.topic})
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, out)
	}
	return resp, nil
}

// commitOffsets gives a failure to each commit that is invalid, and stores the others.
func (c *conn) commitOffsets(call *service.Call, req *kmsg.OffsetCommitRequest, commits []commit) error {
	who := identity{id: req.MemberID, instanceID: req.InstanceID}
	h, err := c.openAsMember(call, req.Group, who)
	if err != nil {
		return err
	}

	allowed := func(g *group, now time.Time) error { return g.mayCommit(now, who, req.Generation) }
	if err := h.use(allowed); err != nil {
		return err
	}

	names := make([]string, len(commits))
	for i, commit := range commits {
		names[i] = commit.topic
	}
	topics, err := c.lookUpTopics(call, service.AccessConsume, names)
	if err != nil {
		return err
	}
	markTopics(call, topics, func(topic) bool { return true })

	valid := map[kafkastore.Position]kafkastore.Commit{} // a partition may be named twice
	for i, commit := range commits {
		t := topics[commit.topic]
		f := t.check(commit.partition)
		if !f.failed() {
			f = c.checkConsumers(call, t)
		}
		switch {
		case t.isLoading():
			commits[i].code = kerr.CoordinatorLoadInProgress
		case f.failed():
			commits[i].failure = f
		case len(commit.metadata) > maxMetadataBytes:
			commits[i].code = kerr.OffsetMetadataTooLarge
		case !utf8.ValidString(commit.metadata):
			commits[i].code = kerr.InvalidRequest
		default:
			at := kafkastore.Subscription{Queue: t.queue.ID, Group: req.Group}.At(commit.partition)
			commits[i].at = at
			valid[at] = kafkastore.Commit{Offset: commit.position, Metadata: commit.metadata}
		}
	}

	// A quota or a full disk may refuse the offsets that add data. The others must still advance.
	offsets, added, err := encodeOffsets(call, valid)
	if err == nil {
		err = h.write(putOffsets(offsets), allowed)
	}
	if err != nil || len(added) == 0 {
		return err
	}

	if req.Generation < 0 { // a member was checked when it joined
		err = h.authorizeOutsider(call)
	}
	if err == nil {
		err = h.checkGrowth(call, added)
	}
	if err == nil {
		err = h.write(putOffsets(added), allowed)
	}

	code := kerr.TypedErrorForCode(c.groupCode(call, err))
	for i, commit := range commits {
		if added[commit.at] != nil {
			commits[i].code = code
		}
	}
	return nil
}

// encodedOffsets has the values of KV entries.
type encodedOffsets map[kafkastore.Position][]byte

func putOffsets(offsets encodedOffsets) (ops []kv.Op) {
	for at, value := range offsets {
		ops = append(ops, kv.Op{Kind: kv.Put, Key: at.Key(), Value: value, Forever: true})
	}
	return ops
}

// encodeOffsets returns the values of commits: those that add data (kafkastore.AddsData), and the
// others.
func encodeOffsets(
	call *service.Call, commits map[kafkastore.Position]kafkastore.Commit,
) (others, added encodedOffsets, _ error) {
	positions := slices.Collect(maps.Keys(commits))
	others = encodedOffsets{}
	added = encodedOffsets{}
	offsets := call.Offsets()
	now := offsets.State.Now()

	return others, added, call.InPages(len(positions), func(i int) error {
		at := positions[i]
		value, addsData, err := offsets.Encode(at, commits[at], now)
		if addsData {
			added[at] = value
		} else {
			others[at] = value
		}
		return err
	})
}

// checkGrowth checks the storage quota and kafkastore.MaxSubscriptions.
func (h groupHandle) checkGrowth(call *service.Call, added encodedOffsets) error {
	growing := map[kafkastore.Subscription]bool{}
	growth := 0
	for at, value := range added {
		growing[at.Subscription] = true
		growth += len(at.Key()) + len(value)
	}

	if err := call.ReserveStorage(growth); err != nil {
		return err
	}
	if h.coordinator.room.Add(-int64(len(growing))) >= 0 {
		return nil
	}

	existing := 0
	err := forEachSubscription(call, func(s kafkastore.Subscription, _ string) error {
		existing++
		delete(growing, s)
		return nil
	})
	if err != nil {
		return err
	}

	room := kafkastore.MaxSubscriptions - existing - len(growing)
	h.coordinator.room.Store(int64(room))
	if len(growing) > 0 && room < 0 {
		return fmt.Errorf("%w Group %q cannot commit, because at most %d pairs of a group and a topic may have "+
			"offsets: delete unused groups", kerr.PolicyViolation, h.name, kafkastore.MaxSubscriptions)
	}
	return nil
}

// forEachSubscription visits the caller's subscriptions, except those of deleted topics.
func forEachSubscription(call *service.Call, visit func(s kafkastore.Subscription, topic string) error) error {
	return call.Offsets().Subscriptions(call.Context(), func(s kafkastore.Subscription, topic string) error {
		if topic == "" {
			return nil
		}
		return visit(s, topic)
	})
}

func (c *conn) offsetFetch(call *service.Call, req *kmsg.OffsetFetchRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
	list := offsetList{call: call}
	err := cmp.Or(call.RequireIn(service.AccessReadOnly), checkGroupName(req.Group))
	if err == nil {
		// A consumer that finds no offset may start at the end of the partition, and skip records.
		err = call.Barrier()
	}

	if err == nil && req.Topics == nil && req.Version >= 2 {
		err = list.addAll(req.Group)
	} else if err == nil {
		err = c.addNamed(&list, req)
	}

	resp.ErrorCode = c.groupCode(call, err)
	if err == nil {
		resp.Topics = list.topics
		return resp, nil
	}

	for _, t := range req.Topics { // version 1 has no other place for the error
		out := kmsg.OffsetFetchResponseTopic{Topic: t.Topic}
		for _, partition := range t.Partitions {
			p := newFetchedOffset(partition, kafkastore.Commit{Offset: noOffset})
			p.ErrorCode = resp.ErrorCode
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp, nil
}

const noOffset = -1

func newFetchedOffset(partition int32, commit kafkastore.Commit) kmsg.OffsetFetchResponseTopicPartition {
	p := kmsg.NewOffsetFetchResponseTopicPartition()
	p.Partition = partition
	p.Offset = commit.Offset
	p.Metadata = &commit.Metadata
	return p
}

// offsetList collects the offsets of a response, within the budget for responses.
type offsetList struct {
	call   *service.Call
	topics []kmsg.OffsetFetchResponseTopic
	bytes  int
}

func (l *offsetList) add(topic string, p kmsg.OffsetFetchResponseTopicPartition) error {
	if len(l.topics) == 0 || l.topics[len(l.topics)-1].Topic != topic {
		l.topics = append(l.topics, kmsg.OffsetFetchResponseTopic{Topic: topic})
		l.bytes += offsetMemory + len(topic)
	}
	t := &l.topics[len(l.topics)-1]
	t.Partitions = append(t.Partitions, p)
	l.bytes += offsetMemory + len(*p.Metadata)
	if l.bytes > maxOffsetsBytes {
		return fmt.Errorf("%w The offsets take more than %d MiB: ask for fewer partitions",
			kerr.PolicyViolation, maxOffsetsBytes>>20)
	}
	return l.call.HoldResponse(l.bytes)
}

// addNamed adds the partitions that a request names, also those without an offset. A topic that no consumer
// may read is refused only by Fetch. After an error here, Java reads none of its topics, and librdkafka does
// not continue after the remedy.
func (c *conn) addNamed(l *offsetList, req *kmsg.OffsetFetchRequest) error {
	var partitions []wanted
	var names []string
	for _, t := range req.Topics {
		names = append(names, t.Topic)
		for _, partition := range t.Partitions {
			partitions = append(partitions, wanted{topic: t.Topic, partition: partition})
		}
	}

	topics, err := c.lookUpTopics(l.call, service.AccessReadOnly, names)
	if err != nil {
		return err
	}

	const pageSize = 64 // a page is read before its memory is reserved
	for page := range slices.Chunk(partitions, pageSize) {
		commits := slices.Repeat([]kafkastore.Commit{{Offset: noOffset}}, len(page))
		err := l.call.LookUp(len(page), func(rd *state.Reader, i int) error {
			if topics[page[i].topic].isLoading() {
				return kerr.CoordinatorLoadInProgress // "no offset" would make the consumer skip or repeat records
			}
			q := topics[page[i].topic].queue
			if q == nil {
				return nil
			}

			at := kafkastore.Subscription{Queue: q.ID, Group: req.Group}.At(page[i].partition)
			stored, found, err := kafkastore.Find(rd, l.call.Tenant(), at)
			if found {
				commits[i] = stored.PastGap(rd)
			}
			return err
		})

		for i := 0; i < len(page) && err == nil; i++ {
			p := newFetchedOffset(page[i].partition, commits[i])
			t := topics[page[i].topic]
			if t.code == kerr.TopicAuthorizationFailed {
				p.ErrorCode = t.number()
			}
			err = l.add(page[i].topic, p)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addAll adds all offsets of a group in the caller's queues.
func (l *offsetList) addAll(group string) error {
	return forEachSubscription(l.call, func(s kafkastore.Subscription, topic string) error {
		if s.Group != group || !l.call.Queues().Has(topic) {
			return nil
		}
		return l.call.Offsets().Scan(l.call.Context(), s.Prefix(), func(page []kafkastore.Offset) error {
			err := l.call.LookUp(len(page), func(rd *state.Reader, i int) error {
				page[i].Commit = page[i].PastGap(rd)
				return nil
			})
			for i := 0; i < len(page) && err == nil; i++ {
				err = l.add(topic, newFetchedOffset(page[i].Partition, page[i].Commit))
			}
			return err
		})
	})
}
