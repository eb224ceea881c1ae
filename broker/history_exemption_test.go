package broker

import (
	"fmt"
	"testing"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
)

const (
	heldSecond   = record.Micros(1_000_000)
	heldSinkWait = 8 // seconds for which retention waits for the sink without an exemption, and after one
	heldMax      = 60
)

// heldQueue is a queue with a history and one partition, whose sink commits only when it is told to.
type heldQueue struct {
	*retentionAudit
	sink    *modelSink
	running record.Micros // the time that has passed outside pauses
}

var explicitHold = command.Option{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: "default"}

func newHeldQueue(t *testing.T, seed uint64, clusterVersion int, options ...command.Option) *heldQueue {
	q := newMirroredQueue(t, seed, clusterVersion)
	q.setOptions(append([]command.Option{
		intOption(command.OptRetentionSinkHoldMaxSeconds, heldMax),
		intOption(command.OptSinkHistoryDays, 1),
	}, options...)...)
	return q
}

// newMirroredQueue returns a heldQueue that has only the option retentionEnabled.
func newMirroredQueue(t *testing.T, seed uint64, clusterVersion int) *heldQueue {
	a := newRetentionAuditAt(t, seed, clusterVersion)
	t.Cleanup(func() { a.run.close() })
	q := &heldQueue{retentionAudit: a, sink: a.sinks[0]}
	a.putStart(q.sink, fmt.Sprintf(`{"start":"earliest","wait":%d}`, heldSinkWait*heldSecond))
	q.setOptions(command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true})
	return q
}

func (q *heldQueue) setOptions(options ...command.Option) {
	c := command.Configure{Tenant: record.DefaultTenant, Queue: q.sink.queue, Options: options}
	if conflict, refused := q.apply(command.KindConfigure, c.Append(nil)).(*state.OptionConflict); refused {
		q.t.Fatal(conflict.Message)
	}
}

// pass lets the cluster run for some seconds.
func (q *heldQueue) pass(seconds int) {
	for range seconds {
		q.now += heldSecond
		q.running += heldSecond
		q.apply(command.KindTick, nil)
	}
}

// pause stops the cluster for an hour. A second of it counts as running.
func (q *heldQueue) pause() {
	q.now += 3600 * heldSecond
	q.pass(1)
}

// add pushes some records, and returns their timestamp.
func (q *heldQueue) add() record.Micros {
	q.push(q.sink.queue)
	return q.run.Now()
}

// mirror commits the records below end.
func (q *heldQueue) mirror(end record.Micros) {
	q.sink.k++
	q.sink.position = end
	q.putSinkEntry(q.sink, "committed", fmt.Sprintf(`{"k":%d,"tEnd":%d}`, q.sink.k, end))
}

// retainWith applies a retain command if the leader would propose one, or if the command is from an
// earlier build. It reports which timestamps are left.
func (q *heldQueue) retainWith(flags command.RetainFlags) (isLive func(record.Micros) bool) {
	var due []record.QueueID
	must(q.t, q.run.Read(func(r *state.Reader) (err error) {
		due, _, err = r.DueForRetention(0, 1)
		return err
	}))
	if len(due) > 0 || flags != command.AllRetainFlags {
		retain := command.Retain{MaxAppends: 1000, Queues: []record.QueueID{1}, Flags: flags}
		q.apply(command.KindRetain, retain.Append(nil))
	}

	must(q.t, q.run.Read(func(r *state.Reader) error {
		isLive = r.Removed(1).IsLive
		return nil
	}))
	return isLive
}

func TestWhenRetentionRemovesARecordOfAQueueWithAHistory(t *testing.T) {
	t.Parallel()
	type build struct {
		version int
		flags   command.RetainFlags
	}
	current := build{version: command.MaxClusterVersion, flags: command.AllRetainFlags}
	version8 := build{version: 8, flags: command.AllRetainFlags}
	earlier := build{version: 8}
	age := func(seconds int64) command.Option { return intOption(command.OptRetentionSeconds, seconds) }
	size := intOption(command.OptRetentionBytes, 1)
	completed := intOption(command.OptCompletedRetentionSeconds, 100)

	for _, tc := range []struct {
		name    string
		options []command.Option
		build
		mirrored bool
		want     int // the record's age in seconds, give or take 1
	}{
		{"mirrored", []command.Option{age(5)}, current, true, 5},
		{"mirrored, explicit hold", []command.Option{age(5), explicitHold}, current, true, 5},
		{"mirrored, version 8", []command.Option{age(5)}, version8, true, 5},
		{"mirrored, explicit hold, version 8", []command.Option{age(5), explicitHold}, version8, true, heldMax},
		{"mirrored, earlier build", []command.Option{age(5)}, earlier, true, heldMax},

		{"short retention", []command.Option{age(5)}, current, false, 5 + heldMax + heldSinkWait},
		{"long retention", []command.Option{age(100)}, current, false, 100 + heldMax + heldSinkWait},
		{"explicit hold", []command.Option{age(100), explicitHold}, current, false, 100 + heldMax + heldSinkWait},
		{"size", []command.Option{size}, current, false, heldMax},
		{"size and age", []command.Option{size, age(100)}, current, false, heldMax},
		{"negative age", []command.Option{size, age(-30)}, current, false, heldMax},
		{"long retention, version 8", []command.Option{age(100)}, version8, false, 100 + heldMax + heldSinkWait},
		{"size and age, version 8", []command.Option{size, age(100)}, version8, false, 100 + heldMax},
		{"negative age, version 8", []command.Option{size, age(-30)}, version8, false, heldMax},
		{"completed, version 8", []command.Option{size, completed}, version8, false, 100 + heldMax},
		{"earlier build", []command.Option{age(100)}, earlier, false, 100 + heldSinkWait},
	} {
		t.Run(tc.name, func(t *testing.T) {
			q := newHeldQueue(t, 1, tc.version, tc.options...)
			ts := q.add()
			if end := q.add() + 1; tc.mirrored { // under a size, the newest push always stays
				q.mirror(end)
			}

			q.pass(tc.want - 1)
			if !q.retainWith(tc.flags)(ts) {
				t.Fatalf("the record was removed before it was %d s old", tc.want)
			}
			q.pass(2)
			if q.retainWith(tc.flags)(ts) {
				t.Fatalf("the record is still in the log after %d s", tc.want+1)
			}
		})
	}
}

// The sink's windows end directly before or after a record, where a missing margin would show. Crashes
// replay the commands.
func TestHistoryKeepsWhatTheLakeLacksUntilTheLimit(t *testing.T) {
	t.Parallel()
	for seed := range uint64(8) {
		seconds := []int64{1, 5, 90, 1 << 62}[seed%4]
		bytes := int64(seed / 4)
		q := newHeldQueue(t, seed, command.MaxClusterVersion, intOption(command.OptRetentionSeconds, seconds),
			intOption(command.OptRetentionBytes, bytes))
		limit := seconds + heldMax
		if bytes > 0 {
			limit = heldMax
		}

		var stamps, pushedAt []record.Micros
		for step := range 150 {
			switch n := q.rng.IntN(40); {
			case n < 14 || len(stamps) == 0:
				stamps = append(stamps, q.add())
				pushedAt = append(pushedAt, q.running)
			case n < 20 && step < 60: // then the bucket is down
				q.mirror(max(q.sink.position, stamps[q.rng.IntN(len(stamps))]+record.Micros(q.rng.IntN(2))))
			case n == 20:
				q.pause()
			case n == 21 && step%4 == 0:
				q.crash()
			default:
				q.pass(q.rng.IntN(8))
			}

			isLive := q.retainWith(command.AllRetainFlags)
			for i, ts := range stamps {
				inLake := ts < q.sink.position
				age := int64((q.running - pushedAt[i]) / heldSecond)
				if !inLake && age < limit && !isLive(ts) {
					t.Fatalf("seed %d: a record that the lake lacks was removed after %d s", seed, age)
				}
				if inLake && age > seconds && isLive(ts) {
					t.Fatalf("seed %d: a record that the lake has is still in the log after %d s", seed, age)
				}
			}
		}
	}
}
