package consume

import (
	"container/heap"

	"queen/stages/record"
)

// Leases and delays end in the order of their deadlines, across all groups. With a single heap for
// all cursors, a seek would have to remove its group's cursors one by one, and there may be a
// million. So each group has its own heaps, and the Coordinator keeps a heap of these heaps,
// ordered by their first cursor.

// deadlines has either the leased cursors or the delayed cursors of one group.
type deadlines struct {
	cursorHeap
	all   *deadlineHeap
	index int // position in the heap all; valid only while there are cursors
}

func newDeadlines(all *deadlineHeap, key func(*cursor) record.Micros) deadlines {
	slot := func(c *cursor) *int32 { return &c.deadlineSlot } // a cursor is not both leased and delayed
	return deadlines{cursorHeap: cursorHeap{key: key, slot: slot}, all: all}
}

func (d *deadlines) add(c *cursor) {
	heap.Push(&d.cursorHeap, c)
	if len(d.cursors) == 1 {
		heap.Push(d.all, d)
	} else if d.cursors[0] == c {
		heap.Fix(d.all, d.index)
	}
}

func (d *deadlines) remove(c *cursor) {
	wasFirst := d.cursors[0] == c
	heap.Remove(&d.cursorHeap, int(c.deadlineSlot))
	if len(d.cursors) == 0 {
		heap.Remove(d.all, d.index)
	} else if wasFirst {
		heap.Fix(d.all, d.index)
	}
}

func (d *deadlines) clear() {
	if len(d.cursors) > 0 {
		heap.Remove(d.all, d.index)
	}
	d.cursors = nil
}

// deadlineHeap implements heap.Interface.
type deadlineHeap []*deadlines

func (h *deadlineHeap) Len() int { return len(*h) }

func (h *deadlineHeap) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return a.before(a.cursors[0], b.cursors[0])
}

func (h *deadlineHeap) Swap(i, j int) {
	all := *h
	all[i], all[j] = all[j], all[i]
	all[i].index = i
	all[j].index = j
}

func (h *deadlineHeap) Push(x any) {
	d := x.(*deadlines)
	d.index = len(*h)
	*h = append(*h, d)
}

func (h *deadlineHeap) Pop() any {
	last := len(*h) - 1
	d := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return d
}

// due returns the cursor with the earliest deadline, or nil if no deadline is at or before now.
func (h *deadlineHeap) due(now record.Micros) *cursor {
	if len(*h) == 0 {
		return nil
	}
	first := (*h)[0]
	if first.key(first.cursors[0]) > now {
		return nil
	}
	return first.cursors[0]
}
