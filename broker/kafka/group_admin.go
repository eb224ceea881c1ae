package kafka

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state/kv"
)

const (
	// classicType is Kafka's name for a group that uses JoinGroup and SyncGroup.
	classicType = "Classic"
	// consumerProtocol is reported for a group without members, whose protocol type is not stored.
	consumerProtocol = "consumer"
	// listedGroupMemory is the memory in bytes of a group in a response, without its members.
	listedGroupMemory = 768
)

// listGroups lists the groups that have members or offsets. An admin client asks every node and
// joins the results, so only the coordinator lists anything.
func (c *conn) listGroups(call *service.Call, req *kmsg.ListGroupsRequest) (kmsg.Response, error) {
	const maxFilters = 16
	if len(req.StatesFilter) > maxFilters {
		return nil, malformed("ListGroups names more than %d states", maxFilters)
	}

	resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
	groups, err := c.findGroups(call)
	if errors.Is(err, kerr.NotCoordinator) {
		err = c.checkOtherCoordinator()
	}
	resp.ErrorCode = c.groupCode(call, err)
	if err != nil || !passes(req.TypesFilter, classicType) {
		return resp, nil
	}

	for _, name := range slices.Sorted(maps.Keys(groups)) {
		if passes(req.StatesFilter, groups[name].GroupState) {
			resp.Groups = append(resp.Groups, groups[name])
		}
	}
	return resp, nil
}

// passes reports whether a filter is empty or has the value.
func passes(filter []string, value string) bool {
	return len(filter) == 0 || slices.ContainsFunc(filter, func(s string) bool { return strings.EqualFold(s, value) })
}

// checkOtherCoordinator fails during an election, when an empty list of groups would be wrong.
func (c *conn) checkOtherCoordinator() error {
	cluster, err := c.server.opts.Cluster(c.socket)
	if err == nil && (cluster.Coordinator.Host == "" || cluster.Coordinator.ID == cluster.Self) {
		return kerr.CoordinatorNotAvailable
	}
	return err
}

func (c *conn) findGroups(call *service.Call) (map[string]kmsg.ListGroupsResponseGroup, error) {
	if err := call.Require(service.AccessReadOnly); err != nil {
		return nil, err
	}

	groups := map[string]kmsg.ListGroupsResponseGroup{}
	add := func(name, protocolType string, state groupState) {
		groups[name] = kmsg.ListGroupsResponseGroup{
			Group:        name,
			ProtocolType: protocolType,
			GroupState:   string(state),
			GroupType:    classicType,
		}
	}

	err := c.server.coordinatorOf(call).forEach(func(name string, g *group, _ time.Time) {
		add(name, g.protocolType, g.state)
	})
	if err != nil {
		return nil, err
	}
	if err := call.HoldResponse(len(groups) * listedGroupMemory); err != nil {
		return nil, err
	}

	return groups, forEachSubscription(call, func(s kafkastore.Subscription, _ string) error {
		_, listed := groups[s.Group]
		if !listed {
			add(s.Group, consumerProtocol, stateEmpty)
		}
		return call.HoldResponse(len(groups) * listedGroupMemory)
	})
}

// findSubscriptions checks an access level, and returns the subscriptions of some groups.
func findSubscriptions(
	call *service.Call, level service.Access, names []string,
) (map[string][]kafkastore.Subscription, error) {
	if err := call.Require(level); err != nil {
		return nil, err
	}

	found := map[string][]kafkastore.Subscription{}
	for _, name := range names {
		found[name] = nil
	}

	return found, forEachSubscription(call, func(s kafkastore.Subscription, _ string) error {
		list, isWanted := found[s.Group]
		if !isWanted {
			return nil
		}
		found[s.Group] = append(list, s)
		return call.Reserve(offsetMemory + len(s.Group))
	})
}

func (c *conn) describeGroups(call *service.Call, req *kmsg.DescribeGroupsRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.DescribeGroupsResponse)
	stored, storedErr := findSubscriptions(call, service.AccessReadOnly, req.Groups)

	size := 0
	seen := map[string]bool{} // a large group could otherwise be described 10,000 times
	for _, name := range req.Groups {
		if seen[name] {
			continue
		}
		seen[name] = true

		out := kmsg.NewDescribeGroupsResponseGroup()
		out.Group = name
		out.ErrorCode = c.groupCode(call, cmp.Or(storedErr, c.describeGroup(call, &out, len(stored[name]) > 0)))
		resp.Groups = append(resp.Groups, out)

		size += listedGroupMemory
		for _, m := range out.Members {
			size += memberMemory + len(m.ProtocolMetadata) + len(m.MemberAssignment)
		}
	}
	return resp, call.HoldResponse(size)
}

// describeGroup completes out, which has the name of the group.
func (c *conn) describeGroup(call *service.Call, out *kmsg.DescribeGroupsResponseGroup, hasOffsets bool) error {
	h, err := c.openGroup(call, out.Group, service.AccessReadOnly)
	if err != nil {
		return err
	}

	err = h.use(func(g *group, _ time.Time) error {
		out.State = string(g.state)
		out.ProtocolType = g.protocolType
		for _, m := range g.members {
			described := kmsg.DescribeGroupsResponseGroupMember{
				MemberID:   m.id,
				InstanceID: m.instanceID,
				ClientID:   m.clientID,
				ClientHost: "/" + m.host, // as Java prints an address
			}
			if g.state == stateStable {
				out.Protocol = g.protocol
				described.ProtocolMetadata, _ = m.metadata(g.protocol)
				described.MemberAssignment = m.assignment
			}
			out.Members = append(out.Members, described)
		}
		return nil
	})
	if err != nil || len(out.Members) > 0 {
		return err
	}

	out.State = string(stateDead)
	if hasOffsets {
		out.State = string(stateEmpty)
		out.ProtocolType = consumerProtocol
	}
	return nil
}

func (c *conn) deleteGroups(call *service.Call, req *kmsg.DeleteGroupsRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.DeleteGroupsResponse)
	stored, storedErr := findSubscriptions(call, service.AccessAdmin, req.Groups)
	for _, name := range req.Groups {
		err := storedErr
		if err == nil {
			err = c.deleteGroup(call, name, stored[name])
		}
		delete(stored, name) // a name may repeat
		code := c.groupCode(call, err)
		resp.Groups = append(resp.Groups, kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: code})
	}
	return resp, nil
}

func requireEmpty(g *group, _ time.Time) error {
	if len(g.members) > 0 {
		return kerr.NonEmptyGroup
	}
	return nil
}

// openForDeletion is like openGroup, but requires a group that has offsets and no members.
func (c *conn) openForDeletion(call *service.Call, name string, hasOffsets bool) (groupHandle, error) {
	h, err := c.openGroup(call, name, service.AccessAdmin)
	if err == nil && hasOffsets {
		err = c.server.restoreGroup(call, h)
	}
	if err == nil {
		err = h.use(requireEmpty)
	}
	if err == nil && !hasOffsets {
		err = kerr.GroupIDNotFound
	}
	return h, err
}

func (c *conn) deleteGroup(call *service.Call, name string, subscriptions []kafkastore.Subscription) error {
	h, err := c.openForDeletion(call, name, len(subscriptions) > 0)
	if err != nil {
		return err
	}

	for _, s := range subscriptions {
		err := call.Offsets().Scan(call.Context(), s.Prefix(), func(page []kafkastore.Offset) error {
			return h.write(kafkastore.Deletions(page), requireEmpty)
		})
		if err != nil {
			return err
		}
	}

	call.LogChange().Str("group", name).Msg("Kafka group deleted")
	return nil
}

// offsetDelete deletes single offsets. Without it, a group that no longer reads one of its topics
// would show a growing lag there forever.
func (c *conn) offsetDelete(call *service.Call, req *kmsg.OffsetDeleteRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.OffsetDeleteResponse)
	var names []string
	for _, t := range req.Topics {
		names = append(names, t.Topic)
	}

	stored, storedErr := findSubscriptions(call, service.AccessAdmin, []string{req.Group})
	h, err := c.openForDeletion(call, req.Group, len(stored[req.Group]) > 0)
	if err := cmp.Or(storedErr, err); err != nil {
		resp.ErrorCode = c.groupCode(call, err)
		return resp, nil
	}

	topics, err := c.lookUpTopics(call, service.AccessAdmin, names)
	if err != nil {
		return nil, err
	}

	ops := map[string]kv.Op{} // a partition may be named twice
	for _, named := range req.Topics {
		t := topics[named.Topic]
		out := kmsg.OffsetDeleteResponseTopic{Topic: named.Topic}
		for _, p := range named.Partitions {
			f := t.check(p.Partition)
			if !f.failed() {
				key := kafkastore.Subscription{Queue: t.queue.ID, Group: req.Group}.At(p.Partition).Key()
				ops[key] = kv.Op{Kind: kv.Delete, Key: key}
			}
			out.Partitions = append(out.Partitions,
				kmsg.OffsetDeleteResponseTopicPartition{Partition: p.Partition, ErrorCode: f.number()})
		}
		resp.Topics = append(resp.Topics, out)
	}

	resp.ErrorCode = c.groupCode(call, h.write(slices.Collect(maps.Values(ops)), requireEmpty))
	if resp.ErrorCode == 0 {
		call.LogChange().Str("group", req.Group).Int("partitions", len(ops)).Msg("Kafka offsets deleted")
	}
	return resp, nil
}
