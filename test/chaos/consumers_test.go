package chaos

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"time"

	"queen/test/consumetest"
)

// mirroredQueues returns the queues that the sink mirrors. The audit needs the whole log of each
// mirrored queue, so the consumers' queue that has retention is left out.
func mirroredQueues() []string {
	return append(queues(), kafkaTopic, consumetest.JobsQueue, consumetest.ResultsQueue)
}

func startConsumers(c *cluster, seed uint64, stats *loadStats) *consumetest.Workload {
	httpClient := client(requestTimeout)
	do := func(method, path string, body []byte) (int, []byte, error) {
		req, err := http.NewRequest(method, c.nodes[rand.IntN(nodes)].url+path, bytes.NewReader(body))
		if err != nil {
			return 0, nil, err
		}
		resp, err := httpClient.Do(req)
		if err != nil {
			return 0, nil, err
		}
		defer resp.Body.Close()

		out, err := io.ReadAll(resp.Body)
		if resp.StatusCode >= 500 {
			stats.note(fmt.Sprintf("consumer request %d", resp.StatusCode))
			return 0, nil, fmt.Errorf("%d %s", resp.StatusCode, out)
		}
		return resp.StatusCode, out, err
	}

	return consumetest.Start(consumetest.Options{
		Do:    do,
		Now:   time.Now,
		Seed:  seed,
		Pause: c.profile.consumerPause,
		// On a leader with a slow disk, a write can exceed requestTimeout for as long as checkGoal keeps the fault.
		Patience: 3*goalLimit + lakeLimit,
	})
}

// auditConsumers reports the violations of the consumers, and returns the logs of their mirrored
// queues.
func (c *cluster) auditConsumers(t testing.TB, report consumetest.Report) map[partitionKey][]fetchedRecord {
	t.Helper()
	violations(report.Violations).report(t)
	for _, kind := range slices.Sorted(maps.Keys(report.Counts)) {
		t.Logf("%4d  %s", report.Counts[kind], kind)
	}

	for _, kind := range []string{
		"nacks", "dead letters", "timers", "transactions committed", "transactions rolled back",
		"deliveries after an expired lease", "completed messages removed", "replays for one group",
	} {
		if report.Counts[kind] == 0 {
			t.Errorf("no %s: the run proves nothing", kind)
		}
	}

	log := map[partitionKey][]fetchedRecord{}
	for _, queue := range []string{consumetest.JobsQueue, consumetest.ResultsQueue} {
		for _, partition := range report.Partitions[queue] {
			at := partitionKey{queue, partition}
			var err error
			if log[at], err = c.readPartition(c.nodes[0], at); err != nil {
				t.Fatal(err)
			}
		}
	}
	return log
}
