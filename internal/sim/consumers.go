package sim

import (
	"context"
	"errors"
	"net/http"
	"time"

	"queen/internal/testutil/consumetest"
)

func (sim *simulation) startConsumers() *consumetest.Workload {
	return consumetest.Start(consumetest.Options{
		Do:       sim.requestAnyNode,
		Now:      time.Now,
		Seed:     sim.seed,
		Pause:    2 * time.Second,
		Patience: 5 * time.Minute,
		Retries:  true,
	})
}

// finishConsumers reports the consumers' violations, and adds the consumers' records to what the
// lake must have.
func (sim *simulation) finishConsumers(w *consumetest.Workload) {
	report := w.Finish()
	for _, text := range report.Violations {
		sim.fail("%s", text)
	}
	for queue, n := range report.Records {
		sim.history.update(queue, func(q *queueHistory) {
			q.ofConsumers = true
			q.total = n
			q.mayRemove = queue == consumetest.TrimmedQueue
			q.mayLose = q.mayRemove
			for _, partition := range report.Partitions[queue] {
				p := q.partition(partition)
				for offset := range sim.nextOffset(queue, partition) {
					p.acked = append(p.acked, storedRecord{offset: offset})
				}
			}
		})
	}
	sim.countMu.Lock()
	defer sim.countMu.Unlock()
	for kind, n := range report.Counts {
		sim.counts[kind] = n
	}
}

var errNoResponse = errors.New("rejected, or the outcome is unknown")

// requestAnyNode sends a request to a random node.
func (sim *simulation) requestAnyNode(method, path string, body []byte) (status int, response []byte, err error) {
	proc := sim.anyNode()
	if proc == nil {
		return 0, nil, errNoResponse
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	status, response = proc.request(ctx, method, path, body)
	// A real node finishes its requests before it closes the broker. A simulated node does not, so
	// a 5xx from a stopping node counts as no response.
	stopped := status >= 500 && !proc.ready.Load()
	if proc.poweredOff.Load() || status == http.StatusServiceUnavailable || stopped {
		return 0, nil, errNoResponse
	}
	return status, response, nil
}
