package window

import (
	"cmp"
	"context"
	"slices"

	"queen/stages"
	"queen/stages/record"
)

// SortJob sets job.Sorted from job.Listing (see Sort), unless the job's objects are already uploaded.
// It is a step for stages.Map, and never fails.
func SortJob(_ context.Context, job *stages.Job) (*stages.Job, error) {
	if job.Finished == nil {
		job.Sorted = Sort(job.Listing)
	}
	return job, nil
}

// Sort puts the appends of a listing in the order in which they are written to the bucket: bytewise
// by partition name, then by timestamp and offset. A partition that was deleted and created again
// appears as several ids with one name. These ids count as one partition, whose appends are ordered
// by timestamp. Sort also sorts l.Partitions, by name and id, and updates the partition index in
// each append.
//
// Sort works in place and returns l.Appends. The scratch space is 4 bytes per append and 36 per
// partition (see record.AppendBytes and record.PartitionBytes). A listing is already in timestamp
// order. So Sort only gives each name a rank (its position among the sorted names), and does one
// stable counting sort by rank. A listing in any other order is sorted correctly too, but more
// slowly.
func Sort(l record.Listing) []record.Append {
	newIndex, ranks := rankPartitions(l)
	next, inOrder := countByRank(l.Appends, newIndex, ranks)
	place := destinations(l.Appends, ranks, next)
	permute(l.Appends, place)
	if !inOrder {
		slices.SortFunc(l.Appends, func(a, b record.Append) int {
			return cmp.Or(cmp.Compare(ranks[a.Partition], ranks[b.Partition]), compareLogOrder(a, b))
		})
	}
	return l.Appends
}

func compareLogOrder(a, b record.Append) int {
	return cmp.Or(cmp.Compare(a.Seg, b.Seg), cmp.Compare(a.Off, b.Off))
}

// nameKey stands for a partition during the sort. key is the first eight bytes of the name after
// the prefix that all names share, and index is the partition's position before the sort. key is an
// array because a uint64 would pad the struct to 16 bytes.
type nameKey struct {
	key   [8]byte
	index uint32
}

// rankPartitions sorts the partitions by name and id. newIndex maps a partition's old index to its
// new index, and ranks maps the new index to the rank of the name. Names usually differ within a
// few bytes after a common prefix, so sorting the nameKeys does most of the work.
func rankPartitions(l record.Listing) (newIndex, ranks []uint32) {
	order := sortNames(l.Partitions)
	newIndex = make([]uint32, len(order))
	ranks = make([]uint32, len(order))
	for i, o := range order {
		newIndex[o.index] = uint32(i)
	}
	reorderPartitions(l.Partitions, order)

	for i := 1; i < len(ranks); i++ {
		ranks[i] = ranks[i-1]
		if l.Partitions[i].Name != l.Partitions[i-1].Name {
			ranks[i]++
		}
	}
	return newIndex, ranks
}

// reorderPartitions moves parts[order[i].index] to parts[i], in place. It overwrites order.
func reorderPartitions(parts []record.Partition, order []nameKey) {
	for i := range order {
		first := parts[i]
		at := i
		for from := int(order[at].index); from != i; from = int(order[at].index) {
			parts[at] = parts[from]
			order[at].index = uint32(at)
			at = from
		}
		parts[at] = first
		order[at].index = uint32(at)
	}
}

// sortNames returns the keys of the partitions, ordered by name and id.
func sortNames(parts []record.Partition) []nameKey {
	common := commonPrefix(parts)
	order := make([]nameKey, len(parts))
	for i := range parts {
		copy(order[i].key[:], parts[i].Name[common:])
		order[i].index = uint32(i)
	}
	order = sortKeys(order)

	for first, i := 0, 1; i <= len(order); i++ {
		if i < len(order) && order[i].key == order[first].key {
			continue
		}
		slices.SortFunc(order[first:i], func(a, b nameKey) int {
			p := &parts[a.index]
			q := &parts[b.index]
			return cmp.Or(cmp.Compare(p.Name, q.Name), cmp.Compare(p.ID, q.ID))
		})
		first = i
	}
	return order
}

// sortKeys is an LSD radix sort that skips the bytes that are equal in all keys.
func sortKeys(order []nameKey) []nameKey {
	var differs [8]byte
	for i := range order {
		for b := range differs {
			differs[b] |= order[i].key[b] ^ order[0].key[b]
		}
	}

	other := make([]nameKey, len(order))
	for b := 7; b >= 0; b-- {
		if differs[b] == 0 {
			continue
		}

		var next [256]uint32
		for i := range order {
			next[order[i].key[b]]++
		}
		at := uint32(0)
		for i, n := range next {
			next[i] = at
			at += n
		}

		for _, o := range order {
			other[next[o.key[b]]] = o
			next[o.key[b]]++
		}
		order, other = other, order
	}
	return order
}

// commonPrefix returns the length of the prefix that all names share.
func commonPrefix(parts []record.Partition) int {
	if len(parts) == 0 {
		return 0
	}
	common := parts[0].Name
	for _, p := range parts {
		n := 0
		for n < len(common) && n < len(p.Name) && common[n] == p.Name[n] {
			n++
		}
		common = common[:n]
	}
	return len(common)
}

// countByRank updates the appends to the new partition indexes. next[r] is the index that the first
// append of rank r will have after the sort. inOrder reports whether the appends are in log order,
// in which case a stable sort by name suffices.
func countByRank(appends []record.Append, newIndex, ranks []uint32) (next []uint32, inOrder bool) {
	names := 0
	if n := len(ranks); n > 0 {
		names = int(ranks[n-1]) + 1
	}

	next = make([]uint32, names+1)
	inOrder = true
	var last uint64
	for i := range appends {
		a := &appends[i]
		a.Partition = newIndex[a.Partition]
		next[ranks[a.Partition]+1]++
		at := uint64(a.Seg)<<32 | uint64(a.Off)
		inOrder = inOrder && at >= last
		last = at
	}

	for r := 1; r <= names; r++ {
		next[r] += next[r-1]
	}
	return next, inOrder
}

// destinations returns the index of each append after a stable sort by rank, and overwrites next.
func destinations(appends []record.Append, ranks, next []uint32) []uint32 {
	place := make([]uint32, len(appends))
	for i := range appends {
		r := ranks[appends[i].Partition]
		place[i] = next[r]
		next[r]++
	}
	return place
}

// permute moves append i to index place[i], in place. It overwrites the slice place.
func permute(appends []record.Append, place []uint32) {
	for i := range appends {
		for place[i] != uint32(i) {
			to := place[i]
			appends[i], appends[to] = appends[to], appends[i]
			place[i], place[to] = place[to], to
		}
	}
}
