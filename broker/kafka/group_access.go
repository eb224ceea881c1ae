package kafka

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"queen/broker/kafkastore"
	"queen/broker/service"
)

// Any member can stall its group, for example by taking partitions and not reading them. So a token
// that is limited to some queues may enter a group only if it includes all topics of the group: those
// with the group's offsets, and those to which a member subscribes.

// authorizeOutsider checks a request that changes a group without the random id of a member.
func (h groupHandle) authorizeOutsider(call *service.Call) error {
	if call.Queues() == nil {
		return nil
	}
	if err := h.authorizeSubscriptions(call); err != nil {
		return err
	}

	return forEachSubscription(call, func(s kafkastore.Subscription, topic string) error {
		if s.Group != h.name {
			return nil
		}
		return h.authorizeTopic(call, topic)
	})
}

// authorizeLeader removes the leader of a new generation if a later member has brought a topic that
// the leader may not see. Otherwise nobody would get the partitions of that topic.
func (h groupHandle) authorizeLeader(call *service.Call, id string) error {
	if call.Queues() == nil {
		return nil
	}

	err := h.authorizeSubscriptions(call)
	if err != nil { // leave fails only if the member is gone
		_ = h.use(func(g *group, now time.Time) error { return g.leave(now, identity{id: id}) })
	}
	return err
}

func (h groupHandle) authorizeSubscriptions(call *service.Call) error {
	var subscriptions []kbin.Reader // each has a version, and then the topics
	err := h.use(func(g *group, _ time.Time) error {
		if len(g.members) > 0 && g.protocolType != consumerProtocol {
			return service.LimitedTokenError()
		}
		for _, m := range g.members {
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
	return service.NewError(service.CodeForbidden, fmt.Sprintf("group %q also reads %.255q, which the token's "+
		"claim queues does not include: add it, delete the group's offsets there, or use another group", h.name, topic))
}
