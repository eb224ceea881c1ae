package state_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// tailer reads a node as the sink does. It polls for changed queues, and reads each queue up to the
// safeTime of the poll. It never rereads a time range, so a record that appears in such a range
// later is lost.
type tailer struct {
	n     *node
	since record.Micros
	due   map[record.QueueID]record.Micros // safeTime of the last poll that reported the queue as changed
	read  map[record.QueueID]record.Micros // the queue has been read up to this timestamp
	seen  map[string]int                   // number of reads of each append, by queue and offset
}

func newTailer(n *node) *tailer {
	return &tailer{
		n: n, due: map[record.QueueID]record.Micros{}, read: map[record.QueueID]record.Micros{}, seen: map[string]int{},
	}
}

func (m *tailer) poll() error {
	var safe record.Micros
	err := m.n.Read(func(r *state.Reader) error {
		safe = r.SafeTime()
		for _, q := range r.ChangedQueues(tenantOne, m.since) {
			m.due[q] = safe
		}
		return nil
	})

	m.since = safe + 1
	for q, reported := range m.due {
		if err == nil {
			err = m.readUpTo(q, safe)
		}
		if reported < safe {
			delete(m.due, q)
		}
	}
	return err
}

// readUpTo reads the unread appends with timestamps below watermark.
func (m *tailer) readUpTo(q record.QueueID, watermark record.Micros) error {
	return m.n.Read(func(r *state.Reader) error { return m.readIn(r, q, watermark) })
}

func (m *tailer) readIn(r *state.Reader, q record.QueueID, watermark record.Micros) error {
	for h, err := range r.Segments(q).Headers(m.read[q], watermark) {
		if err != nil {
			return err
		}
		m.seen[fmt.Sprintf("queue %d offset %d", q, h.Base)]++
	}
	m.read[q] = max(m.read[q], watermark)
	return nil
}

// whileApplying calls apply while holding the state's read lock, so that the raft entry has to
// wait. It gives safeTime a millisecond to advance too early, and then reads up to the current
// safeTime.
func (m *tailer) whileApplying(apply func() error) error {
	applied := make(chan error, 1)
	err := m.n.Read(func(r *state.Reader) error {
		safe := m.n.Now()
		go func() { applied <- apply() }()
		for end := time.Now().Add(time.Millisecond); m.n.Now() == safe && time.Now().Before(end); {
			runtime.Gosched()
		}
		return m.readIn(r, 1, m.n.Now())
	})
	return errors.Join(err, <-applied)
}

// audit checks that each append in the log was read exactly once.
func (m *tailer) audit(t *testing.T, queues int) {
	t.Helper()
	lost, duplicated, first := 0, 0, ""
	for q := range record.QueueID(queues) {
		for line := range strings.Lines(m.n.log(q + 1)) {
			var ts, base, count int64
			var partition string
			if n, _ := fmt.Sscanf(line, "  %d %s base=%d count=%d", &ts, &partition, &base, &count); n != 4 {
				continue
			}

			id := fmt.Sprintf("queue %d offset %d", q+1, base)
			if n := m.seen[id]; n != 1 {
				if first == "" {
					first = fmt.Sprintf("%s at timestamp %d was read %d times", id, ts, n)
				}
				lost, duplicated = lost+max(0, 1-n), duplicated+max(0, n-1)
			}
		}
	}

	if lost+duplicated > 0 {
		t.Errorf("%d appends lost, %d duplicated; first: %s", lost, duplicated, first)
	}
}

// TestNoTimestampFallsBelowSafeTime checks that no push gets a timestamp below an observed
// safeTime, even if proposers' clocks stop, jump or go back. A tailer would miss such a record.
func TestNoTimestampFallsBelowSafeTime(t *testing.T) {
	n, next := newNode(t), uint32(0)
	rng := rand.New(rand.NewPCG(5, 5))
	m := newTailer(n)
	clock := record.Micros(1_000_000)

	for range 300 {
		switch rng.IntN(4) {
		case 0: // the proposer's clock stands still
		case 1: // a new leader takes over, whose clock is behind
			clock -= record.Micros(rng.Int64N(1000))
		default:
			clock += record.Micros(rng.Int64N(1000))
		}

		// Each push goes to a queue that is new or was quiet for a while. So the queue's last
		// timestamp is too old to keep the push out of the past, and only the log clock can.
		n.apply(clock, pushCmd(&next, 0, item{fmt.Sprintf("q%d", 1+next%100), "p", 0, []string{"=x"}}))
		if rng.IntN(2) == 0 {
			if err := m.poll(); err != nil {
				t.Fatal(err)
			}
		}
	}

	for range 3 {
		n.apply(clock+10_000_000, tickCmd())
		if err := m.poll(); err != nil {
			t.Fatal(err)
		}
	}
	m.audit(t, 100)
}

// TestSafeTimeIsPublishedLast reads during Apply. safeTime must never advance past a raft entry
// whose effects are not visible yet.
func TestSafeTimeIsPublishedLast(t *testing.T) {
	n, next := newNode(t), uint32(0)
	many := make([]string, 250) // enough records that Apply takes a while
	for i := range many {
		many[i] = "=x"
	}

	// Each raft entry has two pushes. The first push gets a timestamp below the final safeTime, so
	// a reader that sees that safeTime too early misses the push.
	push := func() error {
		e := command.AppendEntry(nil)
		for range 2 {
			c := pushCmd(&next, 0, item{"q", "p", 0, many})
			c.Time = record.Micros(next)
			e = command.AppendCommand(e, c)
		}
		_, err := n.Apply(n.Applied()+1, e)
		return err
	}
	if err := push(); err != nil {
		t.Fatal(err)
	}

	m, concurrent := newTailer(n), newTailer(n)
	done := make(chan struct{})
	var g sync.WaitGroup
	g.Go(func() {
		for {
			if err := concurrent.readUpTo(1, n.Now()); err != nil {
				t.Error(err)
				return
			}
			select {
			case <-done:
				return
			default:
			}
		}
	})

	var err error
	for range rounds.Of(200, 50) {
		err = errors.Join(err, m.whileApplying(push))
	}
	close(done)
	g.Wait()

	n.apply(1<<50, tickCmd())
	for _, m := range []*tailer{m, concurrent} {
		err = errors.Join(err, m.readUpTo(1, n.Now()))
		m.audit(t, 1)
	}
	if err != nil {
		t.Fatal(err)
	}
}
