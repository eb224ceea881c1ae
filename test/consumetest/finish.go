package consumetest

import (
	"fmt"
	"slices"
)

const maxViolations = 20

// Report is the result of a Workload.
type Report struct {
	Violations []string            // at most maxViolations
	Records    map[string]int      // by queue: how many records the lake must have, or report as lost
	Partitions map[string][]string // by queue
	Counts     map[string]int      // what happened, and how often
}

// Finish waits until the groups have completed everything, stops the clients and runs the final
// checks. The faults must have ended.
func (w *Workload) Finish() Report {
	h := w.history
	w.finishing.Store(true)
	w.producers.Wait()
	inputs := w.pushLastMessages()

	w.eventually(func() (done bool) { // after a timeout, checkPartition reports what is left
		h.locked(func() {
			done = true
			for at, payloads := range inputs {
				for _, group := range groups {
					c := h.cursorLocked(cursorKey{partitionKey: at, group: group})
					done = done && c.confirmedAt(h.seq) >= int64(len(payloads))
				}
			}
		})
		return done
	})

	report := Report{Records: map[string]int{}, Partitions: map[string][]string{}, Counts: h.counts}
	if w.opts.Retries {
		w.finishRetries(&report)
	}
	w.stopConsumers()
	w.consumers.Wait()

	for at, payloads := range inputs {
		h.checkPartition(at, payloads)
		complete := func(found []string, start int) bool { return start+len(found) >= len(payloads) }
		log, start := w.fetchUntil(at, complete)
		if at.queue == TrimmedQueue {
			h.counts["completed messages removed"] += start
			log = slices.Concat(payloads[:min(start, len(payloads))], log)
		}

		if !slices.Equal(log, payloads) {
			h.fail("%v: the log is not what was pushed: %s", at, difference(log, payloads))
		}
		if results, _ := w.fetchUntil(resultsOf(at), complete); !slices.Equal(results, payloads) {
			h.fail("%v: transactions did not take effect exactly once: %s", at, difference(results, payloads))
		}

		for _, p := range []partitionKey{at, resultsOf(at)} {
			report.Records[p.queue] += len(payloads)
			report.Partitions[p.queue] = append(report.Partitions[p.queue], p.partition)
		}
	}

	w.finishReplays(&report)
	h.checkLetters(w.listLetters())
	report.Violations = h.violations[:min(len(h.violations), maxViolations)]
	return report
}

// pushLastMessages adds a message to each partition, so that the partition's last ack is sent after
// the faults and has a known outcome. It returns the payloads of all partitions.
func (w *Workload) pushLastMessages() map[partitionKey][]string {
	inputs := map[partitionKey][]string{}
	for _, queue := range inputQueues {
		for _, partition := range partitions {
			at := partitionKey{queue: queue, partition: partition}
			w.push(at, 1)
			inputs[at] = w.history.pushed[at]
		}
	}

	w.eventually(func() bool { // checkTimers reports the timers that have not fired
		var pending struct{ Rows []object }
		return w.try("GET", "/api/v1/timers/"+JobsQueue, nil, &pending) && len(pending.Rows) == 0
	})

	at := partitionKey{queue: JobsQueue, partition: timerPartition}
	var last string
	w.eventually(func() (ok bool) {
		last, ok = w.schedule(0)
		return ok
	})
	inputs[at], _ = w.fetchUntil(at, func(fired []string, _ int) bool { return slices.Contains(fired, last) })
	w.history.checkTimers(inputs[at])
	return inputs
}

// fetchUntil repeats a fetch until complete returns true, because a follower may be behind.
func (w *Workload) fetchUntil(at partitionKey, complete func([]string, int) bool) (payloads []string, start int) {
	w.eventually(func() bool {
		payloads, start = w.fetch(at)
		return complete(payloads, start)
	})
	return payloads, start
}

// fetch returns the payloads of a partition, and the offset of the first payload.
func (w *Workload) fetch(at partitionKey) (payloads []string, start int) {
	for {
		var response struct {
			Entries [1]struct {
				Records                       []struct{ Payload string }
				LogStartOffset, HighWatermark int
			}
		}
		entry := object{"queue": at.queue, "partition": at.partition, "offset": start + len(payloads)}
		if !w.call("POST", "/api/v1/fetch", object{"entries": []object{entry}}, &response) {
			return payloads, start
		}

		got := response.Entries[0]
		if got.LogStartOffset > start+len(payloads) {
			payloads = nil
			start = got.LogStartOffset
			continue
		}

		for _, r := range got.Records {
			payloads = append(payloads, r.Payload)
		}
		if len(got.Records) == 0 || start+len(payloads) >= got.HighWatermark {
			return payloads, start
		}
	}
}

func (w *Workload) listLetters() (letters []letterKey) {
	for {
		var page struct {
			Messages []struct {
				Queue, Partition, ConsumerGroup, Data string
				Offset                                int64
			}
		}
		w.call("GET", fmt.Sprintf("/api/v1/dlq?limit=1000&offset=%d", len(letters)), nil, &page)
		if len(page.Messages) == 0 {
			return letters
		}

		for _, m := range page.Messages {
			at := partitionKey{queue: m.Queue, partition: m.Partition}
			key := letterKey{cursorKey: cursorKey{partitionKey: at, group: m.ConsumerGroup}, offset: m.Offset}
			if want := w.history.delivered[at][m.Offset]; m.Data != want {
				w.history.fail("dead letter %v has the payload %q, want %q", key, m.Data, want)
			}
			letters = append(letters, key)
		}
	}
}

func difference(got, want []string) string {
	i := 0
	for i < min(len(got), len(want)) && got[i] == want[i] {
		i++
	}
	return fmt.Sprintf("%d records, want %d; from offset %d: %q, want %q",
		len(got), len(want), i, got[i:min(i+3, len(got))], want[i:min(i+3, len(want))])
}
