package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"queen/broker/kafka/kafkastore"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Failure describes an object that a consumer waits for, but that this node cannot read.
type Failure struct {
	Queue  string
	Reason string // names the object
	// End is the time at which the object's window ends. It is 0 unless skipping that window would help.
	End record.Micros
	// Next has the first offset after the window, for each of Kafka's partitions in which a consumer has waited.
	Next map[int32]int64
}

// Failures returns one failure for each queue that has any, sorted by queue. Of several unreadable windows, it
// is the oldest, because a group that skipped a later one would also skip the records between them.
func (h *History) Failures() (failures []Failure) {
	c := h.cache
	c.mu.Lock()
	for _, e := range c.entries {
		if e.err != nil && e.isWanted && h.opts.Now().Sub(e.used) < abandonTime {
			f := Failure{Queue: e.name, Reason: fmt.Sprintf("%.1500s", e.err)}
			if e.kind == windowKind && isDamage(e.err) {
				f.End = e.time
				f.Next = maps.Clone(e.next)
			}
			failures = append(failures, f)
		}
	}
	c.mu.Unlock()

	slices.SortFunc(failures, func(a, b Failure) int {
		byWindow := cmp.Compare(cmp.Or(a.End, never), cmp.Or(b.End, never))
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), byWindow, cmp.Compare(a.Reason, b.Reason))
	})
	return slices.CompactFunc(failures, func(a, b Failure) bool { return a.Queue == b.Queue })
}

// noteWayPast finds Failure.Next for a partition that waits for window k. If that needs a download, the
// consumer's next attempt continues.
func (h *History) noteWayPast(p *sinkapi.HistoryPartition, k uint64) {
	number, isVisible := kafkastore.PartitionNumber(p.Name)
	if !isVisible {
		return
	}
	offset, err := h.offsetAfter(p, k)
	if err != nil {
		return
	}

	c := h.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key{queue: p.QueueID, kind: windowKind, k: k}]; e != nil {
		if e.next == nil {
			e.next = map[int32]int64{}
		}
		e.next[number] = min(offset, p.LogStart) // the log may still have a part of the window
	}
}

// offsetAfter returns the offset of a partition's first record after window k. Without checkpoints, it also
// passes the unreadable windows that follow, because nothing says where they begin.
func (h *History) offsetAfter(p *sinkapi.HistoryPartition, k uint64) (int64, error) {
	for {
		offset, known, err := h.position(p, k)
		if known || err != nil {
			return offset, err
		}

		found, _, err := h.seek(p, seekKey{partition: p.ID, window: k + 1}, now)
		if !isDamage(err) {
			return found.offset, err
		}
		k = found.window
	}
}
