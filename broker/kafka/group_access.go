package kafka

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/service"
)

// Any member can stall its group, for example by taking partitions and not reading them. So a token
// that is limited to some queues may be in a group only if it includes all topics of the group: those
// with the group's offsets, and those to which a member subscribes.

// authorizeOutsider checks a request that changes a group without the random id of a member, or that
// adds a member.
func (h groupHandle) authorizeOutsider(call *service.Call) error {
	if call.Queues() == nil {
		return nil
	}

	var protocols []kmsg.JoinGroupRequestProtocol
	err := h.use(func(g *group, _ time.Time) error {
		if len(g.members) > 0 && g.protocolType != consumerProtocol {
			return service.LimitedTokenError()
		}
		for _, m := range g.members {
			protocols = append(protocols, m.subscriptions()...)
		}
		return nil
	})
	if err = cmp.Or(err, h.authorizeSubscriptions(call, protocols)); err != nil {
		return err
	}

	return forEachSubscription(call, func(s kafkastore.Subscription, topic string) error {
		if s.Group != h.name {
			return nil
		}
		return h.authorizeTopic(call, topic)
	})
}

// authorizeJoin checks a JoinGroup. A member could otherwise get partitions that it may not read.
func (h groupHandle) authorizeJoin(call *service.Call, protocolType string, m *member) error {
	switch {
	case call.Queues() == nil:
		return nil
	case protocolType != consumerProtocol: // its subscriptions cannot be checked
		return service.LimitedTokenError()
	}

	if err := h.authorizeSubscriptions(call, m.protocols); err != nil || !m.isNew {
		return err
	}
	return h.authorizeOutsider(call)
}

// authorizeMember checks a member again if its token has other queues than before, because the client
// has renewed the token or has reconnected. Its heartbeats would otherwise keep partitions that it may no
// longer read. A member that fails the check is removed, so it gives up its partitions, and its next join
// is denied.
func (h groupHandle) authorizeMember(call *service.Call, who identity) error {
	changed := false
	err := h.use(func(g *group, _ time.Time) error {
		i, unknown := g.find(who)
		changed = unknown == nil && g.members[i].queues.Claim() != call.Queues().Claim()
		if !changed {
			return nil
		}
		g.members[i].queues = call.Queues() // before the check, so that removeStrangers covers later joins
		return g.reserve(g.members)
	})
	if !changed {
		return err
	}

	if err = cmp.Or(err, h.authorizeOutsider(call)); err == nil {
		return nil
	}
	_ = h.use(func(g *group, now time.Time) error { return g.leave(now, who) }) // fails if the member is gone
	return fmt.Errorf("%w The member was removed after its token changed: %s", kerr.UnknownMemberID, err.Error())
}

// removeStrangers removes the members whose tokens lack a topic of a consumer that is about to join.
//
// A stranger that waits gets an ordinary reply. Its SyncGroup then fails, so it gives up its partitions, and
// its next join is denied. After an error of JoinGroup, a cooperative consumer of librdkafka would go on
// reading partitions that others now own.
func (g *group) removeStrangers(now time.Time, joining *member, topics map[string]bool) {
	if _, err := g.find(joining.identity); err != nil && !joining.isNew {
		return
	}

	lacksTopic := map[string]bool{} // by claim, which most members share
	for _, m := range g.members {
		claim := m.queues.Claim()
		if _, isKnown := lacksTopic[claim]; !isKnown && m.queues != nil && m.id != joining.id {
			lacksTopic[claim] = false
			for topic := range topics {
				lacksTopic[claim] = lacksTopic[claim] || !m.queues.Has(topic)
			}
		}
	}

	isStranger := func(m *member) bool { return m.id != joining.id && lacksTopic[m.queues.Claim()] }
	if !slices.ContainsFunc(g.members, isStranger) {
		return
	}

	for _, m := range g.members {
		if isStranger(m) && g.state == stateJoining {
			r := g.replyTo(m)
			r.leader = ""
			m.answer(now, r)
		}
	}
	g.remove(now, isStranger)
}

// subscriptions returns the protocols of a consumer. A snapshot has no subscriptions, so until a restored
// member joins again, the topics of its assignment stand in for them.
func (m *member) subscriptions() []kmsg.JoinGroupRequestProtocol {
	if m.protocols[0].Metadata != nil {
		return m.protocols
	}

	var assignment kmsg.ConsumerMemberAssignment
	_ = assignment.ReadFrom(m.assignment) // the member reads nothing with an invalid assignment
	var subscription kmsg.ConsumerMemberMetadata
	for _, t := range assignment.Topics {
		subscription.Topics = append(subscription.Topics, t.Topic)
	}
	return []kmsg.JoinGroupRequestProtocol{{Metadata: subscription.AppendTo(nil)}}
}

// subscribedTopics returns the first maxEntries topics in the protocols of consumers.
func subscribedTopics(protocols []kmsg.JoinGroupRequestProtocol) map[string]bool {
	topics := map[string]bool{}
	for _, p := range protocols {
		subscription := kbin.Reader{Src: p.Metadata}
		subscription.Int16() // the version
		for n := subscription.ArrayLen(); n > 0 && len(topics) < maxEntries; n-- {
			topics[subscription.UnsafeString()] = true
		}
	}
	return topics
}

func (h groupHandle) authorizeSubscriptions(call *service.Call, protocols []kmsg.JoinGroupRequestProtocol) error {
	topics := subscribedTopics(protocols)
	if len(topics) == maxEntries {
		return service.LimitedTokenError()
	}

	for topic := range topics {
		if err := h.authorizeTopic(call, topic); err != nil {
			return err
		}
	}
	return nil
}

func (h groupHandle) authorizeTopic(call *service.Call, topic string) error {
	if call.Queues().Has(topic) {
		return nil
	}
	return service.Errorf(protocol.CodeForbidden, "group %q reads %.255q, which the token's "+
		"list of queues does not include: add it, delete the group's offsets there, or use another group",
		h.name, topic)
}
