package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	cli "queen/broker/client"
	"queen/broker/state"
	"queen/broker/state/watch"
	"queen/internal/brokerhttp"
	nodehistory "queen/internal/history"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file has the consumers that read removed records from the lake (the option sinkHistoryDays).

// The queues with a history. A story has only heldQueue.
const (
	heldQueue      = "history-held"
	lossyQueue     = "history-lossy" // loses records in a long outage
	recreatedQueue = "history-recreated"
)

// The situations that the fixed seeds must reach.
const (
	readFromLake     = "history: records read from the lake"
	readAfterDelete  = "history: records read from the lake after a delete"
	readAfterRestore = "history: records read from the lake after a restore"
	readAfterLoss    = "history: records read from the lake after the loss of all disks"
	skippedOldSeries = "history: records skipped from before the series"
	skippedLost      = "history: records skipped that the lake lacks"
)

// historyPatience is how long a node may take to serve a whole partition, once the faults have ended.
const historyPatience = 2 * time.Minute

// retentionWithHistory removes records soon, by another rule for each queue.
func retentionWithHistory(queue string) retention {
	r := retention{options: map[string]any{"retentionEnabled": true, "retentionBytes": 1}}
	switch queue {
	case heldQueue:
		r.options = map[string]any{"retentionEnabled": true, "retentionSeconds": 1}
	case lossyQueue:
		r = retentionByMaxWait(10) // with a holdLimit of a minute, few outages would last long enough
	}
	r.options["sinkHistoryDays"] = 1
	return r
}

// openHistory connects a history to the broker, as internal/node does. It is closed when ctx ends.
func (proc *process) openHistory(ctx context.Context) {
	cfg := proc.sinkSettings
	proc.history = nodehistory.New(nodehistory.Options{
		Client:          proc.newBucketClient(),
		Lake:            sinkapi.NewLocation(cfg.Endpoint, cfg.Bucket, cfg.Prefix).Lake,
		CheckpointEvery: cfg.CheckpointEvery,

		Dir:        proc.machine.world.t.TempDir(),
		CacheBytes: 4 << 10, // so that downloads wait for each other
		MaxFiles:   4,
		Room:       func() int64 { return 1 << 30 },
		MaxAge:     time.Minute,

		Loaded: func(queue string) {
			proc.broker.State().Watches().NotifyAll(watch.Key{Tenant: cfg.Tenant, Queue: queue})
		},
		Now: time.Now,
		Log: proc.logger(),
	})
	proc.done.Go(func() {
		<-ctx.Done()
		proc.history.Close()
	})
}

// historyPage is the response to a fetch that has asked for the history.
type historyPage struct {
	cli.FetchResult
	partition state.Partition // as it was before the fetch
	first     int64           // the offsets from the requested one to first-1 were skipped
}

func (p historyPage) next() int64 {
	if len(p.Records) == 0 {
		return p.first
	}
	return p.Records[len(p.Records)-1].Offset + 1
}

// fromLake returns how many of the records the log did not have.
func (p historyPage) fromLake() int { return int(max(0, min(p.next(), p.partition.Start)-p.first)) }

// fetchHistory reads as a consumer does that resets its offset to the start. ok is false if the request has
// failed, or the queue was deleted meanwhile. The page may lack the offsets for which mayBeErased, if set, holds.
func (proc *process) fetchHistory(
	queue, partition string, offset, maxBytes int64, mayBeErased func(offset int64) bool,
) (page historyPage, ok bool) {
	lookUp := func() (p state.Partition) {
		_ = proc.broker.State().Read(func(r *state.Reader) error { // the node may have stopped
			if q, exists := r.Queue(record.DefaultTenant, queue); exists {
				p, _ = r.Partition(q.ID, partition)
			}
			return nil
		})
		return p
	}

	page.partition = lookUp()
	entry := cli.FetchEntry{Queue: queue, Partition: partition, Offset: offset, MaxBytes: maxBytes}
	request := cli.FetchRequest{Entries: []cli.FetchEntry{entry}, History: true}
	results, err := proc.client().Fetch(brokerhttp.Once(proc.ctx), request)
	if err != nil || proc.poweredOff.Load() || page.partition.Name == "" || lookUp().ID != page.partition.ID {
		return page, false
	}

	page.FetchResult = results[0]
	page.first = max(offset, page.SkippedTo)
	if errors.Is(page.Err, cli.ErrOffsetOutOfRange) {
		page.first = max(offset, page.Low)
	}
	next := page.first
	for _, row := range page.Records {
		for next < row.Offset && mayBeErased != nil && mayBeErased(next) {
			next++
		}
		if row.Offset != next {
			proc.machine.world.fail("%s serves offset %d of %s/%s in place of %d",
				proc.machine, row.Offset, queue, partition, next)
		}
		next++
	}
	return page, true
}

// historyReader reads one queue of the long scenario, at random offsets and from random nodes.
type historyReader struct {
	sim    *simulation
	queue  string
	served map[servedID]string // the payloads
}

// servedID identifies a record. A partition that is created again gets another ID.
type servedID struct {
	partition string
	id        record.PartitionID
	offset    int64
}

// runHistoryClients pushes to the queues with a history, and reads them, until ctx ends. check must be called
// after the last fault.
func (sim *simulation) runHistoryClients(ctx context.Context) (check func()) {
	if sim.bucketAppearsEmpty() {
		return func() {}
	}

	var readers []*historyReader
	var work sync.WaitGroup
	for n, queue := range []string{heldQueue, lossyQueue, recreatedQueue} {
		g := sim.newGenerator(historyStream, n)
		reads := g.split()
		r := &historyReader{sim: sim, queue: queue, served: map[servedID]string{}}
		readers = append(readers, r)
		work.Go(func() { r.run(ctx, reads) })
		work.Go(func() {
			c := queueClient{history: sim.history, queue: queue}
			for ctx.Err() == nil {
				sim.history.configure(queue, retentionWithHistory(queue))
				c.pushFor(ctx, g.split(), noRetention, g.duration(20*time.Second, 50*time.Second))
				if queue == recreatedQueue && ctx.Err() == nil {
					c.delete(ctx, g.split())
				}
			}
		})
	}
	work.Wait()

	return func() {
		for _, r := range readers {
			r.readAll()
			r.checkPayloads()
		}
	}
}

func (r *historyReader) run(ctx context.Context, g generator) {
	var high int64
	for ; ctx.Err() == nil; sleep(ctx, g.duration(0, 2*time.Second)) {
		g := g.split() // the next seek does not depend on how far this one gets
		partition, offset := pick(g, "c0", "c1"), pick(g, 0, g.Int64N(high+1))
		proc := r.sim.anyNode()
		for n := 0; n < 10 && proc != nil; n++ {
			if page, ok := r.read(proc, partition, offset, pick[int64](g, 1, 1<<20)); ok {
				offset = page.next()
				high = page.High
			}
			sleep(ctx, 100*time.Millisecond)
		}
	}
}

// readAll checks that every node serves each partition to its end.
func (r *historyReader) readAll() {
	for _, m := range r.sim.machines {
		for _, partition := range []string{"c0", "c1"} {
			end := r.sim.nextOffset(r.queue, partition)
			start := time.Now()
			for offset := int64(0); offset < end; time.Sleep(10 * time.Millisecond) {
				if time.Since(start) > historyPatience {
					r.sim.fail("%s does not serve offset %d of %s/%s", m, offset, r.queue, partition)
					return
				}
				if proc := m.running(); proc != nil {
					page, _ := r.read(proc, partition, offset, 1<<20)
					offset = max(offset, page.next())
				}
			}
		}
	}
}

// read fetches once, and checks the response.
func (r *historyReader) read(proc *process, partition string, offset, maxBytes int64) (historyPage, bool) {
	sim := r.sim
	committed := sim.lastCommit(proc, r.queue)
	gone := sim.erasures.goneOn(proc, r.queue)
	page, ok := proc.fetchHistory(r.queue, partition, offset, maxBytes, func(offset int64) bool {
		return sim.erasures.mayBeErased(r.queue, func(row lake.Row) bool {
			return row.Partition == partition && row.Offset == offset
		})
	})
	if !ok {
		return page, false
	}

	for _, row := range page.Records {
		id := servedID{partition: partition, id: page.partition.ID, offset: row.Offset}
		r.served[id] = cmp.Or(r.served[id], string(row.Payload))
		if record.MicrosOf(row.Timestamp) < page.partition.Created || r.served[id] != string(row.Payload) {
			sim.fail("%s serves a wrong record at offset %d of %s/%s: %s",
				proc.machine, row.Offset, r.queue, partition, row.Payload)
		}
		if gone.Has(partition, record.MicrosOf(row.Timestamp), row.Offset) {
			sim.fail("%s serves the erased offset %d of %s/%s", proc.machine, row.Offset, r.queue, partition)
		}
	}

	sim.add(readFromLake, page.fromLake())
	sim.history.update(r.queue, func(q *queueHistory) {
		if q.deleted {
			sim.add(readAfterDelete, page.fromLake())
		}
	})
	if page.first > offset {
		r.checkSkip(proc, page, offset, committed)
	}
	return page, true
}

// checkSkip fails if a skipped record is in a window that the node had to serve: a window up to the number
// committed, in the current series, on a day that was not dropped. An erased record may be skipped. The audit of
// the lake checks that the other records are listed as lost, or were left behind by the operator.
func (r *historyReader) checkSkip(proc *process, page historyPage, from int64, committed uint64) {
	sim := r.sim
	time.Sleep(time.Millisecond) // so that the node finishes the command that it is applying
	table := sim.tableEntry(proc.machine, r.queue)
	table.Published.DroppedBefore = max(table.Published.DroppedBefore, table.DropBefore)
	sim.lakes.update()
	windows := sim.lakes.windowsOf(r.queue)
	if proc.poweredOff.Load() || proc.machine.running() != proc { // the other nodes may not know of a move yet
		return
	}

	erased := sim.erasures.erased(r.queue).MayBeGone
	lacking := int(page.first - from)
	for _, w := range windows {
		for _, row := range w.rows {
			ts := record.MicrosOf(row.TS)
			isSkipped := row.Partition == page.partition.Name && from <= row.Offset && row.Offset < page.first
			if !isSkipped || ts < page.partition.Created || w.K > committed {
				continue
			}

			lacking--
			switch {
			case !w.current:
				sim.count(skippedOldSeries)
			case erased.Has(row.Partition, ts, row.Offset):
				sim.count("history: records skipped that are erased")
			case ts < table.Published.FirstDay():
				sim.count("history: records skipped on a dropped day")
			default:
				sim.fail("at %s, %s skips from offset %d to %d of %s/%s, but window %d has offset %d",
					sim.elapsed(), proc.machine, from, page.first, r.queue, row.Partition, w.K, row.Offset)
				return
			}
		}
	}
	sim.add(skippedLost, max(0, lacking))
}

// lastCommit returns the number of a queue's last window in the node's state, or 0.
func (sim *simulation) lastCommit(proc *process, queue string) uint64 {
	name, _ := sim.lakes.binding()
	key := fmt.Sprintf("s3:%s:%s:committed", name, queue)
	entries, _ := proc.broker.LocalKV(record.DefaultTenant).Entries(proc.ctx, []string{key}) // it may have stopped
	var pointer sinkapi.Pointer
	for _, entry := range entries {
		pointer, _ = sinkapi.ParsePointer(entry.Value) // readPointers reports an invalid pointer
	}
	return pointer.K
}

// checkPayloads checks that each served record was pushed, and at that offset.
func (r *historyReader) checkPayloads() {
	r.sim.history.update(r.queue, func(q *queueHistory) {
		for id, payload := range r.served {
			pushed := q.partition(id.partition)
			isAcked := slices.Contains(pushed.acked, storedRecord{offset: id.offset, payload: payload})
			if !isAcked && !pushed.unknown[payload] {
				r.sim.fail("offset %d of %s/%s was served as %s", id.offset, r.queue, id.partition, payload)
			}
		}
	})
}
