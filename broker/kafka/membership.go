package kafka

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/api"
)

const (
	// The upper limit is Kafka's default. A member that has crashed keeps its partitions that long.
	minSessionTimeout = time.Second
	maxSessionTimeout = 30 * time.Minute
	// maxNameBytes limits the name of a group or a protocol, a client.id and a group.instance.id.
	maxNameBytes = 255
	maxProtocols = 16 // of one member
)

// groupOf checks the caller's access level and the name of a group.
func groupOf(call *api.Call, name string, level api.Access) (groupKey, error) {
	key := groupKey{tenant: call.Tenant(), name: name}
	if err := call.Require(level); err != nil {
		return key, err
	}
	isText := utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
	if name == "" || len(name) > maxNameBytes || !isText {
		return key, fmt.Errorf("%w: a group.id has 1 to %d bytes of UTF-8, without control characters",
			kerr.InvalidGroupID, maxNameBytes)
	}
	return key, nil
}

// groupCode returns the error code of a group request. err is nil, a *kerr.Error, an error of an
// api.Call, or a *kerr.Error wrapped in an explanation. These responses have no room for a text, so
// the last two kinds are logged.
func (c *conn) groupCode(call *api.Call, err error) int16 {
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
	f := c.translate(call, err, kerr.CoordinatorNotAvailable)
	switch f.code {
	case kerr.TopicAuthorizationFailed:
		return kerr.GroupAuthorizationFailed.Code
	case kerr.NotLeaderForPartition:
		return kerr.NotCoordinator.Code
	}
	return f.number()
}

// asMember is like coordinator.withGroup, for a request of a member.
func (c *conn) asMember(call *api.Call, name string, use func(*group, time.Time) error) error {
	key, err := groupOf(call, name, api.AccessConsume)
	if err == nil {
		_, err = c.server.coordinator.withGroup(key, use)
	}
	return err
}

// await passes a request to its group, and waits for the reply on waiting. That can take as long as
// the longest rebalance timeout of the members. Meanwhile only the group holds memory, so the
// caller must keep no reference to the request.
func (c *conn) await(call *api.Call, name string, waiting chan reply, submit func(*group, time.Time) error) reply {
	if err := c.asMember(call, name, submit); err != nil {
		return reply{err: err}
	}
	call.ReleaseBody()
	c.tracker.Waiting()
	select {
	case r := <-waiting:
		return r
	case <-c.reading.Done():
		_ = c.asMember(call, name, func(g *group, now time.Time) error { // an error means that the group is gone
			g.abandon(now, waiting)
			return nil
		})
		return reply{err: kerr.NotCoordinator}
	}
}

func (c *conn) joinGroup(call *api.Call, req *kmsg.JoinGroupRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.JoinGroupResponse)
	protocolType := req.ProtocolType
	m, err := c.newMember(req)
	r := reply{err: err}
	if err == nil {
		r = c.await(call, req.Group, m.waiting, func(g *group, now time.Time) error {
			if g.memory == nil {
				g.memory = call.NewGroupMemory()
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
		return nil, fmt.Errorf("%w: session.timeout.ms=%d: give %d to %d", kerr.InvalidSessionTimeout,
			req.SessionTimeoutMillis, minSessionTimeout.Milliseconds(), maxSessionTimeout.Milliseconds())
	}
	if req.ProtocolType == "" || len(req.Protocols) == 0 || len(req.Protocols) > maxProtocols {
		return nil, fmt.Errorf("%w: a member needs a protocol type, and 1 to %d assignors",
			kerr.InconsistentGroupProtocol, maxProtocols)
	}
	longest := len(req.ProtocolType)
	if req.InstanceID != nil {
		longest = max(longest, len(*req.InstanceID))
	}
	for _, p := range req.Protocols {
		longest = max(longest, len(p.Name))
		kept := kmsg.JoinGroupRequestProtocol{Name: p.Name, Metadata: bytes.Clone(p.Metadata)}
		m.protocols = append(m.protocols, kept)
	}
	if longest > maxNameBytes {
		return nil, fmt.Errorf("%w: a group.instance.id, or the name of a protocol, has at most %d bytes",
			kerr.InvalidRequest, maxNameBytes)
	}
	return m, nil
}

func (c *conn) syncGroup(call *api.Call, req *kmsg.SyncGroupRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.SyncGroupResponse)
	who := identity{id: req.MemberID, instanceID: req.InstanceID}
	generation := req.Generation
	assignments := map[string][]byte{}
	for _, a := range req.GroupAssignment {
		assignments[a.MemberID] = a.MemberAssignment
	}
	err := c.asMember(call, req.Group, func(g *group, now time.Time) error {
		return g.heartbeat(now, who, generation)
	})
	if err == nil && len(assignments) > 0 { // partitions are about to change hands (invariant 6)
		err = deleteFence(call, req.Group)
	}
	r := reply{err: err}
	if err == nil {
		waiting := make(chan reply, 1)
		r = c.await(call, req.Group, waiting, func(g *group, now time.Time) error {
			return g.sync(now, who, generation, assignments, waiting)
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

func (c *conn) heartbeat(call *api.Call, req *kmsg.HeartbeatRequest) (kmsg.Response, error) {
	err := c.asMember(call, req.Group, func(g *group, now time.Time) error {
		return g.heartbeat(now, identity{id: req.MemberID, instanceID: req.InstanceID}, req.Generation)
	})
	resp := req.ResponseKind().(*kmsg.HeartbeatResponse)
	resp.ErrorCode = c.groupCode(call, err)
	return resp, nil
}

func (c *conn) leaveGroup(call *api.Call, req *kmsg.LeaveGroupRequest) (kmsg.Response, error) {
	if len(req.Members) > maxMembers {
		return nil, malformed("more than %d members in one request", maxMembers)
	}
	resp := req.ResponseKind().(*kmsg.LeaveGroupResponse)
	leave := func(who identity) int16 {
		err := c.asMember(call, req.Group, func(g *group, now time.Time) error { return g.leave(now, who) })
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
