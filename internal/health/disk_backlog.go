package health

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/human"
	"queen/stages/record"
)

// A shorter retention does not help if the disk is full of records that wait for a sink. This file
// recognizes that case, and chooses the queue for the last resort. Only whole files are freed, and
// nothing frees a file that has a record of an open window. So emptying a queue may lose many records
// and free nothing, and such a queue is never offered.
//
// Every node stores every queue, so this node's sizes also explain the disk of another node.

const (
	// maxMeasuredQueues is how many of the largest queues are measured. Each takes a few reads of
	// its sinks' entries, and of a few chunks of its index.
	maxMeasuredQueues = 100
	// Queues that together take less than a tenth of the used space, and less than minFillingBytes,
	// are not what fills the disk.
	minFillingBytes = 1 << 30
)

// queueSize is what a queue takes on disk, in bytes.
type queueSize struct {
	config  *state.QueueConfig
	deleted bool
	files   int64
	// unmirrored is the size of the records that a lake would lose if the queue were emptied.
	unmirrored int64
	// windowFiles is the size of the files that have a record of an open window.
	windowFiles int64
	// stuck is windowFiles if a window is overdue, or if its sink is in trouble. Otherwise it is 0, because
	// a working sink has open windows too.
	stuck int64
	wait  time.Duration // the allowed lag
}

// freeable returns how many bytes emptying the queue would free.
func (q queueSize) freeable() int64 { return q.files - q.windowFiles }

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
	queues := queuesBySize(st)
	paused := mon.pausedDiskAdvice(s, queues)
	var detail, advice string
	minBytes := min(mon.opts.Broker.Status().Disk.Used/10, minFillingBytes)
	if waiting := s.findWaiting(st, queues, minBytes); waiting != nil {
		detail, advice = mon.describeWaiting(waiting, paused)
	} else {
		hasNone := func(q queueSize) bool { return q.deleted || q.config.DormantLimits() == "" }
		advice = freeDiskAdvice + dormantLimitsAdvice(slices.DeleteFunc(queues, hasNone), mon.queueLabel) + paused
	}
	if st.Recovery().Unconfirmed() {
		advice = "No sink runs, and retention frees nothing, until the cluster is confirmed. " + advice
	}
	for _, p := range problems {
		p.Detail += detail
		p.Advice = strings.Replace(p.Advice, freeDiskAdvice, advice, 1)
	}
}

// findWaiting measures the first maxMeasuredQueues of all queues. It returns nil if all queues together
// take less than minBytes, or if at most half of the measured bytes wait for a sink.
func (s *Snapshot) findWaiting(st *state.State, all []queueSize, minBytes int64) (queues []queueSize) {
	var total int64
	for _, q := range all {
		total += q.files
	}
	if total < minBytes {
		return nil
	}

	var files, waiting int64
	for _, q := range all[:min(len(all), maxMeasuredQueues)] {
		// A queue that cannot be read counts as empty. The status reports damage separately.
		q, _ = s.measureQueue(st, q.config)
		queues = append(queues, q)
		files += q.files
		waiting += min(q.unmirrored+q.stuck, q.files)
	}
	if waiting <= files/2 {
		return nil
	}
	return queues
}

// queuesBySize returns the queues that have segments, the largest first. Deleted queues count too. It
// reads no file, and locks the state for one queue at a time.
func queuesBySize(st *state.State) (queues []queueSize) {
	var ids []record.QueueID
	_ = st.Read(func(rd *state.Reader) error { // a failed state is reported elsewhere
		ids = rd.QueueIDs()
		return nil
	})

	for _, id := range ids {
		_ = st.Read(func(rd *state.Reader) error {
			if config, ok := rd.QueueByID(id); ok {
				size := rd.Segments(id).Size()
				queues = append(queues, queueSize{config: config, deleted: rd.IsHidden(id), files: size})
			}
			return nil
		})
	}
	return largestBy(queues, len(queues), func(q queueSize) int64 { return q.files })
}

// largestBy returns up to n queues whose size is not 0, the largest first.
func largestBy(queues []queueSize, n int, size func(queueSize) int64) []queueSize {
	queues = slices.DeleteFunc(slices.Clone(queues), func(q queueSize) bool { return size(q) == 0 })
	slices.SortStableFunc(queues, func(a, b queueSize) int { return cmp.Compare(size(b), size(a)) })
	return queues[:min(len(queues), n)]
}

func (s *Snapshot) measureQueue(st *state.State, config *state.QueueConfig) (queueSize, error) {
	q := queueSize{config: config}
	var view segment.View
	var owed state.Owed
	err := st.Read(func(rd *state.Reader) (err error) {
		view = rd.Segments(config.ID)
		q.deleted = rd.IsHidden(config.ID)
		owed, err = rd.Owed(config.ID)
		return err
	})
	if err != nil {
		return queueSize{}, err
	}

	for _, span := range owed.Records { // this may read an index file, so it runs without the lock
		from, fromErr := view.AppendsSize(span.From)
		after, afterErr := view.AppendsSize(span.To)
		if err := errors.Join(fromErr, afterErr); err != nil {
			return queueSize{}, err
		}
		q.unmirrored += from - after
	}

	q.files = view.FilesSize(retention.Span{From: record.Beginning, To: retention.Forever})
	q.windowFiles = view.FilesSize(owed.Windows...)
	if owed.Stuck || s.hasSinkTrouble(config, owed.WindowSinks) {
		q.stuck = q.windowFiles
	}
	q.wait = owed.Wait.Sub(0)
	return q, nil
}

// hasSinkTrouble reports whether one of the named sinks of a queue is off or paused, or has a problem as a
// whole or with that queue.
func (s *Snapshot) hasSinkTrouble(queue *state.QueueConfig, sinks []string) bool {
	run, mirror := s.running[queue.Tenant], s.mirrors[queue.Tenant][queue.Name]
	fails := (run != nil && run.failing) || (mirror != nil && mirror.Problem != nil)
	return slices.ContainsFunc(s.Sinks, func(sink *Sink) bool {
		return sink.Tenant == queue.Tenant && slices.Contains(sinks, sink.Name) && (fails || sink.Off || sink.Paused)
	})
}

// describeWaiting returns the texts for a disk that is filled by records that wait for a sink. paused is
// the result of pausedDiskAdvice.
func (mon *Monitor) describeWaiting(queues []queueSize, paused string) (detail, advice string) {
	advice = keepRecordsAdvice + paused
	if sizes := mon.listSizes(queues, func(q queueSize) int64 { return q.unmirrored }); sizes != "" {
		detail += " These records are not in the bucket yet: " + sizes + "."
	}
	if sizes := mon.listSizes(queues, func(q queueSize) int64 { return q.stuck }); sizes != "" {
		detail += " Open windows, which a sink has begun to write, keep these files: " + sizes + "."
		advice += " " + openWindowsAdvice
	}

	offered := largestBy(queues, 1, func(q queueSize) int64 { return min(q.freeable(), q.unmirrored) })
	if len(offered) == 0 {
		return detail, advice
	}
	q := offered[0]
	var resort state.LastResort
	err := mon.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
		resort, err = rd.LastResort(q.config)
		return err
	})
	if err != nil { // a failed state is reported elsewhere
		return detail, advice
	}
	return detail, advice + " " + lastResortAdvice(q, mon.queueLabel(q), resort)
}

// listSizes names the queues with the largest size, like `5 MB in queue "a", 2 MB in queue "b"`.
func (mon *Monitor) listSizes(queues []queueSize, size func(queueSize) int64) string {
	var sizes []string
	for _, q := range largestBy(queues, maxProblemQueues, size) {
		sizes = append(sizes, human.Bytes(size(q))+" in "+mon.queueLabel(q))
	}
	return strings.Join(sizes, ", ")
}

func (mon *Monitor) queueLabel(q queueSize) string {
	label := fmt.Sprintf("queue %.256q", q.config.Name)
	if q.deleted {
		label = "the deleted " + label
	}
	if q.config.Tenant != record.DefaultTenant {
		label += " of tenant " + cmp.Or(mon.sinkOwner(q.config.Tenant), q.config.Tenant.String())
	}
	return label
}

func (mon *Monitor) sinkOwner(tenant record.TenantID) string {
	if mon.opts.SinkOwner == nil {
		return ""
	}
	name, _ := mon.opts.SinkOwner(tenant) // without a name, the texts have the UUID
	return name
}
