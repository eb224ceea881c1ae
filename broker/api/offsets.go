package api

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/jsontext"
	"queen/stages/record"
)

// offsetsEntry asks for the first record of a partition at or after a timestamp.
type offsetsEntry struct {
	queue, partition string
	from             record.Micros
	hasTimestamp     bool // the request has a timestamp

	offset int64         // offset of the record that was found
	ts     record.Micros // timestamp of that record; 0 if none was found
}

// handleOffsets serves POST /api/v1/fetch/offsets. It converts times to offsets, from this node's
// applied state. For a time after the last record, offset and ts are null.
func (s *server) handleOffsets(w http.ResponseWriter, r *http.Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	entries, err := parseOffsets(body)
	if err != nil {
		return err
	}
	if err := s.reserveResponse(r.Context(), len(entries)*entryMemory); err != nil {
		return err
	}
	tenant := callerOf(r.Context()).tenantID
	cursors := make([]fetchCursor, len(entries))
	err = s.lookUpAll(r.Context(), len(entries), func(i int) error {
		return entries[i].lookUp(s.opts.Broker.State(), tenant, &cursors[i])
	})
	if err != nil {
		return err
	}
	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(out.buf, `{"entries":[`...)
	for i := range entries {
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		out.buf = entries[i].append(out.buf, &cursors[i])
		if !out.flushIfFull() {
			return nil
		}
	}
	out.buf = append(out.buf, "]}"...)
	out.finish()
	return nil
}

// lookUp finds the record of an entry, and the bounds of its partition.
func (e *offsetsEntry) lookUp(st *state.State, tenant [16]byte, cur *fetchCursor) error {
	var view segment.View // an empty view has no records
	err := st.Read(func(rd *state.Reader) error {
		p, ok := cur.loadBounds(rd, tenant, e.queue, e.partition)
		if ok && p.Last >= e.from {
			view = rd.Segments(cur.queue)
		}
		return nil
	})
	if err != nil {
		return err
	}
	h, _, err := view.First(cur.part, e.from, cur.low)
	if err != nil {
		return fmt.Errorf("offset of %s/%s at %s: %w", e.queue, e.partition, e.from.ISO(), err)
	}
	e.offset = max(h.Base, cur.low)
	e.ts = h.TS
	return nil
}

// append writes the response to one entry.
func (e *offsetsEntry) append(b []byte, cur *fetchCursor) []byte {
	b = appendMember(append(b, '{'), "queue", e.queue)
	b = appendMember(append(b, ','), "partition", e.partition)
	if e.ts != 0 {
		b = appendInt(append(b, `,"offset":`...), e.offset)
		b = appendTimestamp(append(b, `,"ts":`...), e.ts)
	} else {
		b = append(b, `,"offset":null,"ts":null`...)
	}
	return append(cur.appendBounds(b), '}')
}

// parseOffsets parses the body. Every error is an *Error.
func parseOffsets(body []byte) ([]offsetsEntry, error) {
	var entries []offsetsEntry
	err := parseEntries(body, nil, func(c *jsontext.Cursor, i int) error {
		e := offsetsEntry{partition: defaultPartition}
		err := c.Object(func(name jsontext.Name) error {
			v, err := c.Value()
			if err != nil || !name.Is("timestamp") || v.Kind() == jsontext.Null {
				return parseQueueOrPartition(name, v, err, &e.queue, &e.partition)
			}
			e.from, e.hasTimestamp = parseTimestamp(v)
			if !e.hasTimestamp {
				return newError(codeBadBody,
					fmt.Sprintf("bad body: entry %d: timestamp is neither whole milliseconds since the epoch nor a "+
						"time such as 2026-10-03T06:00:00Z", i))
			}
			return nil
		})
		switch {
		case err != nil:
			return err
		case e.queue == "":
			return newError(codeBadBody, fmt.Sprintf("bad body: entry %d: queue is missing", i))
		case !e.hasTimestamp:
			return newError(codeBadBody, fmt.Sprintf("bad body: entry %d: timestamp is missing", i))
		}
		entries = append(entries, e)
		return nil
	})
	return entries, err
}

// parseTimestamp parses whole milliseconds since the epoch, or a string in one of the timeLayouts.
// It rounds up to the next microsecond, because the wanted records are at or after the time.
func parseTimestamp(v jsontext.Value) (record.Micros, bool) {
	if v.Kind() != jsontext.Number {
		t, ok := parseTime(v)
		ts := record.MicrosOf(t)
		if t.Nanosecond()%1000 != 0 {
			ts++
		}
		return ts, ok
	}
	ms, err := strconv.ParseInt(string(v.Text), 10, 64) // saturates when out of range
	if err != nil && !errors.Is(err, strconv.ErrRange) {
		return 0, false
	}
	return record.Micros(min(max(ms, math.MinInt64/1000), math.MaxInt64/1000) * 1000), true
}
