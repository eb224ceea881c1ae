package api

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/base/jsontext"
	"queen/stages/record"
	"queen/stages/typed"
)

const (
	badCursor      = "BAD_CURSOR"
	maxChangedPage = 1000 // partitions per page of one entry
	// maxChangedScan limits the partitions that all entries with `since` may have to visit
	// together. A request with a single entry is exempt. The value is twice the default limit on
	// the number of partitions.
	maxChangedScan = 10_000_000
)

// changedEntry asks for one page of a queue's partitions.
type changedEntry struct {
	queue  string
	since  record.Micros // record.Beginning selects all partitions
	after  jsontext.Value
	limit  int64
	cursor record.PartitionID // decoded from after
}

// changedPage is the response to one entry.
type changedPage struct {
	parts   []state.Partition
	full    bool
	errCode string
	// removedBefore is the queue's retention cutoff, or 0. No older record can be fetched.
	removedBefore record.Micros
}

// handleChanged serves POST /api/v1/partitions/changed. It lists the partitions of a queue in
// creation order, from this node's applied state. With `since`, only partitions written since that
// time are listed. safeTime is read before the first page, so the pages reflect every write with a
// timestamp up to safeTime.
func (s *server) handleChanged(w http.ResponseWriter, r *Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	entries, err := parseChanged(body)
	if err != nil {
		return err
	}

	for _, e := range entries {
		if err := r.Call.RequireIn(service.AccessReadOnly, e.queue); err != nil {
			return err
		}
	}

	tenant := r.Call.Tenant()
	st := s.opts.Broker.State()
	var safe record.Micros
	err = st.Read(func(rd *state.Reader) error {
		safe = rd.SafeTime()
		return checkChangedScan(rd, tenant, entries)
	})
	if err != nil {
		return err
	}

	clusterID, _ := st.ClusterID()
	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(appendTimestamp(append(out.buf, `{"safeTime":`...), safe),
		`,"safeTimeDegraded":false,"entries":[`...)

	for i := range entries {
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		p, err := LoadReserved(r, func() (p changedPage, size int, err error) {
			p, err = readChangedPage(r.Context(), st, tenant, &entries[i])
			return p, len(entries)*EntryMemory + cap(p.parts)*partitionMemory, err
		})
		if err != nil {
			return s.abort(r, out, err)
		}

		p.write(out, entries[i].queue, clusterID)
		if !out.flushIfFull() {
			return nil
		}
	}

	out.buf = append(out.buf, "]}"...)
	out.finish()
	return nil
}

// checkChangedScan rejects entries that may have to visit too many partitions. An entry without
// `since` visits only the partitions that are returned.
func checkChangedScan(rd *state.Reader, tenant record.TenantID, entries []changedEntry) error {
	partitions := 0
	for _, e := range entries {
		if q, ok := rd.Queue(tenant, e.queue); ok && e.since != record.Beginning {
			partitions += rd.PartitionCount(q.ID)
		}
	}
	if partitions > maxChangedScan && len(entries) > 1 {
		return service.Errorf(protocol.CodeTooLarge,
			"the entries with since cover %d partitions, and the limit is %d: split the request",
			partitions, maxChangedScan)
	}
	return nil
}

// readChangedPage reads the page for one entry. If the queue is unknown and the cursor is bad too,
// the page reports the unknown queue.
func readChangedPage(
	ctx context.Context, st *state.State, tenant record.TenantID, e *changedEntry,
) (changedPage, error) {
	var queue *state.QueueConfig
	var page changedPage
	err := st.Read(func(rd *state.Reader) error {
		queue, _ = rd.Queue(tenant, e.queue)
		if queue != nil {
			page.removedBefore = rd.Removed(queue.ID).Below
		}
		return nil
	})
	if queue == nil {
		return changedPage{errCode: protocol.UnknownPartition}, err
	}
	if !e.readCursor() {
		return changedPage{errCode: badCursor}, nil
	}

	limit := int(min(max(e.limit, 1), maxChangedPage))
	err = st.ScanPartitions(ctx, tenant, queue.ID, e.cursor, func(p *state.Partition) bool {
		if p.WrittenSince(e.since) {
			page.parts = append(page.parts, *p)
		}
		page.full = len(page.parts) == limit
		return !page.full
	})
	return page, err
}

// readCursor parses e.after into e.cursor, and reports whether e.after is valid. The format is `p|`
// followed by a decimal partition ID. An absent, null or empty value means the first page.
func (e *changedEntry) readCursor() bool {
	if e.after.Absent() {
		return true
	}
	if e.after.Kind() != jsontext.String {
		return false
	}

	text, err := e.after.Unquote()
	if err != nil || len(text) == 0 {
		return err == nil
	}

	digits, ok := strings.CutPrefix(string(text), "p|")
	n, err := strconv.ParseUint(digits, 10, 63)
	if !ok || err != nil || digits[0] == '+' {
		return false
	}
	e.cursor = record.PartitionID(n)
	return true
}

func (p *changedPage) write(out *stream, queue string, clusterID [16]byte) {
	out.buf = appendField(append(out.buf, '{'), "queue", queue)
	if p.errCode != "" {
		out.buf = append(appendField(append(out.buf, ','), "error", p.errCode), '}')
		return
	}

	if p.removedBefore > 0 {
		out.buf = appendTimestamp(append(out.buf, `,"removedBefore":`...), p.removedBefore)
	}
	out.buf = append(out.buf, `,"partitions":[`...)
	for i, part := range p.parts {
		if i > 0 {
			out.buf = append(out.buf, ',')
		}

		b := appendField(append(out.buf, '{'), "name", part.Name)
		b = appendField(append(b, ','), "id", state.UUID(clusterID, state.KindPartition, uint64(part.ID)))
		b = appendInt(append(b, `,"lastOffset":`...), part.Next-1)
		b = appendInt(append(b, `,"logStart":`...), part.Start)
		b = appendGaps(b, part.Gaps)
		out.buf = append(appendTimestamp(append(b, `,"lastWriteAt":`...), part.Last), '}')
		out.flushIfFull()
	}

	out.buf = append(out.buf, `],"next":`...)
	if p.full {
		out.buf = fmt.Appendf(out.buf, `"p|%d"}`, p.parts[len(p.parts)-1].ID)
	} else {
		out.buf = append(out.buf, "null}"...)
	}
}

// appendGaps appends the member "gaps", unless there are none.
func appendGaps(b []byte, gaps record.Gaps) []byte {
	if len(gaps) == 0 {
		return b
	}
	b = append(b, `,"gaps":[`...)
	for _, gap := range gaps {
		b = fmt.Appendf(b, `{"from":%d,"to":%d},`, gap.From, gap.To)
	}
	return append(b[:len(b)-1], ']')
}

// parseChanged parses the body. Every error is an *Error.
func parseChanged(body []byte) ([]changedEntry, error) {
	var entries []changedEntry
	err := parseEntries(body, func(c *jsontext.Cursor, i int) error {
		e, err := parseChangedEntry(c, i)
		entries = append(entries, e)
		return err
	})
	return entries, err
}

func parseChangedEntry(c *jsontext.Cursor, i int) (changedEntry, error) {
	e := changedEntry{since: record.Beginning, limit: maxChangedPage}
	var since jsontext.Value
	err := decodeObject(c,
		field{name: "queue", to: &e.queue},
		field{name: "since", to: &since},
		field{name: "after", to: &e.after},
		field{name: "limit", to: &e.limit})

	if err == nil && !since.Absent() {
		t, ok := parseTime(since)
		if !ok {
			return e, service.Errorf(protocol.CodeBadBody,
				"bad body: entry %d: since is not a timestamp, such as 2026-10-03T06:00:00Z", i)
		}
		e.since = record.MicrosOf(t)
	}
	if err == nil && e.queue == "" {
		err = service.Errorf(protocol.CodeBadBody, "bad body: entry %d: queue is missing", i)
	}
	return e, err
}

// timeLayouts are the API's own formats of a time. A time without a zone is in UTC. The seconds may
// have a fraction.
func timeLayouts() []string {
	return []string{time.RFC3339, "2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02"}
}

// parseTime parses a time in one of the timeLayouts, or in a form that a timestamptz column accepts.
func parseTime(v jsontext.Value) (time.Time, bool) {
	if v.Kind() != jsontext.String {
		return time.Time{}, false
	}
	text, err := v.Unquote()
	if err != nil {
		return time.Time{}, false
	}
	for _, layout := range timeLayouts() {
		if t, err := time.Parse(layout, string(text)); err == nil {
			return t, true
		}
	}
	micros, ok := typed.ParseTime(text, typed.LatestRules)
	return time.UnixMicro(micros), ok
}
