package health

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/base/human"
	"queen/stages/record"
)

// Retention keeps the records that a sink has not mirrored, so a shorter retention does not help if
// such records fill the disk. This file recognizes that case, and gives the advice for it. Every node
// stores every queue, so this node's sizes also explain the disk of another node.

const (
	// maxMeasuredQueues is how many of the largest queues are measured. Each takes a few reads of
	// its sinks' entries, and of two chunks of its index.
	maxMeasuredQueues = 100
	// Queues that together take less than a tenth of the used space, and less than minFillingBytes,
	// are not what fills the disk.
	minFillingBytes = 1 << 30
	// The advice gives up half of a queue's unmirrored records, but at least this much. Only whole
	// segments of 64 MiB are freed, and the first segment may be kept for an open window.
	minLostBytes = 128 << 20
)

// queueSize is the size of a queue's records, as retentionBytes counts it.
type queueSize struct {
	config     *state.QueueConfig
	bytes      int64
	unmirrored int64 // the part of bytes that retention keeps for a sink
}

// explainDiskProblems adapts the disk problems of a snapshot that is still being built to what fills
// the disks.
func (mon *Monitor) explainDiskProblems(s *Snapshot) {
	var problems []*Problem
	for i := range s.Problems {
		if p := &s.Problems[i]; p.Cause == CauseDiskFull || p.Cause == CauseDiskLow {
			problems = append(problems, p)
		}
	}
	if len(problems) == 0 {
		return
	}

	st := mon.opts.Broker.State()
	queues := findUnmirrored(st, min(mon.opts.Broker.Status().Disk.Used/10, minFillingBytes))
	if len(queues) == 0 {
		return
	}
	detail, advice := mon.describeUnmirrored(queues)
	for _, p := range problems {
		p.Detail += " " + detail
		p.Advice = strings.Replace(p.Advice, freeDiskAdvice, advice, 1)
	}
}

// findUnmirrored returns the queues with the most unmirrored bytes, the largest first. It returns
// nil if all queues together take less than minBytes, or if retention could free half of the bytes.
func findUnmirrored(st *state.State, minBytes int64) []queueSize {
	queues, total := largestQueues(st)
	if total < minBytes {
		return nil
	}

	var bytes, unmirrored int64
	for i := range queues {
		// A queue that cannot be read counts as empty. The status reports damage separately.
		queues[i], _ = measureQueue(st, queues[i].config)
		bytes += queues[i].bytes
		unmirrored += queues[i].unmirrored
	}
	if unmirrored <= bytes/2 {
		return nil
	}

	queues = slices.DeleteFunc(queues, func(q queueSize) bool { return q.unmirrored == 0 })
	slices.SortStableFunc(queues, func(a, b queueSize) int { return cmp.Compare(b.unmirrored, a.unmirrored) })
	return queues[:min(len(queues), maxProblemQueues)]
}

// largestQueues returns the maxMeasuredQueues queues with the largest segments, and the size of the
// segments of all queues. It reads no file, and locks the state for one queue at a time.
func largestQueues(st *state.State) (queues []queueSize, total int64) {
	var ids []record.QueueID
	_ = st.Read(func(rd *state.Reader) error { // a failed state is reported elsewhere
		ids = rd.QueueIDs()
		return nil
	})

	for _, id := range ids {
		_ = st.Read(func(rd *state.Reader) error {
			if config, ok := rd.QueueByID(id); ok && !rd.IsHidden(id) {
				size := rd.Segments(id).Size()
				queues = append(queues, queueSize{config: config, bytes: size})
				total += size
			}
			return nil
		})
	}

	slices.SortStableFunc(queues, func(a, b queueSize) int { return cmp.Compare(b.bytes, a.bytes) })
	return queues[:min(len(queues), maxMeasuredQueues)], total
}

func measureQueue(st *state.State, config *state.QueueConfig) (q queueSize, _ error) {
	var view segment.View
	var oldest, heldFrom record.Micros
	err := st.Read(func(rd *state.Reader) (err error) {
		view = rd.Segments(config.ID)
		oldest = rd.Removed(config.ID).Below
		heldFrom, err = rd.HeldFrom(config.ID)
		return err
	})
	if err != nil {
		return q, err
	}

	// These may read an index file, so they run without the lock.
	bytes, err := view.AppendsSize(oldest)
	unmirrored, unmirroredErr := view.AppendsSize(max(oldest, heldFrom))
	if err := errors.Join(err, unmirroredErr); err != nil {
		return q, err
	}
	return queueSize{config: config, bytes: bytes, unmirrored: unmirrored}, nil
}

// describeUnmirrored returns the texts for a disk that is filled by the unmirrored records of queues.
// The commands are for the first queue.
func (mon *Monitor) describeUnmirrored(queues []queueSize) (detail, advice string) {
	var sizes []string
	for _, q := range queues {
		size := fmt.Sprintf("%s in queue %.256q", human.Bytes(q.unmirrored), q.config.Name)
		if q.config.Tenant != record.DefaultTenant {
			size += " of tenant " + cmp.Or(mon.sinkOwner(q.config.Tenant), q.config.Tenant.String())
		}
		sizes = append(sizes, size)
	}
	detail = "Retention keeps the records that are not in the bucket yet: " + strings.Join(sizes, ", ") + "."

	largest := queues[0]
	keep := max(min(largest.unmirrored/2, largest.unmirrored-minLostBytes), 1)
	advice = unmirroredAdvice(largest.config.Name, largest.unmirrored-keep, keep)
	if tenant := largest.config.Tenant; tenant != record.DefaultTenant {
		advice = tenantUnmirroredAdvice(mon.sinkOwner(tenant), largest.config.Name, keep)
	}
	if mon.opts.Broker.State().Recovery().Unconfirmed() {
		advice = "Retention frees nothing until the cluster is confirmed. " + advice
	}
	return detail, advice
}

func (mon *Monitor) sinkOwner(tenant record.TenantID) string {
	if mon.opts.SinkOwner == nil {
		return ""
	}
	name, _ := mon.opts.SinkOwner(tenant) // without a name, the advice has a placeholder
	return name
}
