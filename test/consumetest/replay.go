package consumetest

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"
)

// ReplayQueue has one partition and two groups. Each group gives up on some messages, and replays
// them with groupOnly.
const ReplayQueue = "replays"

// replayGroup is the only consumer of a group of ReplayQueue.
type replayGroup struct {
	w        *Workload
	name     string
	rand     *rand.Rand
	replayed map[string]bool  // the transaction IDs of the records that the group's replays push
	received map[string]int64 // offsets, by transaction ID
	end      int64            // one more than the highest offset in received
}

func replayPartition() partitionKey { return partitionKey{queue: ReplayQueue, partition: "p"} }

// startReplays starts the clients of ReplayQueue. The consumers push records too, so they stop with
// the producers.
func (w *Workload) startReplays(newRand func() *rand.Rand) {
	options := object{"dedupWindowSeconds": 1_000_000}
	w.call("POST", "/api/v1/configure", object{"queue": ReplayQueue, "options": options}, nil)

	repeat := func(r *rand.Rand, step func()) {
		w.producers.Go(func() {
			for !w.finishing.Load() {
				time.Sleep(randomDuration(r, 4*w.opts.Pause))
				step()
			}
		})
	}

	for _, name := range []string{"first", "second"} {
		g := &replayGroup{w: w, name: name, rand: newRand(), replayed: map[string]bool{}, received: map[string]int64{}}
		w.replayGroups = append(w.replayGroups, g)
		repeat(g.rand, g.consume)
	}

	r := newRand()
	repeat(r, func() { w.push(replayPartition(), 1+r.IntN(3)) })
}

// consume pops once. Until the workload finishes, it sometimes gives up on the last messages of the
// pop, and replays them.
func (g *replayGroup) consume() {
	var response struct{ Messages []message }
	if !g.w.try("GET", popPath(ReplayQueue, g.name), nil, &response) || len(response.Messages) == 0 {
		return
	}

	completed := len(response.Messages)
	if !g.w.finishing.Load() && g.rand.IntN(3) == 0 {
		completed -= 1 + g.rand.IntN(min(completed, 3))
	}

	var acks []object
	for i, m := range response.Messages {
		g.checkMessage(m)
		status := "completed"
		if i >= completed {
			status = "dlq"
		}
		acks = append(acks, m.ack(g.name, status))
	}

	g.w.call("POST", "/api/v1/ack/batch", object{"acknowledgments": acks}, nil)
	if completed < len(acks) && !g.w.eventually(g.replayLetters) {
		g.w.history.fail("group %s could not replay its dead letters", g.name)
	}
}

func (g *replayGroup) checkMessage(m message) {
	h := g.w.history
	offset, repeated := g.received[m.TransactionID]
	switch {
	case strings.HasPrefix(m.TransactionID, "dlq:") && !g.replayed[m.TransactionID]:
		h.fail("group %s got the replay of another group, at offset %d", g.name, m.Offset)
	case repeated && offset != m.Offset:
		h.fail("group %s got %s at the offsets %d and %d", g.name, m.TransactionID, offset, m.Offset)
	case !repeated && m.Offset < g.end:
		h.fail("group %s: out of order: offset %d was first delivered after %d", g.name, m.Offset, g.end-1)
	}
	g.received[m.TransactionID] = m.Offset
	g.end = max(g.end, m.Offset+1)
}

// replayLetters tries once to replay each dead letter of the group that a node lists, and reports
// whether all of these are known to be gone.
func (g *replayGroup) replayLetters() bool {
	var list struct{ Messages []struct{ ID string } }
	if !g.w.try("GET", fmt.Sprintf("/api/v1/dlq?queue=%s&consumerGroup=%s", ReplayQueue, g.name), nil, &list) {
		return false
	}

	for _, letter := range list.Messages {
		g.replayed["dlq:"+letter.ID] = true
		status, body, err := g.w.opts.Do("POST", "/api/v1/dlq/"+letter.ID+"/replay", []byte(`{"groupOnly":true}`))
		if err != nil {
			return false
		}
		// 404 means that an earlier attempt with an unknown outcome has replayed the dead letter.
		if status != http.StatusOK && status != http.StatusNotFound {
			g.w.history.fail("unexpected response to a replay: %d %.300s", status, body)
		}
	}
	return true
}

// finishReplays checks that each group gets all pushed messages and all its own replays. The
// producers must have stopped.
func (w *Workload) finishReplays(report *Report) {
	h := w.history
	at := replayPartition()
	var pushed int
	h.locked(func() { pushed = len(h.pushed[at]) })
	report.Records[at.queue] = pushed
	report.Partitions[at.queue] = []string{at.partition}

	for _, g := range w.replayGroups {
		// A node without a leader lists only the dead letters that it has, so the last list may have been short.
		w.eventually(g.replayLetters)
		want := pushed + len(g.replayed)
		w.eventually(func() bool {
			g.consume()
			return len(g.received) >= want
		})
		if len(g.received) != want {
			h.fail("group %s got %d messages of %s, want %d", g.name, len(g.received), at.queue, want)
		}

		report.Records[at.queue] += len(g.replayed)
		h.locked(func() { h.counts["replays for one group"] += len(g.replayed) })
	}
}
