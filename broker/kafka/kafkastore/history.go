package kafkastore

import (
	"encoding/json"
	"strconv"

	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// An offset alone cannot show that a group is stuck or has missed records. Many clients commit the
// same offset again every few seconds, so the time of the last commit is not the time of the last
// progress. And a consumer whose offset retention has passed jumps ahead and commits, which leaves
// no trace of the records in between. So each commit carries these facts over from the entry that
// it replaces.

// history is what the entry of an offset keeps from earlier commits. Times are on the log clock.
type history struct {
	// Since is when the offset got its value. It is stored only if a later commit has repeated the
	// value, and is otherwise the time of the entry.
	Since record.Micros `json:"since,omitempty"`
	// Missed counts the removed records that commits have moved the offset over, last at MissedAt.
	Missed   int64         `json:"missed,omitempty"`
	MissedAt record.Micros `json:"missedAt,omitempty"`
}

// storedOffset is the value of an offset's entry.
type storedOffset struct {
	Commit
	history
	// Inherited means that the offset comes from a lost cluster, and that the group has not committed since.
	Inherited bool `json:"inherited,omitempty"`
}

// Inherit returns the operations that store the offsets of a lost cluster, by partition. They keep an offset that
// the group has committed since this cluster became unconfirmed, even if that happens in the meantime.
func (r Reader) Inherit(s Subscription, offsets map[int32]int64) (ops []kv.Op, _ error) {
	err := r.State.Read(func(rd *state.Reader) error {
		for partition, offset := range offsets {
			key := s.At(partition).Key()
			entry, found, err := rd.Document(r.Tenant, Namespace, key)
			if err != nil {
				return err
			}
			var old storedOffset
			_ = json.Unmarshal(entry.Value, &old) // an invalid entry is not inherited
			isOwn := !old.Inherited && entry.Updated > r.State.Recovery().At
			if found && (isOwn || old.Offset == offset) {
				continue
			}

			op := kv.Op{Kind: kv.Put, NS: Namespace, Key: key, Forever: true, Expect: &entry.Version}
			if op.Value, err = json.Marshal(storedOffset{Commit: Commit{Offset: offset}, Inherited: true}); err != nil {
				return err
			}
			ops = append(ops, op)
		}
		return nil
	})
	return ops, err
}

// Encode returns the value with which a commit replaces the entry at p, and whether that value adds
// data (AddsData). now is the log clock. Encode does not wait for a turn.
func (r Reader) Encode(p Position, commit Commit, now record.Micros) (value []byte, addsData bool, _ error) {
	var entry kv.Entry
	var old Offset
	var found bool
	var at place
	err := r.State.Read(func(rd *state.Reader) (err error) {
		entry, _, err = rd.Document(r.Tenant, Namespace, p.Key())
		old, found = parseEntry(entry)
		if found && commit.Offset != old.Offset {
			at = old.locate(rd)
		}
		return err
	})
	if err != nil {
		return nil, false, err
	}

	next := storedOffset{Commit: commit}
	if found {
		next.history = old.history
	}
	if found && commit.Offset != old.Offset {
		next.Since = 0
		passed := old.removedBelow(at.Partition, min(commit.Offset, r.start(at)))
		if passed > 0 {
			next.Missed += passed
			next.MissedAt = now
		}
	}

	value, err = json.Marshal(next)
	return value, AddsData(entry.Value, value), err
}

// place is the partition of an offset. The partition may never have been written.
type place struct {
	state.Partition
	// lake is set if the offset is below the log's start, and the queue has a history in the lake.
	lake *sinkstate.HistoryPartition
	// unknown means that the queue has sinkHistoryDays, but that the sink's entries cannot be read.
	unknown bool
}

// locate returns the place of an offset.
func (o Offset) locate(rd *state.Reader) (at place) {
	name := strconv.Itoa(int(o.Partition))
	at.Partition, _ = rd.Partition(o.Queue, name)
	at.Name = name

	q, exists := rd.QueueByID(o.Queue)
	if !exists || o.removedBelow(at.Partition, at.Start) == 0 {
		return at
	}
	windows, hasHistory, err := rd.History(q)
	at.unknown = err != nil
	if hasHistory {
		at.lake = new(rd.HistoryOf(windows, at.Partition))
	}
	return at
}

// start returns the offset from which a group's lag and missed records count: the start of the history if
// the group needs it, and otherwise that of the log. If the start of the history is unknown, the result
// is 0. Nothing then counts as missed, because a commit would store a false loss for good.
//
// The caller must not hold the state's lock.
func (r Reader) start(at place) int64 {
	switch {
	case at.lake == nil && !at.unknown:
		return at.Start
	case r.History == nil:
		return 0
	case at.lake != nil:
		if start, err := r.History.Start(at.lake); err == nil {
			return start
		}
	}

	if start, known := r.History.KnownStart(at.ID); known {
		return start
	}
	return 0
}

// IsSet reports whether the group has a position. A negative offset is Kafka's way to say that it
// has none.
func (o Offset) IsSet() bool { return o.Offset >= 0 }

// removedBelow returns how many records lie between the offset and start, below which no record can be
// read.
func (o Offset) removedBelow(p state.Partition, start int64) int64 {
	if !o.IsSet() {
		return 0
	}
	return p.Gaps.Records(o.Offset, start)
}

// next returns the lowest offset from start on that the group has not committed, but at most the end of
// p. A client may commit any number.
func (o Offset) next(p state.Partition, start int64) int64 {
	return p.Gaps.Skip(min(max(o.Offset, start), p.Next))
}

// Summary sums up the offsets of a subscription.
type Summary struct {
	Offsets      int
	Passed       int64         // records below the offsets, including removed ones
	HasBacklog   bool          // some partition has records at or after its offset
	LastProgress record.Micros // when an offset last changed
	// Missed counts the records that retention has removed before the group committed them, and that
	// the queue's history does not have. Nothing records when retention passes an offset, so Missed.Last
	// is the present until the group moves that offset.
	Missed consume.Missed
}

func (s *Summary) add(o Offset, p state.Partition, start int64, now record.Micros) {
	s.Offsets++
	s.Passed += p.Gaps.Records(0, min(max(o.Offset, 0), p.Next))
	s.HasBacklog = s.HasBacklog || (o.IsSet() && o.next(p, start) < p.Next)
	s.LastProgress = max(s.LastProgress, o.Since)
	removed := o.removedBelow(p, start)
	s.Missed.Messages += o.Missed + removed
	s.Missed.Last = max(s.Missed.Last, o.MissedAt)
	if removed > 0 {
		s.Missed.Last = now
	}
}
