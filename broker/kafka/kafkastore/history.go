package kafkastore

import (
	"encoding/json"
	"strconv"

	"queen/broker/state"
	"queen/broker/state/consume"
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
}

// Encode returns the value with which a commit replaces the entry at p, and whether that value adds
// data (AddsData). now is the log clock.
func Encode(
	rd *state.Reader, tenant [16]byte, p Position, commit Commit, now record.Micros,
) (value []byte, addsData bool, err error) {
	entry, _, err := rd.Document(tenant, Namespace, p.Key())
	if err != nil {
		return nil, false, err
	}

	next := storedOffset{Commit: commit}
	old, found := parseEntry(entry)
	if found {
		next.history = old.history
	}
	if found && commit.Offset != old.Offset {
		next.Since = 0
		passed := old.removedBelow(min(commit.Offset, p.find(rd).Start))
		if passed > 0 {
			next.Missed += passed
			next.MissedAt = now
		}
	}

	value, err = json.Marshal(next)
	return value, AddsData(entry.Value, value), err
}

// find returns the partition of a position. The partition may never have been written.
func (p Position) find(rd *state.Reader) state.Partition {
	name := strconv.Itoa(int(p.Partition))
	partition, _ := rd.Partition(p.Queue, name)
	partition.Name = name
	return partition
}

// IsSet reports whether the group has a position. A negative offset is Kafka's way to say that it
// has none.
func (o Offset) IsSet() bool { return o.Offset >= 0 }

// removedBelow returns how many records lie between the offset and start, below which retention has
// removed all records.
func (o Offset) removedBelow(start int64) int64 {
	if !o.IsSet() || o.Offset >= start {
		return 0
	}
	return start - o.Offset
}

// next returns the lowest offset of p that exists and that the group has not committed. A client may
// commit any number.
func (o Offset) next(p state.Partition) int64 { return min(max(o.Offset, p.Start), p.Next) }

// Summary sums up the offsets of a subscription.
type Summary struct {
	Offsets      int
	Passed       int64         // records below the offsets, including removed ones
	HasBacklog   bool          // some partition has records at or after its offset
	LastProgress record.Micros // when an offset last changed
	// Missed counts the records that retention has removed before the group committed them. Nothing
	// records when retention passes an offset, so Missed.Last is the present until the group moves
	// that offset.
	Missed consume.Missed
}

func (s *Summary) add(o Offset, p state.Partition, now record.Micros) {
	s.Offsets++
	s.Passed += min(max(o.Offset, 0), p.Next)
	s.HasBacklog = s.HasBacklog || (o.IsSet() && o.next(p) < p.Next)
	s.LastProgress = max(s.LastProgress, o.Since)
	removed := o.removedBelow(p.Start)
	s.Missed.Messages += o.Missed + removed
	s.Missed.Last = max(s.Missed.Last, o.MissedAt)
	if removed > 0 {
		s.Missed.Last = now
	}
}
