package kafka

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
)

const (
	// The upper limit is Kafka's default. A member that has crashed keeps its partitions that long.
	minSessionTimeout = time.Second
	maxSessionTimeout = 30 * time.Minute
	// maxNameBytes limits the name of a group or a protocol, a client.id and a group.instance.id.
	maxNameBytes = kafkastore.MaxNameBytes
	maxProtocols = 8 // of one member
)

// openGroup checks the caller's access level and the name of a group.
func (c *conn) openGroup(call *service.Call, name string, level service.Access) (groupHandle, error) {
	h := groupHandle{coordinator: c.server.coordinatorOf(call), store: call, name: name}
	return h, cmp.Or(call.Require(level), checkGroupName(name))
}

func checkGroupName(name string) error {
	if !kafkastore.IsGroupName(name) {
		return fmt.Errorf("%w A group.id has 1 to %d bytes of UTF-8, without control characters",
			kerr.InvalidGroupID, maxNameBytes)
	}
	return nil
}

// openAsMember is like openGroup, for a client that consumes, perhaps only in some queues. It also
// restores the group. who need not be a member.
func (c *conn) openAsMember(call *service.Call, name string, who identity) (groupHandle, error) {
	h := groupHandle{coordinator: c.server.coordinatorOf(call), store: call, name: name}
	if err := cmp.Or(call.RequireIn(service.AccessConsume), checkGroupName(name)); err != nil {
		return h, err
	}
	if err := c.server.restoreGroup(call, h); err != nil {
		return h, err
	}
	return h, h.authorizeMember(call, who)
}

// groupCode returns the error code of a group request. err is nil, a *kerr.Error, an error of an
// service.Call, or a *kerr.Error wrapped in an explanation. These responses have no room for a
// text, so the last two kinds are logged.
func (c *conn) groupCode(call *service.Call, err error) int16 {
	if err == nil {
		return 0
	}

	code, ok := errors.AsType[*kerr.Error](err)
	if ok {
		if errors.Unwrap(err) != nil {
			c.server.warn(call.Log(), "group "+code.Message).Err(err).Msg("Kafka request rejected")
		}
		return code.Code
	}

	if call.Context().Err() != nil { // the client has left, or the node stops
		return kerr.NotCoordinator.Code
	}

	f := c.translate(call, err, kerr.CoordinatorNotAvailable)
	switch f.code {
	case kerr.TopicAuthorizationFailed:
		return kerr.GroupAuthorizationFailed.Code
	case kerr.NotLeaderForPartition:
		return kerr.NotCoordinator.Code
	}
	return f.number()
}

// await passes a request to its group, and waits for the reply on waiting. That can take as long as
// the longest rebalance timeout of the members. Meanwhile only the group holds memory, so the
// caller must keep no reference to the request.
func (c *conn) await(call *service.Call, h groupHandle, waiting chan reply, submit groupFunc) reply {
	if err := h.use(submit); err != nil {
		return reply{err: err}
	}

	call.ReleaseBody()
	c.tracker.Waiting()
	select {
	case r := <-waiting:
		return r
	case <-c.reading.Done():
		_ = h.use(func(g *group, now time.Time) error { // an error means that the group is gone
			g.abandon(now, waiting)
			return nil
		})
		return reply{err: kerr.NotCoordinator}
	}
}

func (c *conn) joinGroup(call *service.Call, req *kmsg.JoinGroupRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.JoinGroupResponse)
	protocolType := req.ProtocolType
	h, err := c.openAsMember(call, req.Group, identity{id: req.MemberID, instanceID: req.InstanceID})
	m, invalid := c.newMember(req)
	r := reply{err: cmp.Or(err, invalid)}
	if r.err == nil {
		r.err = h.authorizeJoin(call, protocolType, m)
	}

	var topics map[string]bool
	if r.err == nil && protocolType == consumerProtocol {
		topics = subscribedTopics(m.protocols)
		m.loading, r.err = findLoading(call, slices.Collect(maps.Keys(topics)))
	}

	if r.err == nil {
		m.queues = call.Queues()
		r = c.await(call, h, m.waiting, func(g *group, now time.Time) error {
			if protocolType == consumerProtocol {
				g.removeStrangers(now, m, topics)
			}
			if len(g.members) == 0 { // such a group holds no memory
				g.memory = call.NewGroupMemory(m.queues)
			}
			return g.join(now, protocolType, m)
		})
	}

	resp.ErrorCode = c.groupCode(call, r.err)
	resp.Protocol = &r.protocol
	if r.err != nil {
		return resp, nil
	}

	resp.Generation = r.generation
	resp.ProtocolType = &r.protocolType
	resp.LeaderID = r.leader
	resp.MemberID = r.memberID
	resp.Members = r.members

	size := 0
	for _, m := range r.members {
		size += memberMemory + len(m.ProtocolMetadata)
	}
	return resp, call.ReserveResponse(size)
}

// newMember checks a JoinGroup, and copies what the group keeps of it.
func (c *conn) newMember(req *kmsg.JoinGroupRequest) (*member, error) {
	m := &member{
		identity:         identity{id: req.MemberID, instanceID: req.InstanceID},
		clientID:         c.clientID,
		sessionTimeout:   time.Duration(req.SessionTimeoutMillis) * time.Millisecond,
		rebalanceTimeout: time.Duration(req.RebalanceTimeoutMillis) * time.Millisecond,
		waiting:          make(chan reply, 1),
	}
	m.host, _, _ = net.SplitHostPort(c.socket.RemoteAddr().String()) // a TCP address is always valid

	if m.rebalanceTimeout <= 0 { // version 0 has none
		m.rebalanceTimeout = m.sessionTimeout
	}
	if m.id == "" {
		m.id = m.clientID + "-" + uuid.NewString()
		m.isNew = true
	}

	if m.sessionTimeout < minSessionTimeout || m.sessionTimeout > maxSessionTimeout {
		return nil, fmt.Errorf("%w session.timeout.ms=%d: give %d to %d", kerr.InvalidSessionTimeout,
			req.SessionTimeoutMillis, minSessionTimeout.Milliseconds(), maxSessionTimeout.Milliseconds())
	}
	if req.ProtocolType == "" || len(req.Protocols) == 0 || len(req.Protocols) > maxProtocols {
		return nil, fmt.Errorf("%w A member needs a protocol type, and 1 to %d assignors",
			kerr.InconsistentGroupProtocol, maxProtocols)
	}

	longest := len(req.ProtocolType)
	if req.InstanceID != nil {
		longest = max(longest, len(*req.InstanceID))
	}
	for _, p := range req.Protocols {
		longest = max(longest, len(p.Name))
		kept := kmsg.JoinGroupRequestProtocol{Name: p.Name, Metadata: append([]byte{}, p.Metadata...)} // never nil
		m.protocols = append(m.protocols, kept)
	}
	if longest > maxNameBytes {
		return nil, fmt.Errorf("%w A group.instance.id, or the name of a protocol, has at most %d bytes",
			kerr.InvalidRequest, maxNameBytes)
	}
	return m, nil
}

func (c *conn) syncGroup(call *service.Call, req *kmsg.SyncGroupRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.SyncGroupResponse)
	who := identity{id: req.MemberID, instanceID: req.InstanceID}
	generation := req.Generation
	h, err := c.openAsMember(call, req.Group, who)
	if err == nil {
		err = storeAssignments(call, h, req)
	}

	r := reply{err: err}
	if err == nil {
		waiting := make(chan reply, 1)
		r = c.await(call, h, waiting, func(g *group, now time.Time) error {
			return g.sync(now, who, generation, waiting)
		})
	}

	resp.ErrorCode = c.groupCode(call, r.err)
	if r.err == nil {
		resp.ProtocolType = &r.protocolType
		resp.Protocol = &r.protocol
		resp.MemberAssignment = r.assignment
	}
	return resp, nil
}

// storeAssignments puts a new snapshot into the group's fence, if the request is from the leader. That
// also makes the commits fail that earlier generations have in flight (invariant 6).
func storeAssignments(call *service.Call, h groupHandle, req *kmsg.SyncGroupRequest) error {
	who := identity{id: req.MemberID, instanceID: req.InstanceID}
	assignments := map[string][]byte{}
	for _, a := range req.GroupAssignment {
		assignments[a.MemberID] = a.MemberAssignment
	}

	snapshotLimit := 0 // a group must keep working while its tenant is over the storage quota
	if len(assignments) > 0 && call.ReserveStorage(maxSnapshotBytes) == nil {
		snapshotLimit = maxSnapshotBytes
	}

	isCurrent := func(g *group, now time.Time) error { return g.heartbeat(now, who, req.Generation) }
	isLeader := false
	err := h.use(func(g *group, now time.Time) error {
		if err := isCurrent(g, now); err != nil {
			return err
		}
		isLeader = who.id == g.members[0].id
		return g.assign(who, assignments, snapshotLimit)
	})

	if err == nil && isLeader {
		_, err = h.updateFence(false, isCurrent)
	}
	return err
}

func (c *conn) heartbeat(call *service.Call, req *kmsg.HeartbeatRequest) (kmsg.Response, error) {
	who := identity{id: req.MemberID, instanceID: req.InstanceID}
	beat := func(g *group, now time.Time) error { return g.heartbeat(now, who, req.Generation) }
	renew := false
	var loading []string

	h, err := c.openAsMember(call, req.Group, who)
	if err == nil {
		err = h.use(func(g *group, now time.Time) error {
			err := beat(g, now)
			renew = err == nil && now.After(g.renewFenceAt)
			if renew {
				g.renewFenceAt = now.Add(fenceRenewal)
			}
			if err == nil {
				i, _ := g.find(who) // beat has found the member
				loading = g.members[i].loading
			}
			return err
		})
	}

	if renew {
		_, _ = h.updateFence(true, beat) // the fence outlasts two renewals that fail
	}
	if len(loading) > 0 {
		err = h.rebalanceIfLoaded(call, loading, beat)
	}

	resp := req.ResponseKind().(*kmsg.HeartbeatResponse)
	resp.ErrorCode = c.groupCode(call, err)
	return resp, nil
}

// findLoading returns those of the topics that are not loaded from the lake yet.
func findLoading(call *service.Call, topics []string) (loading []string, _ error) {
	err := call.LookUp(len(topics), func(rd *state.Reader, i int) error {
		q, exists := rd.Queue(call.Tenant(), topics[i])
		if exists && q.Loading != "" {
			loading = append(loading, q.Name)
		}
		return nil
	})
	return loading, err
}

// rebalanceIfLoaded starts a rebalance if one of the topics is no longer loading. Such a topic had no partitions
// to assign. librdkafka remembers the lost cluster's partitions, so it sees no change, and would never join again.
func (h groupHandle) rebalanceIfLoaded(call *service.Call, topics []string, isCurrent groupFunc) error {
	loading, err := findLoading(call, topics)
	if err != nil || len(loading) == len(topics) {
		return err
	}

	return h.use(func(g *group, now time.Time) error {
		if err := isCurrent(g, now); err != nil {
			return err
		}
		g.rebalance(now)
		return kerr.RebalanceInProgress
	})
}

func (c *conn) leaveGroup(call *service.Call, req *kmsg.LeaveGroupRequest) (kmsg.Response, error) {
	if len(req.Members) > maxMembers {
		return nil, malformed("more than %d members in one request", maxMembers)
	}

	resp := req.ResponseKind().(*kmsg.LeaveGroupResponse)
	h, err := c.openAsMember(call, req.Group, identity{})
	byInstance := func(m kmsg.LeaveGroupRequestMember) bool { return m.MemberID == "" }
	if err == nil && slices.ContainsFunc(req.Members, byInstance) {
		err = h.authorizeOutsider(call)
	}
	if err != nil {
		resp.ErrorCode = c.groupCode(call, err)
		return resp, nil
	}

	leave := func(who identity) int16 {
		wasLast := false
		err := h.use(func(g *group, now time.Time) error {
			wasLast = len(g.members) == 1
			return g.leave(now, who)
		})
		if err == nil && wasLast {
			_, _ = h.updateFence(false, requireEmpty) // clears the snapshot, which otherwise expires
		}
		return c.groupCode(call, err)
	}

	if req.Version < 3 {
		resp.ErrorCode = leave(identity{id: req.MemberID})
		return resp, nil
	}

	for _, m := range req.Members {
		code := leave(identity{id: m.MemberID, instanceID: m.InstanceID})
		if code != 0 && code != kerr.UnknownMemberID.Code && code != kerr.FencedInstanceID.Code {
			resp.ErrorCode = code // the error is about the group
			resp.Members = nil
			break
		}
		resp.Members = append(resp.Members, kmsg.LeaveGroupResponseMember{
			MemberID:   m.MemberID,
			InstanceID: m.InstanceID,
			ErrorCode:  code,
		})
	}
	return resp, nil
}
