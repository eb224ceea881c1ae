package sim

import (
	"context"
	"errors"
	"slices"
	"time"
)

// This file checks the offsets and the history of heldQueue, across all clusters of a story.

// claim is the first acknowledgement or fetch that has shown a record at an offset.
type claim struct {
	payload string
	cluster cluster
	index   uint64 // the raft index of the record is at most this
}

// addClaim checks that an offset has no other record, unless a restore or a recovery has undone that record. The
// caller holds mu.
func (w *witness) addClaim(offset int64, next claim) {
	old, exists := w.claims[offset]
	if old.payload == next.payload {
		return
	}
	if exists && (old.cluster == next.cluster || w.historyOf(old.cluster).keeps(old.index)) {
		w.violation("an offset has two records: %d is %s in %s, and was %s in %s",
			offset, next.payload, next.cluster, old.payload, old.cluster)
	}
	w.claims[offset] = next
}

// forgetHistory notes that the next cluster begins again at offset 0.
func (w *witness) forgetHistory() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.claims)
	for _, h := range w.clusters {
		for i := range h.acked {
			h.acked[i].isForgotten = true
		}
	}
}

// servable returns the records of heldQueue that production must serve.
func (w *witness) servable() []ack {
	return slices.DeleteFunc(w.surviving(w.story.production.name), func(a ack) bool {
		return a.queue != heldQueue || a.isForgotten
	})
}

// isUndone reports whether a record comes from a cluster other than c, whose successor has gone back to the
// record's offset or below. The caller holds mu.
func (w *witness) isUndone(c cluster, offset int64, payload string) bool {
	isRecord := func(a ack) bool { return a.payload == payload }
	isNotAbove := func(a ack) bool { return a.queue == heldQueue && a.offset <= offset }
	for author, h := range w.clusters {
		successor := w.clusters[h.successor]
		if author != c && successor != nil && slices.ContainsFunc(h.acked, isRecord) {
			return slices.ContainsFunc(successor.acked, isNotAbove)
		}
	}
	return false
}

// read fetches from heldQueue once, checks the response, and returns the next offset. The node must skip none of
// the records in due.
func (w *witness) read(proc *process, offset int64, due []ack) int64 {
	page, ok := proc.fetchHistory(heldQueue, onlyPartition, offset, 1<<20, nil)
	if !ok {
		return offset
	}
	c := proc.cluster()
	index := proc.broker.State().Applied()
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, a := range due {
		if offset <= a.offset && a.offset < page.first {
			w.violation("the history lacks a record: %s skips from offset %d to %d, over %s at %d",
				proc.machine, offset, page.first, a.payload, a.offset)
		}
	}
	for _, row := range page.Records {
		if w.isUndone(c, row.Offset, string(row.Payload)) {
			w.violation("the history has a later record of a replaced cluster: %s serves %s at offset %d",
				proc.machine, row.Payload, row.Offset)
		}
		w.addClaim(row.Offset, claim{payload: string(row.Payload), cluster: c, index: index})
	}

	w.story.add(readFromLake, page.fromLake())
	if c.recovery != [16]byte{} {
		w.story.add(readAfterRestore, page.fromLake())
	}
	if c.formation != w.founder {
		w.story.add(readAfterLoss, page.fromLake())
	}
	return page.next()
}

// runReader reads from random nodes until ctx ends. It begins at or a little after a record, so also within a gap.
func (s *site) runReader(ctx context.Context) {
	g := s.newGenerator(historyStream, 0)
	for ; ctx.Err() == nil; sleep(ctx, g.duration(time.Second, 4*time.Second)) {
		proc := pick(g, s.machines...).running()
		due := s.witness.servable()
		if proc == nil || len(due) == 0 {
			continue
		}

		offset := pick(g, due...).offset + g.Int64N(5)
		for n := 0; n < 3 && proc.ready.Load(); n++ {
			offset = s.witness.read(proc, offset, due)
			sleep(ctx, 100*time.Millisecond)
		}
	}
}

// checkServedRecords reads heldQueue from each node, up to the last of the records in due.
func (s *site) checkServedRecords(due []ack) {
	var end int64
	for _, a := range due {
		end = max(end, a.offset+1)
	}

	for _, m := range s.machines {
		proc := m.running()
		start := time.Now()
		for offset := int64(0); offset < end && proc != nil && m.running() == proc; time.Sleep(10 * time.Millisecond) {
			offset = s.witness.read(proc, offset, due)
			if time.Since(start) > historyPatience {
				s.fail("%s does not serve offset %d of %s, which has records up to %d", m, offset, heldQueue, end-1)
				return
			}
		}
	}
}

// checkNotServed reads all of heldQueue, which must contain none of the records that the original has mirrored after
// the load. A group that has passed the gap would miss them.
func (s *site) checkNotServed(late []ack) {
	var offset int64
	s.retry("read "+heldQueue, func(proc *process) error {
		for {
			page, ok := proc.fetchHistory(heldQueue, onlyPartition, offset, 1<<20, nil)
			if !ok {
				return errors.New("a fetch has failed")
			}
			for _, row := range page.Records {
				if slices.ContainsFunc(late, func(a ack) bool { return a.payload == string(row.Payload) }) {
					s.fail("a loaded queue has changed: %s serves %s at offset %d",
						proc.machine, row.Payload, row.Offset)
					return nil
				}
			}
			offset = page.next()
			if offset >= page.High {
				return nil
			}
			time.Sleep(10 * time.Millisecond)
		}
	})
}
