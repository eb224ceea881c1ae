package api

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// damage flips a bit in the message of the queue q that has this transaction ID, and returns a
// function that gives up the message's append.
func (f *fixture) damage(t *testing.T, id string) (giveUp func()) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	dirs, err := f.fs.List("segments")
	check(err)
	dir := f.fs.PathJoin("segments", dirs[0])
	names, err := f.fs.List(dir)
	check(err)

	file, err := f.fs.OpenReadWrite(f.fs.PathJoin(dir, names[0]), "")
	check(err)
	data, err := io.ReadAll(file)
	check(err)

	at := bytes.Index(data, []byte(`"`+id+`"`))
	_, err = file.WriteAt([]byte{data[at] ^ 1}, int64(at))
	check(errors.Join(err, file.Close()))

	c := command.GiveUp{Queue: 1}
	view := f.segments.View(1)
	for h, err := range view.Headers(record.Beginning, retention.Forever) {
		check(err)
		ignore := func(*record.Header, int64, segment.Message) error { return nil }
		if view.Read(t.Context(), []record.Header{h}, ignore) != nil {
			c.Appends = c.Appends.With([]retention.Append{retention.AppendOf(h)})
		}
	}
	return func() { f.run(t, 1, command.KindGiveUp, c.Append(nil)) }
}

// newFixtureWithAppends pushes one append for each list of transaction IDs.
func newFixtureWithAppends(t *testing.T, appends ...string) *fixture {
	f := newFixture(t, nil)
	for _, ids := range appends {
		f.pushIDs(t, "p", strings.Fields(ids)...)
	}
	return f
}

func TestReadersPassOverGivenUpRecords(t *testing.T) {
	f := newFixtureWithAppends(t, "a", "b c", "d", "e")
	f.damage(t, "b")
	f.damage(t, "e")()
	fetch := func(offset string, parts ...string) {
		t.Helper()
		body := `{"entries":[{"queue":"q","partition":"p","offset":` + offset + `}]}`
		if text := f.contains(t, 200, "POST fetch", body, parts...); strings.Contains(text, `"c"`) {
			t.Error(text)
		}
	}
	fetch("0", `"a"`, `{"offset":3,`, `"logStartOffset":0}`)
	fetch("2", `[{"offset":3,`, `"skippedTo":3`)
	fetch("4", `"records":[]`, `"skippedTo":5`)
	f.contains(t, 200, "GET messages?queue=q", "", `"a"`, `"d"`)
	f.contains(t, 200, "GET messages/1/d", "")
	f.contains(t, 404, "GET messages/1/c", "")
}

func TestGroupMissesGivenUpMessagesOnce(t *testing.T) {
	f := newFixtureWithAppends(t, "a", "b c", "d", "e")
	f.damage(t, "b")
	giveUp := f.damage(t, "e")
	f.expect(t, 500, "GET", "/api/v1/pop/queue/q?batch=9", "")
	giveUp()
	f.ack(t, "ok", f.pop(t, "?batch=9", "a")...)
	f.ack(t, "ok", f.pop(t, "?batch=9", "d")...)
	f.pop(t, "?batch=9", "")
	f.setOptions(t, `"retentionEnabled":true,"retentionSeconds":1`)
	f.retain(t)
	f.expectMissedByDefaultGroup(t, 3)
}

func TestAutoAckCompletesNoMessagesThatItCannotRead(t *testing.T) {
	f := newFixtureWithAppends(t, "a", "b", "c", "d")
	giveUp := f.damage(t, "c")
	f.status.Damage = []raftnode.Damage{{File: "segment"}}
	f.contains(t, 200, "GET pop/queue/q?autoAck=true&batch=1", "", `"a"`, `"leaseId":""`)
	for range 3 {
		f.expect(t, 500, "GET", "/api/v1/pop/queue/q?autoAck=true&batch=9", "")
	}
	giveUp()
	f.pop(t, "?autoAck=true&batch=9", "b")
	f.pop(t, "?autoAck=true&batch=9", "d")
	f.pop(t, "?batch=9", "")
	f.expectMissedByDefaultGroup(t, 1)
}

// autoAck delivers at most once, also if the lease ends while a node with damage reads the messages.
func TestAutoAckDeliversNothingThatAnotherConsumerGot(t *testing.T) {
	f := newFixtureWithAppends(t, "a")
	f.status.Damage = []raftnode.Damage{{File: "segment"}}
	f.beforeAck = func() {
		f.run(t, 5, command.KindTick, nil)
		f.pop(t, "", "a")
	}
	f.expect(t, 503, "GET", "/api/v1/pop/queue/q?autoAck=true&leaseSeconds=5", "")
}

func (f *fixture) expectMissedByDefaultGroup(t *testing.T, want int64) {
	t.Helper()
	err := f.st.Read(func(r *state.Reader) error {
		if got := r.Consumers(1).Group(consume.DefaultGroup).Missed().Messages; got != want {
			t.Errorf("the group has missed %d messages, want %d", got, want)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestConflationDeliversTheNewestMessageThatIsNotGivenUp(t *testing.T) {
	f := newFixtureWithAppends(t, "a", "b", "c", "d", "e")
	f.damage(t, "a")
	f.damage(t, "d")
	f.damage(t, "e")()
	const query = "?consumerGroup=g&subscriptionMode=all&conflation=true"
	f.ack(t, "ok", f.pop(t, query, "c")...)
	f.pop(t, query, "")
}

func TestLeasedMessagesCanBeAckedAfterAGiveUp(t *testing.T) {
	f := newFixtureWithAppends(t, "a", "b", "c")
	m := f.pop(t, "?batch=9", "a b c")
	f.damage(t, "b")()
	// A new handler is like another node, which has to read the lease's records.
	other, err := newHandler(options{Broker: f.fakeBroker, serviceOptions: service.Options{
		MaxBody: 1 << 20, Rand: &counterReader{}, Now: time.Now,
	}})
	if err != nil {
		t.Fatal(err)
	}
	f.handler = other
	f.ack(t, "ok ok dlq", m[0], m[1].as("dlq"), m[2].as("dlq"))
	f.pop(t, "", "")
}

func TestGroupPassesOverAGivenUpMessageThatWaitsForARetry(t *testing.T) {
	f := newFixtureWithAppends(t, "a", "b")
	f.setOptions(t, `"retryDelay":5000`)
	f.ack(t, "ok", f.pop(t, "?batch=1", "a")[0].as("failed"))
	f.damage(t, "a")()
	f.run(t, 6, command.KindTick, nil)
	if m := f.pop(t, "", "b"); m[0].DeliveryAttempt != 1 {
		t.Errorf("the next message has attempt %d", m[0].DeliveryAttempt)
	}
	f.expectMissedByDefaultGroup(t, 1)
}

// If apply had to read the message in any of these cases, the state would fail.
func TestUnreadableMessageGetsNoDeadLetter(t *testing.T) {
	for name, fail := range map[string]func(*testing.T, *fixture, popped){
		"ack": func(t *testing.T, f *fixture, m popped) {
			f.expect(t, 500, "POST", "/api/v1/ack", toJSON(m.as("dlq")))
		},
		"transaction": func(t *testing.T, f *fixture, m popped) {
			m.Type = "ack"
			f.expect(t, 500, "POST", "/api/v1/transaction", operations(toJSON(m.as("dlq"))))
		},
		"delivery limit": func(t *testing.T, f *fixture, _ popped) {
			f.run(t, 6, command.KindTick, nil)
			f.pop(t, "", "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixtureWithAppends(t, "a", "b")
			f.setOptions(t, `"deliveryLimit":1,"leaseTime":5`)
			m := f.pop(t, "?batch=1", "a")

			giveUp := f.damage(t, "a")
			fail(t, f, m[0])
			giveUp()
			f.run(t, 6, command.KindTick, nil)
			f.pop(t, "", "b")
		})
	}
}
