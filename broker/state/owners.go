package state

import "queen/stages/record"

// ownerTable maps the ID of a partition to its queue. IDs are never reused, so a slice by ID would
// grow forever. A map by ID would take three times the memory, and would not shrink. So the table
// has pages of consecutive IDs, and frees a page with its last partition.
type ownerTable map[record.PartitionID]*ownerPage // by ID / ownerPageSize

const ownerPageSize = 63 // makes an ownerPage 512 bytes

type ownerPage struct {
	queues [ownerPageSize]*queue
	used   int
}

// find returns the queue of a partition, or nil.
func (t ownerTable) find(id record.PartitionID) *queue {
	page := t[id/ownerPageSize]
	if page == nil {
		return nil
	}
	return page.queues[id%ownerPageSize]
}

// add adds a partition that is not in the table.
func (t ownerTable) add(id record.PartitionID, q *queue) {
	page := t[id/ownerPageSize]
	if page == nil {
		page = &ownerPage{}
		t[id/ownerPageSize] = page
	}
	page.queues[id%ownerPageSize] = q
	page.used++
}

// remove removes a partition that is in the table.
func (t ownerTable) remove(id record.PartitionID) {
	page := t[id/ownerPageSize]
	page.queues[id%ownerPageSize] = nil
	page.used--
	if page.used == 0 {
		delete(t, id/ownerPageSize)
	}
}
