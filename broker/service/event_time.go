package service

import (
	"errors"
	"fmt"
	"slices"

	"queen/broker/kafka/eventtime"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Limits on the work of one call of FindEventTimes. A search usually counts two or three index
// reads, and reads one append.
const (
	maxSearchIndexReads = 1 << 16
	maxSearchBytes      = 512 << 20 // the appends as they are stored, plus the records that are examined
)

// EventTimeSearch finds the first record of a partition whose event time (package eventtime) is at
// or after From. If From is negative, it finds only the bounds of the partition.
type EventTimeSearch struct {
	Queue, Partition string
	From             int64
	History          bool // as in Fetch

	// FindEventTimes sets the following fields.
	FetchResult
	Found        bool
	Offset, Time int64

	history *sinkstate.HistoryPartition // nil unless it is searched
}

// FindEventTimes completes the searches, from this node's applied state. The caller needs read-only
// access. Once the call has reached its limits, the remaining searches that have something to read
// fail with overloaded. The caller can repeat just these.
func (c *Call) FindEventTimes(searches []EventTimeSearch) error {
	f := &timeFinder{call: c, indexReads: maxSearchIndexReads, bytes: maxSearchBytes}
	if err := f.find(searches); err != nil {
		return err
	}

	histories := make([]*sinkstate.HistoryPartition, len(searches))
	for i := range searches {
		if searches[i].Err == nil {
			histories[i] = searches[i].history
		}
	}
	c.searchHistory(histories,
		func(i int, h sinkstate.History) error { return searches[i].searchHistory(h) },
		func(i int, err error) { searches[i].Err = err })
	return nil
}

// searchHistory replaces what was found in the log, if the history has an earlier record.
func (e *EventTimeSearch) searchHistory(h sinkstate.History) (err error) {
	if e.From < 0 {
		e.Low, err = h.Start(e.history)
		// A consumer asks for the start in the background, and librdkafka does so once for each partition.
		// The fetches for its other topics wait behind those requests, so none may wait for a hung bucket.
		if errors.Is(err, sinkstate.ErrHistoryStalled) {
			return errors.New("the bucket does not answer")
		}
		return err
	}

	offset, millis, found, err := h.SeekEventTime(e.history, e.From)
	if found {
		e.Found = true
		e.Offset = offset
		e.Time = millis
	}
	return err
}

// timeFinder holds what remains of the limits of FindEventTimes.
type timeFinder struct {
	call       *Call
	indexReads int
	bytes      int64
}

func (f *timeFinder) find(searches []EventTimeSearch) error {
	for page := range slices.Chunk(searches, LookupsPerTurn) {
		cursors := make([]fetchCursor, len(page))
		err := f.call.InTurnIf(len(searches) > freeLookups, func() error {
			for i := range page {
				page[i].Err = f.call.RequireIn(AccessReadOnly, page[i].Queue)
				if page[i].Err == nil {
					page[i].Err = f.open(&page[i], &cursors[i])
				}
			}
			return nil
		})
		if err != nil {
			return err
		}

		// Reading records may wait for memory, which a turn must not do.
		for i := range page {
			e := &page[i]
			for e.Err == nil && !e.Found && len(cursors[i].appends) > 0 {
				e.Err = f.read(e, &cursors[i])
			}
		}
	}
	return nil
}

// open finds the bounds of a partition, and lists the first append that may have the record.
func (f *timeFinder) open(e *EventTimeSearch, cur *fetchCursor) error {
	err := f.call.service.opts.Broker.State().Read(func(rd *state.Reader) error {
		p, ok := cur.loadBounds(rd, f.call.tenantID, e.Queue, e.Partition)
		if ok && e.History {
			e.history, cur.err = historyFinder{}.find(rd, cur.queue, p)
		}

		cur.next = cur.high
		if e.From >= 0 && cur.low < cur.high {
			removed := rd.Removed(cur.queue)
			cur.view = rd.Segments(cur.queue)
			cur.givenUp = removed.GivenUp
			cur.ts = removed.Below
			cur.next = cur.low
		}
		return cur.err
	})
	if err != nil {
		return err
	}

	e.FetchResult = cur.result()
	return f.listNext(e, cur)
}

// listNext lists the next append that may have the record, if there is one.
func (f *timeFinder) listNext(e *EventTimeSearch, cur *fetchCursor) error {
	cur.appends = cur.appends[:0]
	for len(cur.appends) == 0 && cur.next < cur.high {
		h, ok, err := cur.view.FirstReaching(cur.part, cur.ts, cur.next, e.From, &f.indexReads)
		switch {
		case errors.Is(err, segment.ErrReadLimit):
			return errSearchLimit(e)
		case err != nil:
			return fmt.Errorf("search %s/%s: %w", e.Queue, e.Partition, err)
		case !ok:
			return nil
		}

		cur.ts = h.TS
		cur.next = h.Base + int64(h.Count)
		if !cur.givenUp.Has(cur.part, h.Base) {
			cur.appends = append(cur.appends, h)
		}
	}
	return nil
}

// read looks for the record in the listed append. If the record is not there, it lists the next.
func (f *timeFinder) read(e *EventTimeSearch, cur *fetchCursor) error {
	c := f.call
	if f.bytes <= 0 {
		return errSearchLimit(e)
	}
	if err := c.ReserveRead(c.ctx, cur.appends); err != nil {
		f.bytes = 0 // otherwise each partition would wait for memory again
		return err
	}

	list := segment.NewListing(cur.queue, cur.appends)
	list.MinOffset = cur.low
	f.bytes -= int64(cur.appends[0].Ref.Len)
	err := c.service.opts.Broker.Log(c.client.Tenant).Bodies(c.ctx, &list, list.Appends,
		func(_ int, body record.Body) error { return f.examine(e, body) })
	switch {
	case errors.Is(err, errEntryFull):
		return nil
	case err != nil:
		return fmt.Errorf("search %s/%s: %w", e.Queue, e.Partition, err)
	}
	return f.listNext(e, cur)
}

// examine returns errEntryFull if it finds the record.
func (f *timeFinder) examine(e *EventTimeSearch, body record.Body) error {
	ts := body.Header().TS
	for rec, err := range body.Records() {
		if err != nil {
			return err
		}
		if rec.Encrypted {
			return errCannotDecrypt(e.Queue)
		}

		f.bytes -= int64(record.Weight(len(rec.TxID), 0, len(rec.Payload)))
		if millis := eventtime.Of(rec.Payload, ts); millis >= e.From {
			e.Found = true
			e.Offset = rec.Offset
			e.Time = millis
			return errEntryFull
		}
	}
	return nil
}

func errSearchLimit(e *EventTimeSearch) error {
	return Errorf(protocol.CodeOverloaded, "the search by time has read as much as one request may, and stopped "+
		"at queue %q, partition %q: search fewer partitions at once", e.Queue, e.Partition)
}
