package resume

import (
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// foreignWindows finds the records that another cluster has added to the lake. This cluster repeats their offsets,
// so its history must exclude them.
//
// Each window comes from one log. If a window contains a record of this log, the two logs were the same up to that
// record, so the window's earlier records belong to this log too. All other records count as foreign. Unlike the
// time of a backup, this rule also covers a copied volume, and several restores in a row.
type foreignWindows struct {
	// The last exclusion begins with the last window that is shared, even if all of it is. Its checkpoint could
	// hide records of this log, which the other cluster's retention has removed.
	list sinkapi.Exclusions
	// isWhole means that all records of that window are shared.
	isWhole bool
}

// newForeignWindows begins with all windows after the committed one, up to last.
func newForeignWindows(committed, last uint64) *foreignWindows {
	return &foreignWindows{list: sinkapi.Exclusions{{First: committed + 1, Last: last}}}
}

// share notes that the window of a manifest contains this log's records with the timestamp ts. The calls must
// come in the order of the timestamps.
func (f *foreignWindows) share(m *upload.Manifest, ts record.Micros) {
	rest := &f.list[len(f.list)-1]
	next := sinkapi.Exclusion{First: m.K, Last: rest.Last, KeepBefore: ts + 1}
	switch {
	case m.K < rest.First: // the queue was to be mirrored again
		return
	case m.K == rest.First, m.K == rest.First+1 && f.isWhole:
		*rest = next
	default:
		rest.Last = m.K - 1
		f.list = append(f.list, next)
	}
	f.isWhole = ts == *m.MaxTS
}
