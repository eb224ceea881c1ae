package kafka

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/service"
)

// These tests cover the rules of a group that depend on time or on lost connections.

const (
	testSession   = 10 * time.Second
	testRebalance = time.Minute
)

func expectError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

// groupFixture is a group with a clock and a memory budget.
type groupFixture struct {
	group
	t    *testing.T
	now  time.Time
	held int
}

func (f *groupFixture) Resize(size int) error {
	f.held = size
	return nil
}

// newStableGroup returns a group with the members a and b, in generation 1.
func newStableGroup(t *testing.T) *groupFixture {
	f := &groupFixture{t: t, now: time.Unix(1000, 0)}
	f.memory = f
	a := f.sendJoin(identity{id: "a"})
	f.advance(initialDelay - time.Second)
	f.sendJoin(identity{id: "b", instanceID: new("host-b")})
	f.advance(time.Second)
	f.expectGeneration(a, 1, 2)
	b := f.sendSync("b", map[string][]byte{"b": []byte("ignored")})
	f.sendSync("a", map[string][]byte{"b": []byte("partitions")})
	got := f.reply(b).assignment
	if string(got) != "partitions" {
		t.Fatalf("b was assigned %q", got)
	}
	return f
}

func (f *groupFixture) advance(d time.Duration) {
	f.now = f.now.Add(d)
	f.expire(f.now)
}

func (f *groupFixture) sendJoin(who identity) chan reply {
	f.t.Helper()
	_, unknown := f.find(who)
	waiting := make(chan reply, 1)
	expectError(f.t, f.join(f.now, "consumer", &member{
		identity:         who,
		isNew:            unknown != nil,
		sessionTimeout:   testSession,
		rebalanceTimeout: testRebalance,
		protocols:        []kmsg.JoinGroupRequestProtocol{{Name: "range"}},
		waiting:          waiting,
	}), nil)
	return waiting
}

func (f *groupFixture) sendSync(id string, assignments map[string][]byte) chan reply {
	f.t.Helper()
	waiting := make(chan reply, 1)
	expectError(f.t, f.assign(identity{id: id}, assignments, maxSnapshotBytes), nil)
	expectError(f.t, f.sync(f.now, identity{id: id}, f.generation, waiting), nil)
	return waiting
}

func (f *groupFixture) expectHeartbeat(id string, want error) {
	f.t.Helper()
	expectError(f.t, f.heartbeat(f.now, identity{id: id}, f.generation), want)
}

func (f *groupFixture) reply(waiting chan reply) reply {
	f.t.Helper()
	if len(waiting) == 0 {
		f.t.Fatal("the request still waits")
	}
	return <-waiting
}

func (f *groupFixture) expectGeneration(leader chan reply, generation int32, members int) {
	f.t.Helper()
	r := f.reply(leader)
	if r.err != nil || r.generation != generation || len(r.members) != members {
		f.t.Fatalf("got %+v, want generation %d with %d members", r, generation, members)
	}
}

func TestSilentMembersExpireAndFreeTheirMemory(t *testing.T) {
	f := newStableGroup(t)
	f.advance(testSession - time.Second)
	f.expectHeartbeat("b", nil)
	f.advance(time.Second)
	f.expectHeartbeat("a", kerr.UnknownMemberID)
	f.expectHeartbeat("b", kerr.RebalanceInProgress)
	f.expectGeneration(f.sendJoin(identity{id: "b"}), 2, 1)
	f.advance(testSession)
	if f.held != 0 {
		t.Errorf("an empty group holds %d bytes", f.held)
	}
}

func TestMemberThatOnlySendsHeartbeatsCannotBlockARebalance(t *testing.T) {
	f := newStableGroup(t)
	a := f.sendJoin(identity{id: "a"})
	for range testRebalance / time.Second {
		f.expectHeartbeat("b", kerr.RebalanceInProgress)
		f.advance(time.Second)
	}
	f.expectGeneration(a, 2, 1)
}

func TestLeaderThatAssignsNothingIsReplaced(t *testing.T) {
	f := newStableGroup(t)
	f.sendJoin(identity{id: "a"})
	f.sendJoin(identity{id: "b"})
	b := f.sendSync("b", nil)
	for range testRebalance / time.Second {
		f.expectHeartbeat("a", nil)
		f.advance(time.Second)
	}
	expectError(t, f.reply(b).err, kerr.RebalanceInProgress)
	f.expectGeneration(f.sendJoin(identity{id: "b"}), 3, 1)
}

func TestNewMemberThatDisconnectsGetsNoPartitions(t *testing.T) {
	f := newStableGroup(t)
	f.abandon(f.now, f.sendJoin(identity{id: "c"}))
	f.sendJoin(identity{id: "b"})
	f.expectGeneration(f.sendJoin(identity{id: "a"}), 2, 2)
}

func TestRestartedStaticMemberFencesItsPredecessor(t *testing.T) {
	f := newStableGroup(t)
	f.sendJoin(identity{id: "b2", instanceID: new("host-b")})
	expectError(t, f.mayCommit(f.now, identity{id: "b", instanceID: new("host-b")}, 1), kerr.FencedInstanceID)
	f.expectGeneration(f.sendJoin(identity{id: "a"}), 2, 2)
}

func TestFormerLeaderSendsWaitingMembersAway(t *testing.T) {
	f := newStableGroup(t)
	waiting := f.sendJoin(identity{id: "c"})
	co := coordinator{
		leaderTerm: func() uint64 { return 0 },
		now:        func() time.Time { return f.now },
		term:       1,
		groups:     map[string]*group{"g": &f.group},
	}
	expectError(t, co.forEach(nil), kerr.NotCoordinator)
	expectError(t, f.reply(waiting).err, kerr.NotCoordinator)
	if f.held != 0 {
		t.Errorf("a dissolved group holds %d bytes", f.held)
	}
}

func TestRestoredMemberFencesNobodyAndExpiresOnTime(t *testing.T) {
	f := newStableGroup(t)
	var stored groupSnapshot
	expectError(t, json.Unmarshal(f.snapshot, &stored), nil)
	f.dissolve(f.now)
	expectError(t, f.restore(f.now.Add(time.Second-testSession), stored, f), nil)

	successor := identity{id: "b2", instanceID: new("host-b")}
	expectError(t, f.heartbeat(f.now, successor, 2), kerr.UnknownMemberID)
	f.expectHeartbeat("b", nil)
	expectError(t, f.heartbeat(f.now, successor, 2), kerr.FencedInstanceID)
	f.advance(time.Second)
	f.expectHeartbeat("a", kerr.UnknownMemberID)
}

func TestMemberWhoseTokenLacksATopicIsRemovedAlsoAfterAnElection(t *testing.T) {
	f := newStableGroup(t)
	f.members[0].queues, _ = service.NewQueueSet([]string{"events.*"})
	assigned := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "payments"}}}
	f.members[1].assignment = assigned.AppendTo(nil)
	var stored groupSnapshot
	expectError(t, json.Unmarshal(f.encodeSnapshot(maxSnapshotBytes), &stored), nil)
	expectError(t, f.restore(f.now, stored, f), nil)
	topics := subscribedTopics(f.members[1].subscriptions())

	f.removeStrangers(f.now, &member{identity: identity{id: "invented"}}, topics)
	expectError(t, f.heartbeat(f.now, identity{id: "a"}, 1), nil)

	f.removeStrangers(f.now, f.members[1], topics)
	expectError(t, f.heartbeat(f.now, identity{id: "a"}, 1), kerr.UnknownMemberID)
}
