package api

import (
	"errors"
	"net/http"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// handleFetch serves POST /api/v1/fetch. It reads records by offset from this node's applied state,
// without a lease or a cursor.
func (s *server) handleFetch(w http.ResponseWriter, r *Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	f, err := parseFetch(body)
	if err != nil {
		return err
	}

	f.Wait = r.WaitFor(f.Wait.Timeout)
	records, err := r.Call.OpenFetch(f)
	if err != nil {
		return err
	}

	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(make([]byte, 0, 4096), `{"entries":[`...)
	for i := range f.Partitions {
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		if err := out.writeEntry(&f.Partitions[i], &records, i); err != nil {
			return s.abort(r, out, err)
		}
		if !out.flushIfFull() {
			return nil
		}
	}

	out.buf = append(out.buf, "]}"...)
	out.finish()
	return nil
}

// writeEntry writes entry i of a fetch. Payloads are copied as they are stored.
func (s *stream) writeEntry(e *service.FetchPartition, records *service.FetchStream, i int) error {
	s.buf = appendField(append(s.buf, '{'), "queue", e.Queue)
	s.buf = appendField(append(s.buf, ','), "partition", e.Partition)
	s.buf = append(s.buf, `,"records":[`...)

	var lastTS record.Micros // of the previous record; 0 if there is none
	var tsText []byte
	result, err := records.Read(i, func(rec record.Record, ts record.Micros) error {
		if lastTS != 0 {
			s.buf = append(s.buf, ',')
		}
		if ts != lastTS {
			lastTS = ts
			tsText = appendTimestamp(tsText[:0], ts)
		}

		s.writeRecord(rec, tsText)
		if !s.flushIfFull() {
			return s.err
		}
		return nil
	})
	if err != nil {
		return err
	}

	s.buf = append(appendBounds(append(s.buf, ']'), result), '}')
	return nil
}

// appendBounds writes the end of an entry: its bounds and its error.
func appendBounds(b []byte, result service.FetchResult) []byte {
	b = appendInt(append(b, `,"highWatermark":`...), result.High)
	b = appendInt(append(b, `,"logStartOffset":`...), result.Low)
	if result.SkippedTo != 0 {
		b = appendInt(append(b, `,"skippedTo":`...), result.SkippedTo)
	}
	switch {
	case errors.Is(result.Err, service.ErrNoQueue):
		b = appendField(append(b, ','), "error", protocol.UnknownPartition)
	case errors.Is(result.Err, service.ErrOutOfRange):
		b = appendField(append(b, ','), "error", protocol.OffsetOutOfRange)
	}
	return b
}

func (s *stream) writeRecord(rec record.Record, ts []byte) {
	b := appendInt(append(s.buf, `{"offset":`...), rec.Offset)
	b = jsontext.AppendQuoted(append(b, `,"transactionId":`...), rec.TxID)
	s.buf = append(b, `,"payload":`...)

	switch {
	case len(rec.Payload) == 0:
		s.buf = append(s.buf, "null"...)
	// A payload that this node cannot decrypt is shown as it is stored, which is normally valid
	// JSON. If it is not, it is sent as a string.
	case rec.Encrypted && !wellFormed(rec.Payload):
		s.buf = jsontext.AppendLossy(s.buf, rec.Payload)
	default:
		s.writeChunked(rec.Payload)
	}
	s.buf = append(append(append(s.buf, `,"ts":`...), ts...), '}')
}

func wellFormed(b []byte) bool {
	_, err := jsontext.Scan(b)
	return err == nil
}
