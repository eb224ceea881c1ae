package sink

import (
	"slices"

	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// The lake learns of a change to the queue's columns from the next window. An idle queue has none, so its owner
// reacts to the change itself.

// followColumns is called with the current state of a queue that exists. It asks for a window if the last one has a
// column that was dropped. It also wakes the table, whose entry says which columns lack values.
func (q *queueRunner) followColumns(info sinkapi.QueueInfo) {
	q.mu.Lock()
	options := info.ColumnOptions()
	hasChanged := !options.Equal(q.columnOptions)
	q.columnOptions = options

	cur := q.cursor
	if cur.valid() && cur.queue.ID == info.ID && (hasChanged || !cur.hasCheckedDrops) {
		cur.hasCheckedDrops = true
		if slices.ContainsFunc(cur.columns, options.Drops) {
			cur.requestWindow(q.log.SafeTime())
		}
	}
	q.mu.Unlock()

	if hasChanged && q.LakeChecked() && q.lease.Held() {
		q.table.Wake()
	}
}

// maxRules implements commit.Options.MaxRules. Below cluster version 12, another node may not know the latest rules.
func (o *output) maxRules() typed.Rules {
	if o.clusterVersion == nil || o.clusterVersion() < 12 {
		return typed.HoldsJSON
	}
	return typed.LatestRules
}
