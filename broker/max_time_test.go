package broker

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/kafka/eventtime"
	"queen/broker/service"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// maxTimeModel compares Position.MaxTime with the records that were pushed.
type maxTimeModel struct {
	timeModel
	opts  Options
	times map[string][]int64 // by partition and offset
	ends  []record.Micros    // after each push
}

func newMaxTimeModel(t *testing.T, sealBytes int64) *maxTimeModel {
	t.Parallel()
	clock := &manualClock{start: time.Date(2026, 10, 2, 10, 0, 0, 0, time.UTC)}
	m := &maxTimeModel{opts: clock.options(t, t.TempDir()), times: map[string][]int64{}}
	m.timeModel = timeModel{t: t, rng: rand.New(rand.NewPCG(3, 4)), clock: clock}
	m.opts.SealBytes = sealBytes
	m.start(m.opts)
	return m
}

// pushTo pushes one record to each partition. The times rise, with much noise.
func (m *maxTimeModel) pushTo(partitions ...string) {
	m.clock.elapsed.Add(int64(time.Second))
	var p service.Push
	for _, name := range partitions {
		millis := m.clock.now().UnixMilli() + m.rng.Int64N(60_000) - 30_000
		if name == "2" && len(m.times[name]) == 60 {
			millis = math.MaxInt64
		}
		m.times[name] = append(m.times[name], eventtime.Clamp(millis))

		group, err := p.GroupOf([]byte("q"), []byte(name))
		must(m.t, err)
		payload := fmt.Appendf(nil, `{"kafka":1,"timestamp":%d}`, millis)
		p.Add(&service.PushItem{Group: group, Payload: p.Keep(payload)}, false)
	}
	_, err := m.call.Push(&p)
	must(m.t, err)
	m.ends = append(m.ends, m.b.State().Now()+1)
}

func (m *maxTimeModel) queueID() record.QueueID {
	queue, _ := m.b.Queues(record.DefaultTenant, "lake").Find("q")
	return queue.ID
}

// retain removes what is older than some seconds. The queue has that retention only during the command.
func (m *maxTimeModel) retain(seconds int64, flags command.RetainFlags) {
	enabled := command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true}
	m.configure(enabled, command.Option{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: seconds})
	retain := command.Retain{MaxAppends: 1 << 20, Queues: []record.QueueID{m.queueID()}, Flags: flags}
	m.propose(command.KindRetain, retain.Append(nil))
	enabled.Bool = false
	m.configure(enabled)
}

// checkTimes checks the positions after each push. Only the partitions in timed may have a time.
func (m *maxTimeModel) checkTimes(when string, timed ...string) {
	m.t.Helper()
	for _, end := range m.ends {
		positions, err := m.b.Log(record.DefaultTenant).Positions(m.t.Context(), m.queueID(), end)
		must(m.t, err)
		for _, p := range positions {
			got, want := "none", "none"
			if p.MaxTime != nil {
				got = fmt.Sprint(*p.MaxTime)
			}
			if slices.Contains(timed, p.Name) {
				want = fmt.Sprint(slices.Max(m.times[p.Name][:p.Offset]))
			}
			if got != want {
				m.t.Fatalf("%s: partition %s has the time %s below offset %d, want %s",
					when, p.Name, got, p.Offset, want)
			}
		}
	}
}

func TestPositionsHaveTheHighestTimestampWhateverWasRemoved(t *testing.T) {
	rounds.Slow(t)
	m := newMaxTimeModel(t, 16<<10)
	for i := range 150 {
		m.pushTo([][]string{{"0", "1", "2", "other"}, {"0", "2"}, {"0"}}[i%3]...)
	}
	m.checkTimes("after the pushes", "0", "1", "2")

	for _, seconds := range []int64{110, 30} {
		m.retain(seconds, command.AllRetainFlags)
		m.checkTimes("after retention", "0", "1", "2")
		must(t, m.b.Close())
		m.start(m.opts)
		m.checkTimes("after a restart", "0", "1", "2")
	}
}

// Such segments have no maximum for each partition.
func TestPositionsHaveTheHighestTimestampAmongManyPartitions(t *testing.T) {
	m := newMaxTimeModel(t, 256<<10)
	partitions := []string{"0", "1023"}
	for i := range 1100 {
		partitions = append(partitions, fmt.Sprint(1024+i))
	}
	for range 7 {
		m.pushTo(partitions...)
	}
	m.checkTimes("after the pushes", "0", "1023")
}

func TestPositionsOmitATimestampThatLacksRemovedRecords(t *testing.T) {
	m := newMaxTimeModel(t, 16<<10)
	for range 10 {
		m.pushTo("0")
	}
	m.retain(5, 0) // as an earlier build did
	for range 10 {
		m.pushTo("0", "1")
	}
	m.retain(5, command.AllRetainFlags)
	m.checkTimes("after retention", "1")
}
