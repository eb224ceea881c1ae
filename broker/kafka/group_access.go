package kafka

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"queen/broker/kafkastore"
	"queen/broker/service"
)

// Any member can stall its group, for example by taking partitions and not reading them. So a token
// that is limited to some queues may enter a group only if it includes all topics of the group: those
// with the group's offsets, and those to which a member subscribes.

// authorizeOutsider checks a request that changes a group without the random id of a member, or that
// adds a member.
func (h groupHandle) authorizeOutsider(call *service.Call, joining ...*member) error {
	if call.Queues() == nil {
		return nil
	}
	if err := h.authorizeSubscriptions(call, joining...); err != nil {
		return err
	}

	return forEachSubscription(call, func(s kafkastore.Subscription, topic string) error {
		if s.Group != h.name {
			return nil
		}
		return h.authorizeTopic(call, topic)
	})
}

// authorizeLeader returns the reply to the leader's JoinGroup. It removes the leader if a later member
// has brought a topic that the leader may not see, because nobody would get that topic's partitions.
//
// A removed leader gets the reply of an ordinary member. Its SyncGroup then fails, so it gives up its
// partitions, and its next join is denied. After an error of JoinGroup, a cooperative consumer of
// librdkafka would go on reading partitions that others now own.
func (h groupHandle) authorizeLeader(call *service.Call, r reply) reply {
	if call.Queues() == nil || h.authorizeSubscriptions(call) == nil {
		return r
	}

	r.err = h.use(func(g *group, now time.Time) error { return g.leave(now, identity{id: r.memberID}) })
	r.leader = ""
	r.members = nil
	return r
}

// removeStrangers removes the members whose tokens lack the first topic of a new member. Otherwise a
// token for unrelated queues could enter an unused group, and delay its first consumer. A member that
// waits gets an ordinary reply, as in authorizeLeader.
func (g *group) removeStrangers(now time.Time, joining *member) {
	subscription := kbin.Reader{Src: joining.protocols[0].Metadata}
	subscription.Int16()
	if !joining.isNew || subscription.ArrayLen() <= 0 {
		return
	}

	topic := subscription.UnsafeString()
	isStranger := func(m *member) bool { return !m.queues.Has(topic) }
	for _, m := range g.members {
		if isStranger(m) && g.state == stateJoining {
			m.answer(now, reply{generation: g.generation, protocolType: g.protocolType, protocol: g.protocol, memberID: m.id})
		}
	}
	if slices.ContainsFunc(g.members, isStranger) {
		g.remove(now, isStranger)
	}
}

func (h groupHandle) authorizeSubscriptions(call *service.Call, joining ...*member) error {
	var subscriptions []kbin.Reader // each has a version, and then the topics
	err := h.use(func(g *group, _ time.Time) error {
		if len(g.members) > 0 && g.protocolType != consumerProtocol {
			return service.LimitedTokenError()
		}
		for _, m := range append(joining, g.members...) {
			subscriptions = append(subscriptions, kbin.Reader{Src: m.protocols[0].Metadata})
		}
		return nil
	})
	if err != nil {
		return err
	}

	topics := map[string]bool{}
	for _, subscription := range subscriptions {
		subscription.Int16()
		for range subscription.ArrayLen() {
			topics[subscription.UnsafeString()] = true
			if len(topics) > maxEntries {
				return service.LimitedTokenError()
			}
		}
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
	return service.NewError(service.CodeForbidden, fmt.Sprintf("group %q reads %.255q, which the token's "+
		"claim queues does not include: add it, delete the group's offsets there, or use another group", h.name, topic))
}
