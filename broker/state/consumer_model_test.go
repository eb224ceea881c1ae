package state_test

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// The model's time passes only in its step "wait", which ends all leases and retry delays.
const modelOptions = `leaseTime 2
retryLimit 1
retryDelay 1000
deliveryLimit 3
retentionEnabled true
retentionBytes 900
removeEmptyPartitions true
dedupWindowSeconds 0
deadLetterRetentionSeconds 1
groupIdleSeconds 1000`

const (
	modelRetryLimit    = 1
	modelDeliveryLimit = 3
)

// modelMessage is a message that a group has yet to complete.
type modelMessage struct {
	offset     int64
	deliveries int
	counted    int // the deliveries that had no other message before this message
	failures   int
}

// modelCursor is what a group is owed in one partition.
type modelCursor struct {
	group     string
	partition record.PartitionID
	records   []int64 // all offsets that are for the group
	start     int64   // retention has removed the lower offsets
	owed      []*modelMessage
	leased    []*modelMessage
	lease     consume.LeaseID
	delayed   bool
}

// consumerModel compares a node with a plain list of what each group must get and miss. Group n has
// conflation.
type consumerModel struct {
	*replayNode
	rng     *rand.Rand
	cursors []*modelCursor
	missed  map[string]int64
}

var modelGroups = []string{"a", "b", "n"}

func TestGroupsGetAndMissWhatTheModelSays(t *testing.T) {
	const steps = 1000
	for seed := range uint64(rounds.Of(40, 4)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			pops := append(groupPops("a", "b"), consume.Pop{Group: "n", Conflation: true})
			m := &consumerModel{
				replayNode: newReplayNode(t, steps/4, pops...),
				rng:        rand.New(rand.NewPCG(seed, 1)),
				missed:     make(map[string]int64),
			}
			m.apply(0, configureCmd(command.Configure{Queue: "q", Options: parseOptions(modelOptions)}))
			for range steps {
				pickOne(m.rng, m.push, m.push, m.pop, m.pop, m.pop, m.pop, m.ack, m.ack, m.retain, m.wait, m.seek)()
				m.compareMissed()
			}
		})
	}
}

// push appends either ordinary records or a replay for one group.
func (m *consumerModel) push() {
	name := pickOne(m.rng, "p", "p", "p", "r")
	addressee := pickOne(m.rng, "", "", "", "a", "b", "n")
	count := 1
	if addressee == "" {
		count += m.rng.IntN(3)
		messages := slices.Repeat([]string{"=1"}, count)
		m.apply(0, pushCmd(&m.next, 0, item{queue: "q", partition: name, messages: messages}))
	} else {
		m.apply(0, replayCmd(&m.next, m.letters[0], "q", name, addressee))
		m.letters = m.letters[1:]
	}

	var p state.Partition
	m.read(func(r *state.Reader) { p, _ = r.Partition(1, name) })
	for _, group := range modelGroups {
		c := m.cursor(group, p.ID)
		for offset := p.Next - int64(count); offset < p.Next && (addressee == "" || addressee == group); offset++ {
			c.records = append(c.records, offset)
			c.owe(offset)
		}
	}
}

func (c *modelCursor) owe(offset int64) {
	if c.group == "n" {
		c.owed = nil
	}
	c.owed = append(c.owed, &modelMessage{offset: offset})
}

func (m *consumerModel) cursor(group string, partition record.PartitionID) *modelCursor {
	for _, c := range m.cursors {
		if c.group == group && c.partition == partition {
			return c
		}
	}
	c := &modelCursor{group: group, partition: partition}
	m.cursors = append(m.cursors, c)
	return c
}

func (m *consumerModel) pop() {
	pop := consume.Pop{
		Group: pickOne(m.rng, modelGroups...), Batch: pickOne(m.rng, 1, 3, 9), Partitions: 1 + m.rng.IntN(2),
	}
	if pop.Group == "n" || m.rng.IntN(8) > 0 {
		m.next++
		pop.Lease = messageID(m.next)
	}

	claims := m.apply(0, popCmd("q", pop))[0].(*state.PopResult).Claims
	for _, c := range m.cursors {
		if len(claims) == 0 && c.group == pop.Group && len(c.owed) > 0 && len(c.leased) == 0 && !c.delayed {
			m.t.Fatalf("the pop got nothing, but this cursor is owed offset %d: %+v", c.owed[0].offset, c)
		}
	}

	if len(claims) > 0 && pop.Lease != (consume.LeaseID{}) && m.rng.IntN(4) == 0 {
		again := m.apply(0, popCmd("q", pop))[0].(*state.PopResult).Claims
		isFirst := func(c consume.Claim) bool { return reflect.DeepEqual(c, claims[0]) }
		if len(again) != len(claims) || !slices.ContainsFunc(again, isFirst) {
			m.t.Fatalf("the repeated pop got %+v, want %+v", again, claims)
		}
	}

	for _, claim := range claims {
		m.deliver(m.cursor(pop.Group, claim.Partition.ID), claim, pop.Lease)
	}
}

func (m *consumerModel) deliver(c *modelCursor, claim consume.Claim, lease consume.LeaseID) {
	count := int(claim.End - claim.From)
	isNext := count <= len(c.owed) && c.owed[0].offset == claim.From && c.owed[count-1].offset == claim.End-1
	if !isNext || len(c.leased) > 0 || c.delayed {
		m.t.Fatalf("claim %+v for cursor %+v", claim, c)
	}

	c.leased = slices.Clone(c.owed[:count])
	c.lease = lease
	first := c.leased[0]
	if !claim.Exhausted {
		first.counted++
		for _, message := range c.leased {
			message.deliveries++
		}
	}

	tooEarly := claim.Attempt > first.deliveries || (claim.Exhausted && first.deliveries < modelDeliveryLimit)
	tooOften := lease != consume.LeaseID{} && first.counted > modelDeliveryLimit
	if tooEarly || tooOften {
		m.t.Fatalf("claim %+v of group %s for message %+v", claim, c.group, first)
	}

	switch {
	case lease == consume.LeaseID{}:
		c.complete(count)
	case claim.Exhausted:
		m.sendAcks(c, consume.Ack{Offset: claim.From, Lease: lease, Status: consume.DeadLetter})
		c.complete(1)
	}
}

// complete takes the first leased messages off the cursor.
func (c *modelCursor) complete(count int) {
	c.owed = slices.DeleteFunc(c.owed, func(m *modelMessage) bool { return slices.Contains(c.leased[:count], m) })
	c.leased = c.leased[count:]
}

func (m *consumerModel) sendAcks(c *modelCursor, acks ...consume.Ack) consume.AckResult {
	cursor := command.CursorAcks{Group: c.group, Partition: c.partition, Acks: acks}
	result := m.apply(0, ackCmd(cursor))[0].(state.AckResults)[0][len(acks)-1]
	if result.Rejection != 0 || result.Noop {
		m.t.Fatalf("acks %+v: %+v", acks, result)
	}
	return result
}

// ack completes some messages of a lease, and reports any status for the next message.
func (m *consumerModel) ack() {
	held := slices.DeleteFunc(slices.Clone(m.cursors), func(c *modelCursor) bool { return len(c.leased) == 0 })
	if len(held) == 0 {
		return
	}

	c := pickOne(m.rng, held...)
	var acks []consume.Ack
	for _, message := range c.leased[:1+m.rng.IntN(len(c.leased))] {
		acks = append(acks, consume.Ack{Offset: message.offset, Lease: c.lease})
	}
	last := len(acks) - 1
	status := pickOne(m.rng, consume.Completed, consume.Completed, consume.Failed, consume.Retry, consume.DeadLetter)
	acks[last].Status = status

	result := m.sendAcks(c, acks...)
	c.complete(last)

	message := c.leased[0]
	exists := message.offset >= c.start
	noRetries := message.failures == modelRetryLimit
	mayGiveUp := noRetries || message.deliveries >= modelDeliveryLimit
	switch {
	case status == consume.Completed:
		c.complete(1)
		return
	case status == consume.Retry:
	case status == consume.DeadLetter, noRetries, mayGiveUp && m.hasPassed(c, message.offset):
		if result.DeadLettered != exists {
			m.t.Fatalf("ack %+v for message %+v: %+v", acks[last], message, result)
		}
		c.complete(1)
	case result.DeadLettered:
		m.t.Fatalf("message %+v was given up too early", message)
	default:
		message.failures++
		c.delayed = exists
	}

	m.endLease(c)
}

// hasPassed reports whether the node has given a failed message up. The node may count fewer
// deliveries than the model, so the model cannot always know.
func (m *consumerModel) hasPassed(c *modelCursor, offset int64) (passed bool) {
	m.read(func(r *state.Reader) {
		g := r.Consumers(1).Group(c.group)
		passed = g.Progress(r.SearchPartition(1, c.partition)).Next > offset
		if offset < c.start {
			passed = g.Missed().Messages == m.missed[c.group]
		}
	})
	return passed
}

func (m *consumerModel) endLease(c *modelCursor) {
	for _, message := range c.leased {
		isReplaced := c.group == "n" && len(c.owed) > 0
		if message.offset < c.start && !isReplaced {
			m.missed[c.group]++
		}
	}
	c.leased = nil
}

func (m *consumerModel) wait() {
	m.tickSeconds(3)
	m.cleanUp()
	for _, c := range m.cursors {
		m.endLease(c)
		c.delayed = false
	}
}

func (m *consumerModel) retain() {
	body := command.Retain{MaxAppends: pickOne[uint64](m.rng, 2, 100), Queues: []record.QueueID{1}}.Append(nil)
	m.apply(0, command.Command{Kind: command.KindRetain, Body: body})
	m.read(func(r *state.Reader) {
		m.cursors = slices.DeleteFunc(m.cursors, func(c *modelCursor) bool {
			at, exists := r.Locate(tenantOne, c.partition)
			c.start = at.Partition.Start
			for len(c.owed) > 0 && (!exists || c.owed[0].offset < c.start) {
				if !slices.Contains(c.leased, c.owed[0]) {
					m.missed[c.group]++
				}
				c.owed = c.owed[1:]
			}
			if !exists && len(c.leased) > 0 {
				m.t.Errorf("a leased partition was removed: %+v", c)
			}
			return !exists
		})
	})
}

// seek sometimes moves a group to the beginning or the end, in partition p or in all partitions.
func (m *consumerModel) seek() {
	if m.rng.IntN(4) > 0 {
		return
	}

	seek := command.Group{
		Tenant: tenantOne, Queue: "q", Group: pickOne(m.rng, modelGroups...),
		Partition: pickOne(m.rng, "", "p"), To: pickOne(m.rng, 0, consume.FromNow),
	}
	m.apply(0, command.Command{Kind: command.KindGroup, Body: seek.Append(nil)})

	var p state.Partition
	m.read(func(r *state.Reader) { p, _ = r.Partition(1, "p") })
	for _, c := range m.cursors {
		if c.group != seek.Group || (seek.Partition != "" && c.partition != p.ID) {
			continue
		}
		*c = modelCursor{group: c.group, partition: c.partition, records: c.records, start: c.start}
		for _, offset := range c.records {
			if seek.To == 0 && offset >= c.start {
				c.owe(offset)
			}
		}
	}
}

func (m *consumerModel) compareMissed() {
	got := make(map[string]int64)
	m.read(func(r *state.Reader) {
		for _, g := range r.Consumers(1).Groups() {
			got[g.Name] = g.Missed().Messages
		}
	})
	for _, group := range modelGroups {
		if got[group] != m.missed[group] {
			m.t.Fatalf("group %s has missed %d messages, want %d", group, got[group], m.missed[group])
		}
	}
}
