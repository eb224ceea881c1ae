package state_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// sizedQueue is the queue q, with one partition and a retentionBytes.
type sizedQueue struct {
	*node
	next uint32
}

const (
	sizedSecond = record.Micros(1_000_000)
	sizedWait   = 60 // seconds for which retention waits for the sink
	// A push of sizedQueue takes between 1,100 and 1,200 bytes.
	roomForThreePushes = 3600
)

func sizeLimit(bytes int64) []command.Option {
	return []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRetentionBytes, Type: command.TypeInt, Int: bytes},
	}
}

func newSizedQueue(t *testing.T, options ...command.Option) *sizedQueue {
	q := &sizedQueue{node: newNode(t)}
	q.apply(1000*sizedSecond, configureCmd(command.Configure{Queue: "q", Options: options}))
	return q
}

// addSink registers the sink s, which has not mirrored anything yet.
func (q *sizedQueue) addSink() {
	batch := command.KV{Tenant: record.ProxyTenant}
	spec := sinkapi.SinkSpec{Name: "s", All: true, Start: "earliest", Wait: sizedWait * sizedSecond}
	err := q.Read(func(r *state.Reader) (err error) {
		batch.Ops, err = r.RegistrationOps(tenantOne, func(rs sinkstate.Registrations) sinkstate.Registrations {
			return rs.Add(spec, 1)
		})
		return err
	})
	if err != nil {
		q.t.Fatal(err)
	}
	q.apply(0, command.Command{Kind: command.KindKV, Body: batch.Append(nil)})
}

func (q *sizedQueue) push(pushes int) {
	for range pushes {
		messages := []string{"=" + strings.Repeat("x", 1000)}
		q.apply(0, pushCmd(&q.next, 0, item{queue: "q", partition: "p", messages: messages}))
	}
}

// run lets the cluster run for some seconds.
func (q *sizedQueue) run(seconds int) {
	for range seconds {
		q.apply(q.Now()+sizedSecond, tickCmd())
	}
}

// expect runs retention if it is due, and checks how many records are left and how many were lost.
func (q *sizedQueue) expect(left, lost int64) {
	q.t.Helper()
	var due []record.QueueID
	err := q.Read(func(r *state.Reader) (err error) {
		due, _, err = r.DueForRetention(1, 10)
		return err
	})
	if err != nil {
		q.t.Fatal(err)
	}
	if len(due) > 0 {
		q.apply(0, limitedRetainCmd(due...))
	}

	q.read(func(r *state.Reader) {
		p, _ := r.Partition(1, "p")
		gotLost := r.Losses(tenantOne, "s", "q").Records
		if p.Next-p.Start != left || gotLost != lost {
			q.t.Errorf("after %d pushes, %d records are left and %d lost, want %d and %d",
				p.Next, p.Next-p.Start, gotLost, left, lost)
		}
	})
}

func TestSizeLimitAppliesToRecordsFromBeforeItWasSet(t *testing.T) {
	q := &sizedQueue{node: newNode(t)}
	q.push(20)
	q.apply(0, configureCmd(command.Configure{Queue: "q", Options: sizeLimit(roomForThreePushes)}))
	q.expect(3, 0)
	q.push(1)
	q.expect(3, 0)
}

func TestSizeLimitKeepsTheNewestPush(t *testing.T) {
	q := newSizedQueue(t, sizeLimit(1)...)
	q.push(1)
	q.run(100)
	q.expect(1, 0)
	q.push(2)
	q.expect(1, 0)
}

func TestSizeLimitWaitsForASinkThatKeepsUp(t *testing.T) {
	q := newSizedQueue(t, sizeLimit(1)...)
	q.addSink()
	for window := 1; window <= 3; window++ {
		q.push(10)
		end := q.Now() + 1
		q.run(sizedWait - 1)
		q.expect(10, 0)
		q.apply(0, sinkPointerCmd("s", window, end))
		q.expect(1, 0)
	}
}

// The wait counts from the push that left no room for a record, however old the record is. The wait
// ends without another push.
func TestSizeLimitWaitsForAStuckSinkOnlyForItsWait(t *testing.T) {
	q := newSizedQueue(t, sizeLimit(roomForThreePushes)...)
	q.addSink()
	q.push(3)
	q.run(2 * sizedWait)
	q.push(2)
	q.run(20)
	q.push(4)
	q.run(sizedWait - 21)
	q.expect(9, 0)
	q.run(1)
	q.expect(7, 2)
	q.run(20)
	q.expect(3, 6)
}

func TestSizeLimitRespectsTheHold(t *testing.T) {
	q := newSizedQueue(t, append(sizeLimit(roomForThreePushes),
		command.Option{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: "s"},
		command.Option{Number: command.OptRetentionSinkHoldMaxSeconds, Type: command.TypeInt, Int: 200},
		// Without the size limit, this age would leave the hold without effect.
		command.Option{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: 1000})...)
	q.addSink()
	q.read(func(r *state.Reader) {
		config, _ := r.QueueByID(1)
		sinks, err := r.Registrations(tenantOne)
		if problems := config.OptionProblems(0, sinks); len(problems) > 0 || err != nil {
			t.Errorf("problems %v, error %v", problems, err)
		}
	})

	q.push(2)
	end := q.Now() + 1
	q.push(5)
	q.run(199)
	q.expect(7, 0)

	q.apply(0, sinkPointerCmd("s", 1, end))
	q.expect(5, 0)
	q.run(1)
	q.expect(3, 2)
}

// sizeWorkload is removalWorkload with size limits, and with a default retention that changes.
func sizeWorkload(seed uint64, n int) [][]byte {
	rng := rand.New(rand.NewPCG(seed, 9))
	entries := removalWorkload(seed, n)
	for i := n - 1; i > 5; i -= 1 + rng.IntN(6) {
		bytes := 1 + rng.Int64N(2*sealBytes)
		c := configureCmd(command.Configure{
			Queue: fmt.Sprintf("q%d", rng.IntN(3)), Mode: command.Replace, Options: sizeLimit(bytes),
		})
		if rng.IntN(3) == 0 {
			c = command.Command{Kind: command.KindKV, Body: state.DefaultRetention{Bytes: bytes}.Command().Append(nil)}
		}
		// Unlike the small steps of removalWorkload, this command reaches the cutoff.
		entries = slices.Insert(entries, i, entry(0, c, limitedRetainCmd(1, 2, 3, 4, 5, 6, 7, 8)))
	}
	return entries
}

// One node keeps all segments. The other deletes them, restarts and crashes.
func TestSizeLimitRemovesTheSameOnEveryNode(t *testing.T) {
	entries := sizeWorkload(3, 120)
	one := newNode(t)
	other := openNode(t, crashdisk.New(), 1)
	defer func() { other.close() }()
	deleted := 0

	for i, e := range entries {
		var dumps []string
		for _, n := range []*node{one, other} {
			if _, err := n.Apply(uint64(i+1), e); err != nil {
				t.Fatal(err)
			}
			dump, err := n.DumpReplicated()
			if err != nil {
				t.Fatal(err)
			}
			dumps = append(dumps, dump)
		}
		if dumps[0] != dumps[1] {
			t.Fatalf("after entry %d:\n%s\nand\n%s", i+1, dumps[0], dumps[1])
		}

		if i%10 == 9 {
			other.close()
			other = openNode(t, other.fs, uint32(i))
			gone, err := other.Reclaim()
			if err != nil {
				t.Fatal(err)
			}
			deleted += len(gone)
		}
	}

	if deleted < 5 {
		t.Errorf("%d file removals, want at least 5", deleted)
	}
	if rounds.Long() {
		runCrashTest(t, 3, entries, (*state.State).DumpReplicated, 10, func(n *node) {
			if _, err := n.Reclaim(); err != nil {
				t.Fatal(err)
			}
		})
	}
}
